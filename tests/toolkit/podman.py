"""Podman 5 from conda-forge on a machine of the lab. Debian 12 has only Podman 4."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.toolkit.agent import file_of
from tests.toolkit.cache import locked_cache
from tests.toolkit.containerimage import NAME, build_image
from tests.toolkit.lab import Machine, Pod
from tests.toolkit.skips import require

IMAGE = NAME
_CONFIGURATION = """
[containers]
default_ulimits = []
pids_limit = 0
seccomp_profile = "unconfined"
[network]
network_backend = "netavark"
network_config_dir = "/etc/containers/networks"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
helper_binaries_dir = ["{root}/lib/podman", "{root}/libexec/podman"]
conmon_path = ["{root}/bin/conmon"]
"""
_STORAGE = '[storage]\ndriver = "vfs"\ngraphroot = "/run/wm-podman/root"\nrunroot = "/run/wm-podman/run"\n'
_IMAGE_POLICY = '{"default": [{"type": "insecureAcceptAnything"}]}'
"""Podman's usual default. Its package from conda-forge does not install the file in /etc."""
_COMMAND = """#!/bin/sh
export CONTAINERS_CONF=/etc/containers/containers.conf CONTAINERS_STORAGE_CONF=/etc/containers/storage.conf
PODMAN_IGNORE_CGROUPSV1_WARNING=1 exec {root}/bin/podman "$@"
"""


def installed() -> Path:
    """Return the root of Podman's files."""
    with locked_cache("podman") as cache:
        root = cache / "podman"
        if not (done := root / "wm-installed").exists():
            require("micromamba")
            shutil.rmtree(root, ignore_errors=True)
            command = "micromamba", "create", "--yes", "--quiet", "--prefix", root, "-c", "conda-forge", "podman=5"
            subprocess.run(command, check=True, capture_output=True)
            done.touch()
    return root


@dataclass
class Podman:
    """Calling it runs `podman`."""

    machine: Machine

    def __call__(self, *words: str, check: bool = True, timeout_s: float = 120) -> subprocess.CompletedProcess[str]:
        return self.machine.run("/usr/local/bin/podman", *words, check=check, timeout_s=timeout_s)

    def start(self, name: str, *options: str, network: str = "weavemesh") -> None:
        """Start a container that serves HTTP on port 80."""
        own = f"--name={name}", f"--network={network}", "--stop-timeout=0", f"--cgroup-parent=/{self.machine.cgroup}"
        self("run", "--detach", *own, *options, IMAGE, "httpd", "-f", "-h", "/www")

    def inspect(self, name: str):
        return json.loads(self("container", "inspect", name).stdout)[0]

    def address(self, name: str) -> str:
        return self.inspect(name)["NetworkSettings"]["Networks"]["weavemesh"]["IPAddress"]

    def namespace(self, name: str) -> Pod:
        self.machine.ip("netns", "attach", name, str(self.inspect(name)["State"]["Pid"]))
        return Pod(self.machine, name)


def install(machine: Machine) -> Podman:
    """Install Podman and the image on a machine."""
    root = installed()
    machine.write_file("/etc/containers/containers.conf", _CONFIGURATION.format(root=root), mode=0o644)
    machine.write_file("/etc/containers/storage.conf", _STORAGE, mode=0o644)
    machine.write_file("/etc/containers/policy.json", _IMAGE_POLICY, mode=0o644)
    machine.write_file("/usr/local/bin/podman", _COMMAND.format(root=root), mode=0o755)
    file_of(machine, "/run/image.tar").write_bytes(build_image())
    (podman := Podman(machine))("load", "--input=/run/image.tar")
    return podman


@contextmanager
def podman_on(machine: Machine) -> Iterator[Podman]:
    """Install Podman, and remove its containers after the block."""
    podman = install(machine)
    try:
        yield podman
    finally:
        podman("rm", "--all", "--force", "--time=0", check=False)
