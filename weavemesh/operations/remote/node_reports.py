"""Reads what Kubernetes knows about the nodes that the kubectl plugin cannot ask."""

import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from datetime import datetime
from math import inf
from typing import Final, NamedTuple

import msgspec

from weavemesh.base.formatting import duration, printable
from weavemesh.operations.status.codes import NO_TUNNEL, PEER_UNREACHABLE
from weavemesh.operations.status.node_condition import NEVER, TYPE, Conditions, current_time

LIST_S: Final = 10.0
CACHE_S: Final = 30.0
"""Time for which the list of nodes is reused. `ui` runs for hours."""


class _Metadata(msgspec.Struct):
    name: str


class _Node(msgspec.Struct):
    metadata: _Metadata
    status: Conditions = Conditions()


class _Nodes(msgspec.Struct):
    items: tuple[_Node, ...]


class NodeReport(NamedTuple):
    """What a node's conditions say."""

    sentence: str
    remedy: str = ""
    """If it is empty, the remedy for the failed login applies."""
    is_cut_off: bool = False
    """True if `kubectl exec`, which may need the mesh, is unlikely to get through."""


class NodeReports:
    """Lists the nodes when a report is first needed, so that a command for a healthy cluster never does."""

    def __init__(self, kubectl: Sequence[str]) -> None:
        # The raw list comes from the API server's cache, and kubectl does not decode it.
        self._command = [*kubectl, "get", "--raw=/api/v1/nodes?resourceVersion=0"]
        self._lock = threading.Lock()
        self._nodes: Mapping[str, Conditions] = {}
        self._listed_at = -inf

    def of(self, name: str, *, running_since: datetime | None) -> NodeReport:
        """Return the report of a node. `running_since` is the start of its agent's container, if that runs."""
        with self._lock:
            if time.monotonic() - self._listed_at > CACHE_S:
                self._nodes, self._listed_at = self._list(), time.monotonic()
        if name not in self._nodes:
            return NodeReport("its Node cannot be read, which needs the ClusterRole in plugin-role.yaml")
        return _report(self._nodes[name], running_since)

    def _list(self) -> Mapping[str, Conditions]:
        try:
            listed = subprocess.run(self._command, capture_output=True, timeout=LIST_S, check=True)
            return {node.metadata.name: node.status for node in msgspec.json.decode(listed.stdout, type=_Nodes).items}
        except (OSError, subprocess.SubprocessError, msgspec.DecodeError):
            return {}


def _report(node: Conditions, running_since: datetime | None) -> NodeReport:
    now = current_time()
    condition, state = node.current(now), f"the node is {'Ready' if node.is_ready else 'not Ready'}"
    heartbeat = (condition and condition.last_heartbeat_time) or NEVER
    if condition is None or running_since is None or heartbeat < running_since:
        cause = "its agent has not updated it" if running_since else "its agent does not run"
        sentence = f"{state}, and its condition {TYPE} is unknown, because {cause}"
        return NodeReport(sentence, is_cut_off=not node.is_ready or running_since is None)
    reported = f"{state}, and {duration(max((now - heartbeat).total_seconds(), 0))} ago its agent reported"
    if condition.status != "True":
        return NodeReport(f"{reported} no problem")
    sentence = printable(f"{reported} {condition.reason}: {condition.message}")
    if condition.reason in (PEER_UNREACHABLE.name, NO_TUNNEL.name):
        return NodeReport(sentence, "solve that first, because `kubectl exec` may need the mesh", is_cut_off=True)
    return NodeReport(sentence)
