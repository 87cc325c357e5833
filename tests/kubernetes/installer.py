"""How installers set up a cluster that has no network yet: the facts that matter to a network plugin."""

from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import Literal

STANDARD_PLUGINS = (
    *("bandwidth", "bridge", "dhcp", "firewall", "host-device", "host-local", "ipvlan", "loopback"),
    *("macvlan", "portmap", "ptp", "sbr", "static", "tuning", "vlan", "vrf"),
)
ProxyMode = Literal["iptables", "iptables-legacy", "nftables"]
"""The mode of kube-proxy. `iptables-legacy` is the mode `iptables` on nodes that have selected that backend."""


@dataclass(frozen=True)
class Installer:
    """The settings of a cluster. Tests vary them with `dataclasses.replace`."""

    pod_range: str | None
    """`--cluster-cidr` of kube-proxy and of the controller manager, which gives each node a part of it."""
    service_range: str
    plugins: tuple[str, ...] = ()
    """The CNI plugins on a new node. Without any, the CNI directories do not exist."""
    cni_bin_dir: str = "/opt/cni/bin"
    cni_conf_dir: str = "/etc/cni/net.d"
    cni_owner: int = 0
    """The user id that owns the CNI directories and the plugins."""
    proxy_mode: ProxyMode = "iptables"
    masquerade_all: bool = False
    runs_kubeadm: bool = False
    """Whether the real kubeadm creates the cluster. Otherwise the harness starts a plain control plane."""
    pod_range6: str | None = None
    service_range6: str | None = None
    """This range makes the cluster dual-stack, which needs kubeadm and one network."""
    has_external_ips: bool = False
    """Whether each node with a 1:1 NAT has `--node-external-ip`. That address becomes its ExternalIP, and the API
    server advertises it instead of the private one."""
    manifests_dir: str | None = None
    """The directory whose manifests the server applies at each start."""

    @property
    def api_service_ip(self) -> str:
        return str(IPv4Network(self.service_range)[1])

    @property
    def dns_service_ip(self) -> str:
        return str(IPv4Network(self.service_range)[10])


INSTALLERS = {
    # The pod range is the one that the guide passes to `kubeadm init`.
    "kubeadm": Installer("10.32.0.0/12", "10.96.0.0/12", STANDARD_PLUGINS, runs_kubeadm=True),
    # `kubeadm init` without options, on the containerd of Debian's package.
    "kubeadm-debian": Installer(None, "10.96.0.0/12", STANDARD_PLUGINS, cni_bin_dir="/usr/lib/cni", runs_kubeadm=True),
    # This stands for no installer. It starts faster than kubeadm, and has no pods of its own.
    "plain": Installer("10.32.0.0/12", "10.96.0.0/12", STANDARD_PLUGINS),
    # With `disableDefaultCNI: true` and the guide's `podSubnet`.
    "kind": Installer("10.32.0.0/12", "10.96.0.0/16", ("host-local", "loopback", "portmap", "ptp")),
    # With `--flannel-backend=none`. k3s uses CNI directories of its own only with Flannel.
    "k3s": Installer(
        "10.42.0.0/16", "10.43.0.0/16", has_external_ips=True, manifests_dir="/var/lib/rancher/k3s/server/manifests"
    ),
    # With `cni: none`.
    "rke2": Installer(
        "10.42.0.0/16", "10.43.0.0/16", has_external_ips=True, manifests_dir="/var/lib/rancher/rke2/server/manifests"
    ),
    # With `provider: custom` and the guide's `podCIDR`.
    "k0s": Installer("10.32.0.0/12", "10.96.0.0/12"),
    # The directories belong to the user `kube`. Kubespray's default, the IPVS mode of kube-proxy, is not imitated.
    "kubespray": Installer("10.233.64.0/18", "10.233.0.0/18", STANDARD_PLUGINS, cni_owner=999),
}
