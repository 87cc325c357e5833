"""Reports the Kubernetes nodes that have no agent in the mesh. This module does no I/O."""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from msgspec import Struct

from weavemesh.base.formatting import abridged
from weavemesh.base.problem import Problem
from weavemesh.operations.status.codes import NODE_WITHOUT_AGENT
from weavemesh.operations.status.report import PeerStatus

LISTED_MAX: Final = 8
"""Maximum number of nodes that one sentence names."""


class AbsentNode(Struct, frozen=True, kw_only=True):
    """A Kubernetes node that has no agent in the mesh."""

    name: str
    targets: tuple[str, ...] = ()
    """The addresses at which its agent would be dialled."""
    pod: str | None = None
    """The DaemonSet's pod for the node, if its agent is overdue."""
    is_excluded: bool = False
    """Whether the DaemonSet is known to have no pod for the node."""


class NodesWithoutAgent(Struct, frozen=True, kw_only=True):
    """All nodes of the cluster that have no agent in the mesh."""

    nodes: tuple[AbsentNode, ...] = ()
    namespace: str = ""
    """The namespace of the DaemonSet."""


def still_absent(nodes: Collection[AbsentNode], peers: Sequence[PeerStatus]) -> list[AbsentNode]:
    """Return the nodes for which none of the mesh's `peers` claims to be the agent."""
    cluster = next((peer.node for peer in peers if peer.ourselves and peer.node), "").partition("/")[0]
    claimed = {peer.node for peer in peers}
    return sorted((node for node in nodes if f"{cluster}/{node.name}" not in claimed), key=lambda node: node.name)


def problems(nodes: Sequence[AbsentNode], *, namespace: str) -> Iterator[Problem]:
    """Yield one problem for all nodes on which the DaemonSet's pod should have joined the mesh by now."""
    if overdue := [node for node in nodes if node.pod]:
        yield NODE_WITHOUT_AGENT(
            f"no agent has joined the mesh from {_the_nodes(overdue)}, so pods there are cut off",
            remedy=f"see why with `kubectl -n {namespace} describe pod {overdue[0].pod}`",
        )


def notes(nodes: Sequence[AbsentNode]) -> Iterator[str]:
    """Yield the notes about nodes whose missing agent is not a problem."""
    if excluded := [node for node in nodes if node.is_excluded]:
        yield f"no agent runs on {_the_nodes(excluded)}, for which the DaemonSet has no pod"
    if new := [node for node in nodes if not node.is_excluded and not node.pod]:
        yield f"no agent has joined the mesh from {_the_nodes(new)} yet"


def _the_nodes(nodes: Sequence[AbsentNode]) -> str:
    return f"the node{'s' * (len(nodes) > 1)} {abridged([node.name for node in nodes], at_most=LISTED_MAX)}"
