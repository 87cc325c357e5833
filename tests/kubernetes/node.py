"""A node of a cluster: a machine with its own root, containerd, kubelet and kube-proxy."""

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Literal

from tests.kubernetes.control import POD_RANGE
from tests.kubernetes.folder import HERE, PROJECT, binaries_folder
from tests.kubernetes.image import PAUSE, copy_store
from tests.kubernetes.pki import Authority
from tests.kubernetes.service import Services
from tests.toolkit.lab import BIN, CGROUPS, Lab, LabError, Machine, remove_cgroups, wait_until

IptablesKind = Literal["nft", "legacy"]
_HIERARCHIES = ("cpu", "cpuacct", "cpuset", "memory", "devices", "freezer", "blkio", "pids", "systemd")
_CONTAINERD = f"""
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{PAUSE}"
  stream_server_address = "127.0.0.1"
  # In a container, root may not lower the OOM score.
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
"""
CONTAINERD_COMMAND = ("containerd", "--config", "/etc/kubernetes/containerd.toml")
_IPTABLES = ("iptables", "iptables-save", "iptables-restore", "ip6tables", "ip6tables-save", "ip6tables-restore")


@dataclass
class Node:
    """A node. `Cluster` creates it."""

    name: str
    machine: Machine
    address: str
    """The InternalIP of the node."""
    services: Services
    cgroup: str
    folder: Path
    environment: Mapping[str, str] = field(default_factory=dict)

    @property
    def socket(self) -> Path:
        """The path of containerd's socket on the host."""
        return Path(f"/proc/{self.machine.init_pid}/root/run/containerd/containerd.sock")

    def start_runtime(self) -> None:
        """Start containerd."""
        self.services.start("containerd", *CONTAINERD_COMMAND, environment=self.environment)

    def start_kubelet(self) -> None:
        """Start kubelet and kube-proxy. containerd must run, but the API server need not."""
        wait_until(self._runtime_answers, seconds=30, what=f"containerd of {self.name}")
        self.services.start("kubelet", *kubelet_command(self.name, self.address), environment=self.environment)
        self.services.start("kube-proxy", *proxy_command(self.name), environment=self.environment)

    def end(self) -> None:
        """Kill all processes of the node. Its files stay."""
        with suppress(OSError):
            # All processes of the node end together with the parent of its init process.
            stat = Path(f"/proc/{self.machine.init_pid}/stat").read_text()
            os.kill(int(stat.rpartition(")")[2].split()[1]), signal.SIGKILL)
        wait_until(lambda: not is_running(self.machine.init_pid), seconds=10, what=f"the end of {self.name}")
        remove_cgroups(self.cgroup)

    def forget(self) -> None:
        """Delete the files of the node. Call `end` first."""
        for name in ("upper", "work", "root", "containerd"):
            shutil.rmtree(self.folder / name, ignore_errors=True)

    def _runtime_answers(self) -> bool:
        self.services.check()
        return self.machine.run("ctr", "version", check=False).returncode == 0


def make_machine(lab: Lab, name: str, folder: Path, store: Path) -> Machine:
    """Create the machine of a node. It uses the files in its folder, if there are any."""
    folder.mkdir(parents=True, exist_ok=True)
    if not (folder / "containerd").exists():
        (folder / "containerd").mkdir()
        copy_store(store, folder / "containerd")
    return lab.machine(
        name,
        forwarding=True,
        folders=(HERE / "become_node.sh").read_text(),
        arguments=[str(folder), str(HERE / "fresh_node.sh"), str(PROJECT), str(binaries_folder()), str(BIN.parent)],
    )


def write_configurations(
    machine: Machine, authority: Authority, address: str, *, cgroup: str, iptables: IptablesKind, report_s: int
) -> None:
    """Write the configuration files of a node. Its kubelet reports its state every `report_s` seconds."""
    for name, text in configurations(
        authority, machine.name, address, cgroup_root=f"/{cgroup}", report_s=report_s
    ).items():
        machine.write_file(f"/etc/kubernetes/{name}", text)
    links = " && ".join(f"ln -sf {program} {link}" for link, program in iptables_links(iptables).items())
    machine.run("sh", "-c", f"mkdir -p /opt/iptables && {links}")


