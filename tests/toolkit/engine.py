"""What the command lines of Docker and Podman have in common."""

import json
import subprocess
from dataclasses import dataclass
from typing import Any, ClassVar

from tests.toolkit.lab import Machine, Pod, wait_until


@dataclass(frozen=True)
class Engine:
    """A container engine on a machine. Calling it runs its command line."""

    machine: Machine

    name: ClassVar[str]
    program: ClassVar[str]
    image: ClassVar[str]
    command: ClassVar[tuple[str, ...]]
    """Keeps a container running."""
    default_network: ClassVar[str]
    dns: ClassVar[tuple[str, ...]] = ()
    """The options that a container needs to resolve the mesh's names."""

    def __call__(self, *words: str, check: bool = True, timeout_s: float = 120) -> subprocess.CompletedProcess[str]:
        return self.machine.run(self.program, *words, check=check, timeout_s=timeout_s)

    def run(self, *words: str, network: str = "weavemesh", check: bool = True) -> subprocess.CompletedProcess[str]:
        # `ping` needs NET_RAW, which only Docker grants by default.
        options = f"--network={network}", f"--cgroup-parent=/{self.machine.cgroup}", "--cap-add=NET_RAW"
        return self("run", *options, *words, check=check)

    def start(self, name: str, *options: str, network: str = "weavemesh") -> None:
        """Start a container that keeps running."""
        # Its command is process 1, which ignores SIGTERM.
        self.run("--detach", f"--name={name}", "--stop-timeout=0", *options, self.image, *self.command, network=network)

    def networks(self) -> list[str]:
        return self("network", "ls", "--format={{.Name}}").stdout.split()

    def wait_for_network(self) -> None:
        """Wait until the agent has created its network."""
        wait_until(lambda: "weavemesh" in self.networks(), what=f"the network in {self.name}")

    def inspect(self, name: str) -> Any:
        return json.loads(self("container", "inspect", name).stdout)[0]

    def id(self, name: str) -> str:
        return self.inspect(name)["Id"]

    def endpoint(self, name: str, *, network: str = "weavemesh") -> Any:
        """The engine's data about a container in a network."""
        return self.inspect(name)["NetworkSettings"]["Networks"][network]

    def address(self, name: str) -> str:
        """IPv4 address of a container in the mesh."""
        return self.endpoint(name)["IPAddress"]

    def addresses(self, name: str) -> tuple[str, str]:
        endpoint = self.endpoint(name)
        return endpoint["IPAddress"], endpoint["GlobalIPv6Address"]

    def namespace(self, name: str) -> Pod:
        """The network namespace of a running container, for the programs of the host. It outlives the container."""
        self.machine.ip("netns", "attach", name, str(self.inspect(name)["State"]["Pid"]))
        return Pod(self.machine, name)

    def answers(self, name: str, address: str) -> bool:
        """Whether a ping from the container to the address is answered."""
        return self("exec", name, "ping", "-c1", "-W10", address, check=False).returncode == 0

    def check_health(self, name: str) -> None:
        """Run a container's health check, unless the engine does that by itself."""
