"""The Node condition in which an agent reports its worst problem. This module does no I/O.

`weavemesh.kube.condition_reporter` writes it. The agents and the kubectl plugin read it.
"""

from datetime import UTC, datetime, timedelta
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

TYPE: Final = "WeavemeshProblem"
HEARTBEAT: Final = timedelta(minutes=10)
"""Longest interval between writes. Each write reaches all agents, so this is twice the interval of a kubelet."""
STALE: Final = timedelta(minutes=25)
"""Age of the heartbeat from which the condition counts as unknown."""
NEVER: Final = datetime.min.replace(tzinfo=UTC)


class NodeCondition(Struct, frozen=True, kw_only=True, rename="camel"):
    """An entry in a Node's `status.conditions`."""

    type: str
    status: str
    """One of "True", "False" and "Unknown"."""
    reason: str = ""
    message: str = ""
    last_heartbeat_time: datetime | None = None
    last_transition_time: datetime | None = None


class Conditions(Struct, frozen=True):
    """The conditions in a Node's `status`."""

    conditions: tuple[NodeCondition, ...] = ()

    def get(self, kind: str) -> NodeCondition | None:
        return next((condition for condition in self.conditions if condition.type == kind), None)

    @property
    def is_ready(self) -> bool:
        ready = self.get("Ready")
        return ready is not None and ready.status == "True"

    def current(self, now: datetime) -> NodeCondition | None:
        """Return the agent's condition, or None if it is missing, unknown or stale.

        Kubernetes keeps a condition after its writer has died. One that was written before the node last failed or
        became Ready is stale at once.
        """
        ours, ready = self.get(TYPE), self.get("Ready")
        if ours is None or ours.status == "Unknown":
            return None
        oldest = max(now - STALE, (ready and ready.last_transition_time) or NEVER)
        return ours if (ours.last_heartbeat_time or NEVER) >= oldest else None


NETWORK_IS_SET_UP: Final = NodeCondition(
    type="NetworkUnavailable",
    status="False",
    reason="WeavemeshIsUp",
    message=f"weavemesh has set up this node; the condition {TYPE} says whether it works",
)
"""Some clouds set this condition on new nodes. Agents never make it true, because Kubernetes would taint the node."""


class _Node(Struct):
    status: Conditions = Conditions()


def read_conditions(node: msgspec.Raw) -> Conditions:
    """Decode those conditions of a Node object that the agents read, without their messages."""
    used = ("Ready", TYPE, NETWORK_IS_SET_UP.type)
    conditions = msgspec.json.decode(node, type=_Node).status.conditions
    return Conditions(tuple(replace(condition, message="") for condition in conditions if condition.type in used))


def current_time() -> datetime:
    """Return the time in whole seconds, as Kubernetes stores it."""
    return datetime.now(UTC).replace(microsecond=0)