def configurations(authority: Authority, name: str, address: str, *, cgroup_root: str, report_s: int) -> dict[str, str]:
    """The files in /etc/kubernetes of a node, with new keys."""
    pair = authority.issue(f"system:node:{name}", names=[name, address])
    kubelet = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": cgroup_root,
        "clusterDNS": ["10.96.0.10"],
        "clusterDomain": "cluster.local",
        "failSwapOn": False,
        "nodeStatusUpdateFrequency": f"{report_s}s",
        "authentication": {
            "anonymous": {"enabled": False},
            "webhook": {"enabled": True},
            "x509": {"clientCAFile": "/etc/kubernetes/ca.crt"},
        },
        "authorization": {"mode": "Webhook"},
        "tlsCertFile": "/etc/kubernetes/kubelet.crt",
        "tlsPrivateKeyFile": "/etc/kubernetes/kubelet.key",
        "evictionHard": {"memory.available": "100Mi", "nodefs.available": "2%", "imagefs.available": "2%"},
        "imageGCHighThresholdPercent": 99,
        "imageGCLowThresholdPercent": 98,
    }
    return {
        "ca.crt": authority.certificate.decode(),
        "kubelet.crt": pair.certificate.decode(),
        "kubelet.key": pair.key.decode(),
        "kubelet.json": json.dumps(kubelet),
        "kubelet.kubeconfig": authority.kubeconfig(f"system:node:{name}", groups=["system:nodes"]),
        "proxy.kubeconfig": authority.kubeconfig("system:kube-proxy"),
        "containerd.toml": _CONTAINERD,
    }


def kubelet_command(name: str, address: str) -> list[str]:
    """The command that runs the kubelet."""
    program = str(binaries_folder() / "kubelet")
    return [
        *(program, *_no_docker(program), "--v=2"),
        "--container-runtime-endpoint=unix:///run/containerd/containerd.sock",
        *("--config=/etc/kubernetes/kubelet.json", "--kubeconfig=/etc/kubernetes/kubelet.kubeconfig"),
        *(f"--hostname-override={name}", f"--node-ip={address}"),
    ]


@cache
def _no_docker(kubelet: str) -> list[str]:
    """The option that older kubelets need to use containerd, and that newer ones do not know."""
    options = subprocess.run([kubelet, "--help"], capture_output=True, text=True, check=True).stdout
    return ["--container-runtime=remote"] if "--container-runtime string" in options else []


def proxy_command(name: str) -> list[str]:
    """The command that runs kube-proxy."""
    return [
        *(str(binaries_folder() / "kube-proxy"), "--proxy-mode=iptables", "--v=2"),
        *("--kubeconfig=/etc/kubernetes/proxy.kubeconfig", f"--hostname-override={name}"),
        *(f"--cluster-cidr={POD_RANGE}", "--healthz-bind-address=127.0.0.1:10256"),
        # A node cannot change the size of the connection table, because the kernel is shared.
        *("--metrics-bind-address=127.0.0.1:10249", "--conntrack-max-per-core=0"),
    ]


def iptables_links(kind: IptablesKind) -> dict[str, str]:
    """Links that select this kind of iptables: the program for each link."""
    return {f"/opt/iptables/{name}": f"/usr/sbin/{name.replace('tables', f'tables-{kind}', 1)}" for name in _IPTABLES}


def program_path() -> dict[str, str]:
    """PATH of a node's programs, which begins with the selected iptables."""
    return {"PATH": "/opt/iptables:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}


def make_cgroups(name: str) -> None:
    """Create a control group for a node in each hierarchy. The kubelet creates those of the pods inside."""
    if not (CGROUPS / "memory").is_dir():
        raise LabError("these tests need control groups of version 1, or hybrid mode")
    for hierarchy in _HIERARCHIES:
        if (CGROUPS / hierarchy).is_dir():
            (CGROUPS / hierarchy / name).mkdir(exist_ok=True)
    for file in ("cpuset.cpus", "cpuset.mems"):
        (CGROUPS / "cpuset" / name / file).write_text((CGROUPS / "cpuset" / file).read_text())


def is_running(pid: int) -> bool:
    """Whether this process exists and is not a zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False
