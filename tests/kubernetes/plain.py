"""A plain control plane, whose programs the harness starts by hand. It serves the installers that are imitated."""

import json
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.kubernetes.control import ControlPlane
from tests.kubernetes.installer import Installer
from tests.kubernetes.node import Node, kubelet_settings
from tests.kubernetes.pki import Authority
from tests.kubernetes.programs import program
from tests.kubernetes.service import Services
from tests.kubernetes.waiting import wait_until
from tests.toolkit.lab import Machine

_LOCAL = "http://127.0.0.1:2379"
_CONFIGURATIONS = ("kubeconfig", "authentication-kubeconfig", "authorization-kubeconfig")
_UNINITIALIZED = "node.cloudprovider.kubernetes.io/uninitialized"


class PlainControlPlane(ControlPlane):
    """Runs etcd, the API server, the controller manager and the scheduler as processes of one machine."""

    def __init__(
        self,
        machine: Machine,
        address: str,
        folder: Path,
        installer: Installer,
        *,
        report_s: int,
        public_address: str | None,
    ) -> None:
        super().__init__(machine, address, folder, public_address=public_address)
        aliases = [installer.api_service_ip, *([address] if public_address else [])]
        self._authority = Authority(folder / "control" / "pki", public_address or address, api_aliases=aliases)
        self._installer = installer
        self._report_s = report_s
        self.services = Services(machine, folder / "log" / "control")
        self.kubeconfig.write_text(self.kubeconfig_of("admin", groups=["system:masters"]))

    def start_api_alone(self, *flags: str) -> None:
        """Start only etcd and the API server, which gets these additional flags."""
        peers = "http://127.0.0.1:2380"
        self.services.start(
            *("etcd", program("etcd"), "--data-dir", "/run/etcd", "--log-level", "warn", "--logger", "zap"),
            *("--listen-client-urls", _LOCAL, "--advertise-client-urls", _LOCAL),
            *("--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers),
            *("--initial-cluster", f"default={peers}"),
        )
        self.services.start("kube-apiserver", *self._api_server(), *flags)
        self.wait_for_api()

    def start(self, nodes: Sequence[Node]) -> None:
        self.start_api_alone()
        self._apply_manifests()
        for name, flags in (
            ("kube-controller-manager", self._controller_manager()),
            ("kube-scheduler", ["--leader-elect=false", "--bind-address=127.0.0.1"]),
        ):
            configuration = self._authority.folder / f"{name}.kubeconfig"
            configuration.write_text(self.kubeconfig_of(f"system:{name}"))
            roles = [f"--{kind}={configuration}" for kind in _CONFIGURATIONS]
            self.services.start(name, program(name), *roles, *flags)
        with ThreadPoolExecutor() as pool:
            list(pool.map(self.boot, nodes))

    def boot(self, node: Node) -> None:
        for path, text in self.node_files(node.name, node.address, cgroup_root=f"/{node.cgroup}").items():
            node.machine.write_file(path, text)
        node.wait_for_runtime()
        provider = ["--cloud-provider=external"] if node.external_address else []
        node.services.start("kubelet", *kubelet_command(node.name, node.address), *provider)
        node.services.start("kube-proxy", *proxy_command(node.name, self._installer))
        if node.external_address:
            self._initialize(node)

    def stop_api(self) -> None:
        self.services.stop("kube-apiserver")

    def start_api(self) -> None:
        self.services.start_again("kube-apiserver")
        self.wait_for_api()
        self._apply_manifests()

    def kubeconfig_of(self, user: str, *, groups: Sequence[str] = ()) -> str:
        return self._authority.kubeconfig(user, groups=groups)

    def node_files(self, name: str, address: str, *, cgroup_root: str) -> dict[str, str]:
        """The files that the kubelet and kube-proxy of a node need, with new keys, by their paths."""
        pair = self._authority.issue(f"system:node:{name}", names=[name, address])
        kubelet = {
            **kubelet_settings(self._report_s),
            "cgroupRoot": cgroup_root,
            "clusterDNS": [self._installer.dns_service_ip],
            "clusterDomain": "cluster.local",
            "authentication": {
                "anonymous": {"enabled": False},
                "webhook": {"enabled": True},
                "x509": {"clientCAFile": "/etc/kubernetes/ca.crt"},
            },
            "authorization": {"mode": "Webhook"},
            "tlsCertFile": "/etc/kubernetes/kubelet.crt",
            "tlsPrivateKeyFile": "/etc/kubernetes/kubelet.key",
        }
        files = {
            "ca.crt": self._authority.certificate.decode(),
            "kubelet.crt": pair.certificate.decode(),
            "kubelet.key": pair.key.decode(),
            "kubelet.json": json.dumps(kubelet),
            "kubelet.kubeconfig": self.kubeconfig_of(f"system:node:{name}", groups=["system:nodes"]),
            "proxy.kubeconfig": self.kubeconfig_of("system:kube-proxy"),
        }
        return {f"/etc/kubernetes/{file}": text for file, text in files.items()}

    def _apply_manifests(self) -> None:
        """Apply the installer's directory of manifests. Unlike k3s, this prunes nothing and watches no file."""
        if directory := self._installer.manifests_dir:
            for path in self.machine.run("find", directory, "-name", "*.yaml", check=False).stdout.split():
                self.kubectl("apply", "-f", path)

    def _initialize(self, node: Node) -> None:
        """Once the node has registered, set its addresses and remove its taint, as the cloud controller of k3s does."""
        addresses = {"InternalIP": node.address, "ExternalIP": node.external_address, "Hostname": node.name}
        status = {"addresses": [{"type": kind, "address": address} for kind, address in addresses.items()]}
        body = json.dumps({"status": status})
        patch = ("patch", "node", node.name, "--subresource=status", "--type=merge", "-p", body)
        wait_until(lambda: self.kubectl(*patch, check=False).returncode == 0, what=f"{node.name} to register")
        # A node that boots again no longer has the taint.
        self.kubectl("taint", "node", node.name, f"{_UNINITIALIZED}-", check=False)

    def _is_ready(self) -> bool:
        self.services.check()
        return super()._is_ready()

    def _api_server(self) -> list[str]:
        pki = self._authority.folder
        advertised = self.public_address if self.public_address and self._installer.has_external_ips else self.address
        return [
            program("kube-apiserver"),
            *(f"--etcd-servers={_LOCAL}", f"--bind-address={self.address}", f"--advertise-address={advertised}"),
            *("--secure-port=6443", f"--service-cluster-ip-range={self._installer.service_range}", "--profiling=false"),
            *(f"--client-ca-file={pki}/ca.crt", f"--tls-cert-file={pki}/apiserver.crt"),
            f"--tls-private-key-file={pki}/apiserver.key",
            "--kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname",
            *(f"--kubelet-certificate-authority={pki}/ca.crt", f"--kubelet-client-certificate={pki}/to-kubelet.crt"),
            f"--kubelet-client-key={pki}/to-kubelet.key",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={pki}/service-account.crt",
            f"--service-account-signing-key-file={pki}/service-account.key",
            *("--authorization-mode=Node,RBAC", "--enable-admission-plugins=NodeRestriction"),
            "--allow-privileged=true",
        ]

    def _controller_manager(self) -> list[str]:
        pki, pod_range = self._authority.folder, self._installer.pod_range
        return [
            *("--leader-elect=false", "--bind-address=127.0.0.1", "--use-service-account-credentials=true"),
            *(f"--root-ca-file={pki}/ca.crt", f"--service-account-private-key-file={pki}/service-account.key"),
            *(["--allocate-node-cidrs=true", f"--cluster-cidr={pod_range}"] if pod_range else []),
            f"--service-cluster-ip-range={self._installer.service_range}",
        ]


def kubelet_command(name: str, address: str) -> list[str]:
    """The command that runs the kubelet."""
    return [
        *(program("kubelet"), "--v=2"),
        "--container-runtime-endpoint=unix:///run/containerd/containerd.sock",
        *("--config=/etc/kubernetes/kubelet.json", "--kubeconfig=/etc/kubernetes/kubelet.kubeconfig"),
        *(f"--hostname-override={name}", f"--node-ip={address}"),
    ]


def proxy_command(name: str, installer: Installer) -> list[str]:
    """The command that runs kube-proxy."""
    return [
        *(program("kube-proxy"), f"--proxy-mode={installer.proxy_mode.removesuffix('-legacy')}", "--v=2"),
        *("--kubeconfig=/etc/kubernetes/proxy.kubeconfig", f"--hostname-override={name}"),
        *([f"--cluster-cidr={installer.pod_range}"] if installer.pod_range else []),
        *(["--masquerade-all"] if installer.masquerade_all else []),
        # A node cannot change the size of the connection table, because the kernel is shared.
        "--conntrack-max-per-core=0",
    ]
