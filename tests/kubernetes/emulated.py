"""A node with its own kernel: a QEMU machine with Debian's standard kernel, which has WireGuard.

The other nodes share the kernel of this machine, which may have no WireGuard. The root of the QEMU machine is an
overlay over the files of this machine, through 9P. So it runs the same containerd and Kubernetes. QEMU emulates the
processor, which needs no permissions, but is about ten times slower.
"""

import shlex
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.kubernetes.clouds import BRIDGE
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.folder import HERE, emulated_folder
from tests.kubernetes.image import copy_store
from tests.kubernetes.network import GATEWAY
from tests.kubernetes.node import CONTAINERD_FILE, containerd_configuration, preparation
from tests.kubernetes.plain import PlainControlPlane, kubelet_command, proxy_command
from tests.kubernetes.stock_kernel import kernel_of, pack_initramfs, put_modules, unpack_kernel
from tests.toolkit.lab import LabError, Machine, end

_MEMORY_MIB = 3000
_DISK_MIB = 4000
_MODULES = ("virtio_pci", "virtio_net", "virtio_blk", "9pnet_virtio", "9p", "crc32c_generic", "ext4", "overlay")
"""The kernel modules that are needed to mount the root. All others are loaded on demand."""
_BUSYBOX = Path("/bin/busybox")


@dataclass(frozen=True)
class EmulatedNode:
    """A running emulated node."""

    name: str
    address: str
    """The InternalIP of the node."""
    wire: str
    """The other end of its network card: an interface of its gateway."""
    console: Path
    """The file with the output of its console."""
    process: subprocess.Popen[str]

    def check(self) -> None:
        """LabError with the end of the console output if the machine has ended."""
        if self.process.poll() is not None:
            raise LabError(f"{self.name} has ended:\n{self.last_output()}")

    def last_output(self) -> str:
        """The end of the console output."""
        return self.console.read_text(errors="replace")[-5000:]


@contextmanager
def emulated_node(cluster: Cluster, name: str) -> Iterator[EmulatedNode]:
    """Run an emulated node. It registers after about a minute. Raises LabError if the cluster cannot have one."""
    if cluster.installer.runs_kubeadm:
        raise LabError("an emulated node needs a cluster with a plain control plane")
    router, bridge, gateway = _network_of(cluster, name)
    number = 10 + int(name[1:])
    address, wire, folder = str(ip_address(gateway) - 1 + number), f"port{number}", cluster.folder / "nodes" / name
    folder.mkdir(parents=True)
    kernel = _kernel()
    _make_disk(cluster, name, address, folder, gateway=gateway)
    _make_initramfs(kernel, folder)
    router.ip("tuntap", "add", wire, "mode", "tap")
    router.ip("link", "set", wire, "master", bridge, "up")
    with (folder / "console").open("w") as log:
        command = _machine_command(kernel, folder, wire=wire, mac=f"02:00:0a:c8:00:{number:02x}")
        process = router.start(*command, stdout=log.fileno(), stderr=log.fileno())
    try:
        yield EmulatedNode(name, address, wire, folder / "console", process)
    finally:
        end(process)
        router.run("ip", "link", "delete", wire, check=False)
        shutil.rmtree(folder)


def _network_of(cluster: Cluster, name: str) -> tuple[Machine, str, str]:
    """The machine, the bridge and the address of the node's gateway."""
    if cluster.internet is None:
        return cluster.control.machine, "wmbr0", GATEWAY
    cloud = cluster.cloud_of(name)
    # The other kinds of NAT have rules for each machine.
    if cloud is None or cloud.kind != "symmetric":
        raise LabError(f"an emulated node must be in a cloud with a symmetric NAT, and {name} is not")
    return cloud.router, BRIDGE, cloud.gateway


def _machine_command(kernel: Path, folder: Path, *, wire: str, mac: str) -> list[str]:
    command = ["qemu-system-x86_64", "-M", "q35", "-cpu", "qemu64,+rdrand", "-smp", "2", "-m", str(_MEMORY_MIB)]
    command += ["-nographic", "-no-reboot"]
    command += ["-kernel", str(kernel_of(kernel)), "-initrd", str(folder / "initramfs")]
    # Without the TSC, each reading of the clock goes to an emulated device. Mitigations only slow the emulation down.
    command += ["-append", "console=ttyS0 panic=-1 quiet tsc=reliable mitigations=off rdinit=/init"]
    command += ["-drive", f"file={folder / 'disk'},format=raw,if=virtio,cache=unsafe"]
    command += ["-netdev", f"tap,id=net,ifname={wire},script=no,downscript=no"]
    command += ["-device", f"virtio-net-pci,netdev=net,mac={mac}"]
    for tag, path in {"root": Path("/"), "modules": kernel / "usr" / "lib" / "modules"}.items():
        command += ["-virtfs", f"local,path={path},mount_tag={tag},security_model=none,readonly=on,multidevs=remap"]
    return command


def _kernel() -> Path:
    """The folder with Debian's standard kernel. It is downloaded once."""
    folder = emulated_folder() / "kernel"
    if not folder.exists():
        with TemporaryDirectory(dir=emulated_folder()) as work:
            new = Path(work) / "kernel"
            unpack_kernel(new)
            version = next((new / "usr" / "lib" / "modules").iterdir()).name
            subprocess.run(["depmod", "--basedir", new / "usr", version], check=True)
            new.rename(folder)
    return folder


def _make_disk(cluster: Cluster, name: str, address: str, folder: Path, *, gateway: str) -> None:
    """Create the disk of the machine, with the files of the overlay and the images."""
    tree = folder / "tree"
    upper = tree / "upper"
    for part in ("work", "containerd", "upper/etc/kubernetes", "upper/etc/containerd", "upper/root"):
        (tree / part).mkdir(parents=True)
    copy_store(cluster.store, tree / "containerd")
    assert isinstance(cluster.control, PlainControlPlane)
    files = cluster.control.node_files(name, address, cgroup_root="/")
    files[CONTAINERD_FILE] = containerd_configuration(cluster.installer)
    for path, text in files.items():
        (upper / path.removeprefix("/")).write_text(text)
    settings = {
        "NAME": name,
        "ADDRESS": address,
        "GATEWAY": gateway,
        "PREPARE": preparation(cluster.installer),
        "KUBELET": shlex.join(kubelet_command(name, address)),
        "PROXY": shlex.join(proxy_command(name, cluster.installer)),
    }
    lines = [f"{key}={shlex.quote(value)}\n" for key, value in settings.items()]
    (upper / "etc" / "wm-emulated").write_text("".join(lines))
    shutil.copy(HERE / "boot_emulated.sh", upper / "etc" / "wm-boot")
    (upper / "etc" / "wm-boot").chmod(0o755)
    command = ["mke2fs", "-q", "-t", "ext4", "-d", str(tree), str(folder / "disk"), f"{_DISK_MIB}M"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    shutil.rmtree(tree)


def _make_initramfs(kernel: Path, folder: Path) -> None:
    with TemporaryDirectory(dir=folder) as work:
        root = Path(work)
        (root / "bin").mkdir()
        shutil.copy(_BUSYBOX, root / "bin" / "busybox")
        put_modules(kernel, root, _MODULES)
        pack_initramfs(root, HERE / "first_emulated.sh", folder / "initramfs")
