"""A node of a cluster: a machine with its own root and containerd. The control plane starts its kubelet."""

import os
import shutil
import signal
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tests.kubernetes.folder import HERE
from tests.kubernetes.image import PAUSE, copy_store
from tests.kubernetes.installer import Installer
from tests.kubernetes.programs import programs_folder
from tests.kubernetes.service import Services
from tests.toolkit.lab import CGROUPS, Lab, LabError, Machine, remove_cgroups, wait_until

_IS_CGROUP_V2 = (CGROUPS / "cgroup.controllers").exists()
_HIERARCHIES = ("cpu", "cpuacct", "cpuset", "memory", "devices", "freezer", "blkio", "pids", "systemd")
_CONTAINERD = """
version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{pause}"
  stream_server_address = "127.0.0.1"
  # In a container, root may not lower the OOM score.
  restrict_oom_score_adj = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "{installer.cni_bin_dir}"
    conf_dir = "{installer.cni_conf_dir}"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
"""
CONTAINERD_FILE = "/etc/containerd/config.toml"
_IPTABLES = ("iptables", "ip6tables")
_DEBIAN_PLUGINS = "/usr/lib/cni"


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
    address6: str | None = None
    """The second InternalIP of a node in a dual-stack cluster."""
    external_address: str | None = None
    """The ExternalIP of the node, if the installer gives it one."""

    @property
    def socket(self) -> Path:
        """The path of containerd's socket on the host."""
        return Path(f"/proc/{self.machine.init_pid}/root/run/containerd/containerd.sock")

    @property
    def cgroup_directory(self) -> Path:
        """The directory below which the processes of the node's pods are listed."""
        return (CGROUPS if _IS_CGROUP_V2 else CGROUPS / "pids") / self.cgroup

    def start_runtime(self) -> None:
        """Start containerd."""
        self.services.start("containerd", "containerd")

    def wait_for_runtime(self) -> None:
        wait_until(self._runtime_answers, seconds=60, what=f"containerd of {self.name}")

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


def make_machine(
    lab: Lab, name: str, folder: Path, *, store: Path, installer: Installer, shared: Sequence[Path]
) -> Machine:
    """Create the machine of a node. It uses the files in its folder, if there are any."""
    folder.mkdir(parents=True, exist_ok=True)
    if not (folder / "containerd").exists():
        (folder / "containerd").mkdir()
        copy_store(store, folder / "containerd")
    return lab.machine(
        name,
        # Each installer either enables IPv4 forwarding, or refuses to run without it.
        forwarding=True,
        folders=(HERE / "become_node.sh").read_text(),
        arguments=[str(folder), preparation(installer), str(programs_folder()), *map(str, shared)],
    )


def preparation(installer: Installer) -> str:
    """A script that turns a copy of this machine's root, its working directory, into that of a new node."""
    backend = "legacy" if installer.proxy_mode == "iptables-legacy" else "nft"
    lines = [
        "rm -rf etc/weavemesh var/lib/weavemesh var/lib/cni var/lib/kubelet var/lib/etcd etc/cni opt/cni",
        "mkdir -p etc/kubernetes",
        *(f"chroot . update-alternatives --quiet --set {name} /usr/sbin/{name}-{backend}" for name in _IPTABLES),
    ]
    if installer.plugins:
        directories = f".{installer.cni_bin_dir} .{installer.cni_conf_dir}"
        lines.append(f"mkdir -p {directories}")
        if installer.cni_bin_dir != _DEBIAN_PLUGINS:
            lines += [f"cp .{_DEBIAN_PLUGINS}/{plugin} .{installer.cni_bin_dir}" for plugin in installer.plugins]
        lines.append(f"chown -R {installer.cni_owner} {directories}")
    return "\n".join(lines)


def containerd_configuration(installer: Installer) -> str:
    """The content of the file CONTAINERD_FILE."""
    return _CONTAINERD.format(pause=PAUSE, installer=installer)


def kubelet_settings(report_s: int) -> dict[str, object]:
    """What a kubelet needs on the machines of the lab. It reports its state every `report_s` seconds."""
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "cgroupDriver": "cgroupfs",
        "failSwapOn": False,
        "nodeStatusUpdateFrequency": f"{report_s}s",
        "evictionHard": {"memory.available": "100Mi", "nodefs.available": "2%", "imagefs.available": "2%"},
        "imageGCHighThresholdPercent": 99,
        "imageGCLowThresholdPercent": 98,
    }


def make_cgroups(name: str) -> None:
    """Create a control group for a node in each hierarchy. The kubelet creates those of the pods inside."""
    if _IS_CGROUP_V2:
        # The kubelet refuses a root that lacks a controller, and systemd enables only those that it uses.
        controllers = (CGROUPS / "cgroup.controllers").read_text().split()
        try:
            (CGROUPS / "cgroup.subtree_control").write_text(" ".join(f"+{controller}" for controller in controllers))
        except OSError as error:
            raise LabError(f"cannot enable the cgroup controllers: {error}; run this outside a container") from error
        (CGROUPS / name).mkdir(exist_ok=True)
        return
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
