"""A tunnel without a device."""

from collections.abc import Callable

from msgspec.structs import replace

from weavemesh.base.problem import Problem
from weavemesh.mesh.tunnel.diff import absent
from weavemesh.mesh.tunnel.interface import ApplyReport
from weavemesh.mesh.tunnel.state import DesiredState, ObservedState


class RecordingTunnel:
    """A tunnel that notes what is applied and reports the failures it was given, one after the other."""

    datapath = "none"

    def __init__(self, *failures: tuple[Problem, ...]) -> None:
        self.failures = list(failures)
        self.applied: list[DesiredState] = []
        self.invalidations = 0
        self.on_apply: Callable[[], None] = lambda: None

    async def apply(self, desired: DesiredState) -> ApplyReport:
        self.applied.append(desired)
        self.on_apply()
        return ApplyReport((), (), self.failures.pop(0) if self.failures else ())

    async def apply_unreachable(self, _routes) -> ApplyReport:
        return ApplyReport((), (), ())

    def invalidate(self) -> None:
        self.invalidations += 1

    async def observe(self, *, with_routes: bool = True) -> ObservedState | None:  # noqa: ARG002
        return replace(absent("wm0", ()), up=True)
