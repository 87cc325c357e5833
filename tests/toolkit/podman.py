"""Podman 5 from conda-forge on a machine of the lab. Debian 12 has only Podman 4."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.toolkit.agent import file_of
from tests.toolkit.cache import locked_cache
from tests.toolkit.containerimage import NAME, build_image
from tests.toolkit.engine import Engine
from tests.toolkit.lab import Machine, running, wait_until
from tests.toolkit.skips import require

IMAGE = NAME
_PACKAGES = "podman=5", "aardvark-dns"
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
helper_binaries_dir = ["{root}/lib/podman", "{root}/libexec/podman", "{root}/bin"]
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
        root = cache / "podman-5"
        if not (done := root / "wm-installed").exists():
            require("micromamba")
            shutil.rmtree(root, ignore_errors=True)
            subprocess.run(["micromamba", "create", "-qy", "-p", root, "-c", "conda-forge", *_PACKAGES], check=True)
            done.touch()
    return root


class Podman(Engine):
    name = "podman"
    program = "/usr/local/bin/podman"
    image = IMAGE
    command = ("httpd", "-f", "-h", "/www")
    default_network = "podman"

    def check_health(self, name: str) -> None:
        """Podman leaves this to a systemd timer, and the machine has no systemd."""
        self("healthcheck", "run", name, check=False)

    @contextmanager
    def api(self) -> Iterator[str]:
        """Serve Docker's API, as podman.socket does, and yield the path of the socket."""
        path = "/run/wm-podman/api.sock"
        with running(self.machine.start(self.program, "system", "service", "--time=0", f"unix://{path}")):
            wait_until(lambda: self(f"--url=unix://{path}", "version", check=False).returncode == 0, what="the API")
            yield path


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
