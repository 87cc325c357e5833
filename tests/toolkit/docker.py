"""Runs Docker on a machine of the lab, with the test image."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.toolkit.containerimage import build_root
from tests.toolkit.current_docker import assert_current, current_programs
from tests.toolkit.lab import Machine, Pod, running, wait_until
from tests.toolkit.skips import require

IMAGE = "box"
_ROOT = "/run/docker-data"
_DAEMON = f'exec dockerd --data-root {_ROOT} --storage-driver vfs --debug "$@" >>/run/dockerd.log 2>&1'


@dataclass(frozen=True)
class Docker:
    """Docker's command line on a machine."""

    machine: Machine

    def __call__(self, *words: str, check: bool = True, timeout_s: float = 120) -> subprocess.CompletedProcess[str]:
        return self.machine.run("docker", *words, check=check, timeout_s=timeout_s)

    def stop_daemon(self) -> None:
        """End dockerd, and with it the containers."""
        self.machine.run("sh", "-c", "kill $(cat /run/docker.pid)")
        wait_until(lambda: self.machine.run("test", "-e", "/run/docker.pid", check=False).returncode, what="its end")

    def networks(self) -> list[str]:
        return self("network", "ls", "--format", "{{.Name}}").stdout.split()

    def wait_for_network(self) -> None:
        """Wait until the agent has created its network."""
        wait_until(lambda: "weavemesh" in self.networks(), what="Docker's network")

    def start(self, name: str, *options: str, network: str = "weavemesh") -> None:
        """Start a container that keeps running."""
        # Its command is process 1, which ignores SIGTERM.
        stays = ("--stop-timeout", "0", "--name", name, "--network", network)
        self("run", "-d", *stays, *options, IMAGE, "sleep", "100000")

    def endpoint(self, name: str, *, network: str = "weavemesh") -> Any:
        """Docker's data about a container in a network."""
        return json.loads(self("inspect", name).stdout)[0]["NetworkSettings"]["Networks"][network]

    def address(self, name: str) -> str:
        """IPv4 address of a container in the mesh."""
        return str(self.endpoint(name)["IPAddress"])

    def bridge_address(self, name: str, *, network: str = "docker_gwbridge") -> str:
        """IPv4 address of a container on one of Docker's bridges."""
        members = json.loads(self("network", "inspect", network).stdout)[0]["Containers"]
        return str(members[self.id(name)]["IPv4Address"].partition("/")[0])

    def id(self, name: str) -> str:
        return self("inspect", "-f", "{{.Id}}", name).stdout.strip()

    def namespace(self, name: str) -> Pod:
        """The network namespace of a running container, for the programs of the host. It outlives the container."""
        self.machine.ip("netns", "attach", name, self("inspect", "-f", "{{.State.Pid}}", name).stdout.strip())
        return Pod(self.machine, name)

    def answers(self, name: str, address: str) -> bool:
        """Whether a ping from the container to the address is answered."""
        return self("exec", name, "ping", "-c1", "-W10", address, check=False).returncode == 0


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
