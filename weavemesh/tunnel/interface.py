"""What the reconciler needs of a host's tunnel. `weavemesh.tunnel.apply` implements it, and a fake in the tests."""

from typing import Protocol

from msgspec import Struct

from weavemesh.base.problem import Problem
from weavemesh.linux.sysctl import Change
from weavemesh.tunnel.diff import Action
from weavemesh.tunnel.state import DesiredState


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

    async def apply(self, desired: DesiredState) -> ApplyReport:
        """Change the kernel's state into `desired`, with as few actions as possible. Failures are in the report."""
        ...

    def invalidate(self) -> None:
        """Another program may have changed something: the next `apply` reads the kernel's state."""
        ...
