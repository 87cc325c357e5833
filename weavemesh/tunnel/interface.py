"""The interface of a host's tunnel. `weavemesh.tunnel.apply` implements it, and a fake in the tests."""

from typing import Protocol

from msgspec import Struct

from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.linux.sysctl import Change
from weavemesh.tunnel.diff import Action
from weavemesh.tunnel.state import DesiredState, ObservedState


class ApplyReport(Struct, frozen=True):
    """The result of one `apply`."""

    actions: tuple[Action, ...]
    """The actions that succeeded, in order. Empty if nothing had to be changed."""
    settings: tuple[Change, ...]
    problems: tuple[Problem, ...]
    """What failed and why. The next `apply` tries again."""
    is_handover: bool = False
    """The device is new because the pod that runs wireguard-go has ended or started. That is no repair."""


class Tunnel(Protocol):
    """This host's tunnel device and its routes."""

    @property
    def datapath(self) -> str:
        """`kernel` or `userspace (wireguard-go)`."""
        ...

    async def apply(self, desired: DesiredState) -> ApplyReport:
        """Change the kernel's state into `desired`, with as few actions as possible. Failures are in the report."""
        ...

    def invalidate(self) -> None:
        """Another program may have changed something: the next `apply` reads the kernel's state."""
        ...

    async def observe(self, *, with_routes: bool = True) -> ObservedState | None:
        """The current state, with the counters of the peers. None without a device. Routes are most of the work."""
        ...

    async def routes_overlapping(self, network: IPNetwork) -> tuple[str, ...]:
        """The routes of other programs that overlap with `network`, as `10.32.0.0/16 dev eth1`."""
        ...

    async def host_addresses(self) -> tuple[IPAddress, ...]:
        """The addresses at which other hosts may reach this one, the most likely first."""
        ...

    async def underlay_mtu(self) -> int:
        """The MTU in bytes of the network that carries the tunnels."""
        ...

    async def close(self) -> None:
        """Release what this object uses. The device and its routes stay."""
        ...
