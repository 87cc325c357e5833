"""Creates a cluster with the real kubeadm. Its control plane runs in static pods on the first node."""

import json
import re
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

from tests.kubernetes.control import API_S, ControlPlane
from tests.kubernetes.folder import HERE
from tests.kubernetes.installer import Installer
from tests.kubernetes.kubeadm_images import REPOSITORY, tags
from tests.kubernetes.node import Node, kubelet_settings
from tests.kubernetes.programs import program
from tests.kubernetes.service import PATH
from tests.kubernetes.waiting import wait_until
from tests.toolkit.lab import Machine

KUBEADM_S = 400.0
TAINT = "node-role.kubernetes.io/control-plane"
_API = "kubeadm.k8s.io/v1beta4"
_MANIFESTS = "/etc/kubernetes/manifests"
_PATCHES = "/etc/kubeadm/patches"
_COMPONENTS = ("kube-scheduler", "kube-controller-manager", "kube-apiserver", "etcd")


class Kubeadm(ControlPlane):
    """Runs `kubeadm init`, `join` and `reset` on the machines of a cluster."""

    def __init__(
        self, first: Node, folder: Path, installer: Installer, *, report_s: int, public_address: str | None
    ) -> None:
        super().__init__(first.machine, first.address, folder, public_address=public_address)
        self._first = first
        self._installer = installer
        self._report_s = report_s
        self._join_command = ""

    def start(self, nodes: Sequence[Node]) -> None:
        for node in nodes:
            _start_unit(node)
        self.init()
        self.join(*(node for node in nodes if node is not self._first))
        self.remove_taint()

    def prepare(self, nodes: Sequence[Node]) -> None:
        """Let a user run `kubeadm init` with options on the first node, and `kubeadm join` on the others."""
        for node in nodes:
            _start_unit(node)
            node.machine.run("ln", "-sf", program("kubectl"), "/usr/local/bin")
            node.machine.run("mv", "/usr/local/bin/kubeadm", "/usr/local/bin/kubeadm.real")
            node.machine.write_file("/usr/local/bin/kubeadm", (HERE / "kubeadm.sh").read_text(), mode=0o755)
        self._write_configuration(replace(self._installer, pod_range="@POD_RANGE@"), endpoint="@ENDPOINT@")

    def boot(self, node: Node) -> None:
        has_joined = node.machine.run("test", "-e", "/etc/kubernetes/kubelet.conf", check=False).returncode == 0
        _start_unit(node)
        if node.name == self._first.name:
            self._first, self.machine = node, node.machine
            self.wait_for_api()
        elif not has_joined:
            self.join(node)

    def init(self, installer: Installer | None = None) -> None:
        """Run `kubeadm init` on the first node. With `installer`, the new cluster has other settings than the last."""
        self._installer = installer or self._installer
        self._write_configuration(self._installer, endpoint=self.public_address or "")
        printed = _run(self.machine, "kubeadm init --config /etc/kubeadm/init.yaml")
        self._join_command = printed[printed.rindex("kubeadm join") :]
        self.kubeconfig.write_text(self.machine.run("cat", "/etc/kubernetes/admin.conf").stdout)
        # The CoreDNS of conda-forge is older than the options that kubeadm gives to its cache.
        self.write_corefile(re.sub(r"cache 30 \{.*?\}", "cache 30", self.corefile(), flags=re.DOTALL))

    def join(self, *nodes: Node) -> None:
        """Run the command that `kubeadm init` has printed on these nodes."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: _run(node.machine, self._join_command), nodes))

    def reset(self, *nodes: Node) -> None:
        """Run `kubeadm reset` on these nodes. Like kubeadm, this leaves their Node objects, CNI files and rules."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: _run(node.machine, "kubeadm reset --force"), nodes))

    def remove_taint(self) -> None:
        """Let ordinary pods run on the first node, too."""
        self.kubectl("taint", "node", self._first.name, f"{TAINT}-")

    def corefile(self) -> str:
        """Return the configuration of CoreDNS."""
        return self.kubectl("-n", "kube-system", "get", "configmap/coredns", "-o", "jsonpath={.data.Corefile}").stdout

    def write_corefile(self, text: str) -> None:
        """Replace the configuration of CoreDNS. Running pods notice that only after a minute or two."""
        self.kubectl("-n", "kube-system", "patch", "configmap/coredns", "-p", json.dumps({"data": {"Corefile": text}}))

    def wait_for_dns(self) -> None:
        """Wait until the pods of CoreDNS are ready, which needs a pod network."""
        words = ("rollout", "status", "deployment/coredns", f"--timeout={API_S:g}s")
        self.kubectl("-n", "kube-system", *words, timeout_s=API_S + 10)

    def stop_api(self) -> None:
        self._stop_pods("kube-apiserver")

    def start_api(self) -> None:
        self._start_pods("kube-apiserver")

    def kubeconfig_of(self, user: str, *, groups: Sequence[str] = ()) -> str:
        options = [f"--client-name={user}", *(f"--org={group}" for group in groups)]
        return self.machine.run("kubeadm", "kubeconfig", "user", "--config=/etc/kubeadm/init.yaml", *options).stdout

    def back_up_etcd(self, path: str) -> None:
        """Save a snapshot of etcd in a file on the first node."""
        pki = "/etc/kubernetes/pki/etcd"
        keys = (f"--cacert={pki}/ca.crt", f"--cert={pki}/server.crt", f"--key={pki}/server.key")
        self.machine.run(program("etcdctl"), "--endpoints=https://127.0.0.1:2379", *keys, "snapshot", "save", path)

    def restore_etcd(self, path: str) -> None:
        """Stop the control plane, replace the data of etcd with a snapshot, and start the control plane again."""
        self._stop_pods(*_COMPONENTS)
        self.machine.run("rm", "-r", "/var/lib/etcd")
        name, url = self._first.name, f"https://{self.address}:2380"
        member = (f"--name={name}", f"--initial-cluster={name}={url}", f"--initial-advertise-peer-urls={url}")
        self.machine.run(program("etcdctl"), "snapshot", "restore", path, "--data-dir=/var/lib/etcd", *member)
        self._start_pods(*_COMPONENTS)

    def _stop_pods(self, *names: str) -> None:
        self.machine.run("mv", *(f"{_MANIFESTS}/{name}.yaml" for name in names), "/etc/kubeadm")
        pattern = f"^({'|'.join(names)}) "
        wait_until(lambda: not self.machine.processes(pattern), seconds=API_S, what=f"the end of {', '.join(names)}")

    def _start_pods(self, *names: str) -> None:
        self.machine.run("mv", *(f"/etc/kubeadm/{name}.yaml" for name in names), _MANIFESTS)
        self.wait_for_api()

    def _write_configuration(self, installer: Installer, *, endpoint: str) -> None:
        for name in _COMPONENTS:
            self.machine.write_file(f"{_PATCHES}/{name}.json", json.dumps(_patch(name)))
        documents = self._configuration(installer, endpoint=endpoint)
        self.machine.write_file("/etc/kubeadm/init.yaml", "\n---\n".join(map(json.dumps, documents)))

    def _configuration(self, installer: Installer, *, endpoint: str) -> list[dict[str, object]]:
        init = {
            "nodeRegistration": {"imagePullPolicy": "Never"},
            "patches": {"directory": _PATCHES},
        }
        # A controller that loses its lease on a busy machine exits.
        no_election = {"extraArgs": [{"name": "leader-elect", "value": "false"}]}
        etcd = {"imageTag": tags()["etcd"], "extraArgs": [{"name": "unsafe-no-fsync", "value": "true"}]}
        cluster = {
            "kubernetesVersion": tags()["kube-apiserver"],
            "controlPlaneEndpoint": endpoint,
            "imageRepository": REPOSITORY,
            "networking": {
                "podSubnet": ",".join(filter(None, (installer.pod_range, installer.pod_range6))),
                "serviceSubnet": ",".join(filter(None, (installer.service_range, installer.service_range6))),
            },
            "etcd": {"local": etcd},
            "dns": {"imageTag": tags()["coredns"]},
            "controllerManager": no_election,
            "scheduler": no_election,
        }
        proxy = {
            "mode": installer.proxy_mode,
            installer.proxy_mode: {"masqueradeAll": installer.masquerade_all},
            # A node cannot change the size of the connection table, because the kernel is shared.
            "conntrack": {"maxPerCore": 0},
        }
        return [
            {"apiVersion": _API, "kind": "InitConfiguration", **init},
            {"apiVersion": _API, "kind": "ClusterConfiguration", **cluster},
            {"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration", **proxy},
            kubelet_settings(self._report_s),
        ]


