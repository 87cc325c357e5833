"""Reports the running containers that their engine has in the mesh's network, but that have no interface there."""

import time
from collections.abc import Callable, Iterable

from msgspec.structs import replace

from weavemesh.base import grace
from weavemesh.base.formatting import abridged
from weavemesh.base.problem import Code, Problem
from weavemesh.containers.description.facts import Facts
from weavemesh.containers.pods.codes import CONTAINER_CUT_OFF


class Disconnected:
    """Times each such container, because an engine's list lags behind a start or a stop."""

    def __init__(self, remedy: Callable[[str], str], *, follows: Iterable[Code]) -> None:
        """`remedy` gets the containers' names, with spaces between. `follows` are the adapter's own causes."""
        self._remedy, self._follows = remedy, tuple(code.name for code in follows)
        self._since: dict[str, float] = {}

    def update(self, containers: Iterable[Facts]) -> None:
        self._since = {
            container.name: self._since.get(container.name, time.monotonic())
            for container in containers
            if container.state == "running" and not container.idents
            if any(network.is_mesh for network in container.networks)
        }

    def conditions(self) -> list[grace.Condition[str]]:
        durations_s = {name: time.monotonic() - since for name, since in sorted(self._since.items())}
        condition = grace.Condition(code=CONTAINER_CUT_OFF, durations_s=durations_s, describe=self._problem)
        return [condition] if durations_s else []

    def _problem(self, names: list[str]) -> Problem:
        runs = "runs" if len(names) == 1 else "run"
        problem = CONTAINER_CUT_OFF(
            f"{abridged(names, at_most=3)} {runs} in the mesh's network without an interface",
            remedy=self._remedy(" ".join(names)),
        )
        return replace(problem, follows=(*problem.follows, *self._follows))
