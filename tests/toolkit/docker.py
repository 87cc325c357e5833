"""Runs Docker on a machine of the lab, with the test image."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.toolkit.containerimage import build_root
from tests.toolkit.current_docker import assert_current, current_programs
from tests.toolkit.engine import Engine
from tests.toolkit.lab import Machine, running, wait_until
from tests.toolkit.skips import require

IMAGE = "box"
_ROOT = "/run/docker-data"
_DAEMON = f'exec dockerd --data-root {_ROOT} --storage-driver vfs --debug "$@" >>/run/dockerd.log 2>&1'


class Docker(Engine):
    name = program = "docker"
    image = IMAGE
    command = ("sleep", "100000")
    default_network = "bridge"
    dns = ("--dns=169.254.1.1", "--dns-search=mesh.internal", "--dns-option=ndots:2")

    def stop_daemon(self) -> None:
        """End dockerd, and with it the containers."""
        self.machine.run("sh", "-c", "kill $(cat /run/docker.pid)")
        wait_until(lambda: self.machine.run("test", "-e", "/run/docker.pid", check=False).returncode, what="its end")

    def bridge_address(self, name: str, *, network: str = "docker_gwbridge") -> str:
        """IPv4 address of a container on one of Docker's bridges."""
        members = json.loads(self("network", "inspect", network).stdout)[0]["Containers"]
        return str(members[self.id(name)]["IPv4Address"].partition("/")[0])

    @contextmanager
    def api(self) -> Iterator[str]:
        """Yield the path of the API's socket."""
        yield "/run/docker.sock"


@contextmanager
def dockerd(machine: Machine, *options: str, is_current: bool = False) -> Iterator[Docker]:
    """A running dockerd. A later one on the same machine finds the same data.

    It is the host's, or Debian sid's with `is_current` or WM_TEST_DOCKER=current.
    """
    require("dockerd")
    choice = "current" if is_current else os.environ.get("WM_TEST_DOCKER", "")
    assert choice in {"", "current"}, f"WM_TEST_DOCKER must be empty or current, not {choice}"
    if choice:
        machine.environment["PATH"] = f"{current_programs()}:{machine.run('printenv', 'PATH').stdout.strip()}"
    with running(machine.start("sh", "-c", _DAEMON, "sh", f"--cgroup-parent=/{machine.cgroup}", *options)):
        docker = Docker(machine)
        # It waits for missing plugins for minutes before it answers.
        wait_until(lambda: docker("info", check=False, timeout_s=600).returncode == 0, what="dockerd")
        if choice:
            assert_current(json.loads(docker("version", "--format={{json .Server.Components}}").stdout))
        if not docker("images", "-q", IMAGE).stdout:
            Path(f"/proc/{machine.init_pid}/root/run/image.tar").write_bytes(build_root())
            docker("import", "/run/image.tar", IMAGE)
        yield docker