def _start_unit(node: Node) -> None:
    """Install what the packages of kubeadm and the kubelet install, and start the unit of the kubelet."""
    machine = node.machine
    machine.run("ln", "-sf", program("kubeadm"), program("kubelet"), "/usr/local/bin")
    for name, script in (("systemctl", "systemctl.sh"), ("kubelet-unit", "kubelet_unit.sh")):
        machine.write_file(f"/usr/local/sbin/{name}", (HERE / script).read_text(), mode=0o755)
    both = f" --node-ip={node.address},{node.address6}" if node.address6 else ""
    machine.write_file("/etc/default/kubelet", f'KUBELET_EXTRA_ARGS="--v=2 --cgroup-root=/{node.cgroup}{both}"\n')
    machine.write_file("/etc/hosts", f"127.0.0.1 localhost\n::1 localhost\n127.0.1.1 {node.name}\n", mode=0o644)
    # CoreDNS needs an upstream server. The gateway is part of the lab, and refuses each query at once.
    gateway = json.loads(machine.ip("-j", "route", "show", "default"))[0]["gateway"]
    machine.write_file("/etc/resolv.conf", f"nameserver {gateway}\n", mode=0o644)
    node.wait_for_runtime()
    node.services.start("kubelet", "kubelet-unit")


def _patch(component: str) -> dict[str, object]:
    """Remove the probes of a static pod: etcd 3.4 lacks their paths, and the others fail on a busy machine."""
    probes = ["livenessProbe", "startupProbe", *(["readinessProbe"] if component == "etcd" else [])]
    # The API server would wait half a minute for the end of its watches.
    return {"spec": {"terminationGracePeriodSeconds": 2, "containers": [{"name": component, **dict.fromkeys(probes)}]}}


def _run(machine: Machine, line: str) -> str:
    """Run a command line without the environment of this process, which may name a proxy."""
    return machine.run("env", "-i", f"PATH={PATH}", "HOME=/root", "sh", "-c", line, timeout_s=KUBEADM_S).stdout
