"""What a row of the table says, and the settings in which it runs."""

import os
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from tests.containers.programs import ON_DEMAND
from tests.toolkit.lab import PROJECT

SOURCE = Path(os.environ.get("WM_TEST_SOURCE") or PROJECT).resolve()
"""The checkout whose product and manual are tested."""
DEADLINE_S = float(os.environ.get("WM_TEST_DEADLINE_S") or 60)
"""After this time, a client reports that it hangs. A shorter time makes a run with many failures faster."""

DOCKER, MESH, COMPOSE, POD, PODMAN = NETWORKS = ("docker", "weavemesh", "compose", "pod", "podman")
"""Docker's bridge, Docker's network `weavemesh`, a project from `weavemesh compose`, CNI pods, Podman's `weavemesh`."""


@dataclass(frozen=True)
class Manual:
    """A section of the manual that gives a difference and its remedy."""

    link: str
    """The page below docs, and the anchor."""
    phrase: str
    """Words that the section must contain, so that a row notices if they move."""

    def exists(self):
        page, anchor = self.link.split("#")
        _, *parts = re.split(r"(?m)^#+ (.+)$", (SOURCE / "docs" / page).read_text())
        return any(
            re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") == anchor
            and self.phrase in " ".join(text.split())
            for heading, text in zip(parts[::2], parts[1::2], strict=True)
        )

    def __call__(self, **outcomes):
        """Return the differences of a row. Each keyword is a network, and its value the outcome there."""
        assert outcomes.keys() <= {MESH, COMPOSE, POD, PODMAN}
        return {network: (outcome, self) for network, outcome in outcomes.items()}


@dataclass(frozen=True)
class Steps:
    """What a row does, if one script in the client is not enough."""

    function: Callable
    """Takes the scene, and returns the outcome."""
    needs: tuple[str, ...] = ()
    uses_server: bool = True
    is_long: bool = False


class Row:
    """Something that a program does, and its outcome in Docker's own network.

    The action is `Steps`, or a shell script for the client with the variables of `Scene.variables`. In its output,
    addresses are replaced by the words of `Scene.in_words`. `differences` come from calling a `Manual`.
    """

    def __init__(self, name, action, outcome, differences=None):
        self.name, self.outcome, self.differences = name, outcome, differences or {}
        if isinstance(action, str):
            needs = tuple(program for program in ON_DEMAND if program in action)
            self.steps = Steps(lambda scene: scene.run(action), needs, uses_server="$SERVER" in action)
        else:
            self.steps = action
        self.is_long = self.steps.is_long or bool(self.steps.needs)

    def settings(self):
        """Yield each network and server with which the row runs."""
        for network in NETWORKS:
            yield network, "near"
            if network != DOCKER and self.steps.uses_server:
                yield network, "far"
