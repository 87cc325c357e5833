"""Runs containerd on a machine of the lab, with the weavemesh plugin installed."""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.toolkit.containerimage import NAME, build_image
from tests.toolkit.lab import Machine, running, wait_until

PLUGINS = Path("/usr/lib/cni")
"""The folder of Debian's package containernetworking-plugins."""
_CONFIG = """
version = 2
root = "/run/containerd/root"
state = "/run/containerd/state"
[grpc]
address = "/run/containerd/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{image}"
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "native"
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/opt/cni/bin"
conf_dir = "/etc/cni/net.d"
"""


@dataclass
class Containerd:
    """A running containerd."""

    machine: Machine

    @property
    def socket(self) -> Path:
        """Its socket, as this process sees it."""
        return Path(f"/proc/{self.machine.init_pid}/root/run/containerd/containerd.sock")

    def ctr(self, *words: str, namespace: str = "default", check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run containerd's command line."""
        program = ("ctr", "-a", "/run/containerd/containerd.sock", "-n", namespace)
        return self.machine.run(*program, *words, check=check)

    def run_container(
        self,
        name: str,
        *command: str,
        check: bool = True,
        detach: bool = False,
        label: str = "",
        namespace: str = "default",
    ) -> subprocess.CompletedProcess[str]:
        """Run a container with CNI. Unless it is detached, wait for its end, remove it and return its output."""
        # Without shares, it needs no controller `cpu`, which a machine in a container may lack.
        options = ("--cni", "--snapshotter=native", "--cpu-shares=0", f"--cgroup=/{self.machine.cgroup}/{name}")
        words = "run", "-d" if detach else "--rm", *options, *([f"--label={label}"] if label else []), NAME, name
        return self.ctr(*words, *command, namespace=namespace, check=check)


def prepare_plugins(machine: Machine) -> None:
    """Give the machine its own folders for CNI plugins and configurations, with Debian's plugins in them."""
    script = f"""
        mkdir -p /run/opt/upper /run/opt/work
        mount -t overlay wm -o lowerdir=/opt,upperdir=/run/opt/upper,workdir=/run/opt/work /opt
        rm -rf /opt/cni /etc/cni
        mkdir -p /opt/cni/bin
        [ ! -d {PLUGINS} ] || cp {PLUGINS}/* /opt/cni/bin
    """
    # An overlay, because Python or the project may be in /opt.
    machine.run("sh", "-ec", script)


@contextmanager
def containerd(machine: Machine, *, namespaces: Sequence[str] = ("default", "k8s.io")) -> Iterator[Containerd]:
    """A running containerd that has the test image in these namespaces."""
    machine.write_file("/run/containerd.toml", _CONFIG.format(image=NAME))
    process = machine.start("sh", "-c", "exec containerd --config /run/containerd.toml >/run/containerd.log 2>&1")
    with running(process):
        runtime = Containerd(machine)
        wait_until(lambda: runtime.ctr("version", check=False).returncode == 0, what="containerd")
        Path(f"/proc/{machine.init_pid}/root/run/image.tar").write_bytes(build_image())
        for namespace in namespaces:
            runtime.ctr("image", "import", "--snapshotter", "native", "/run/image.tar", namespace=namespace)
        yield runtime
