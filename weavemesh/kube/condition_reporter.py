"""Reports the agent's worst problem in a condition of its Node, and each change of that condition in an Event.

All agents see most problems at once, and the API server sends each changed Node to all agents. Unchecked, the cost of
one fault would grow with the square of the cluster's size. So `worst_problem` leaves a few sick hosts to their own
conditions, and `Damper` spreads and limits the remaining writes.
"""

import asyncio
import time
from collections.abc import Hashable, Mapping
from contextlib import suppress
from datetime import datetime
from math import inf
from typing import Final, NamedTuple

from msgspec.structs import replace

from gossip.token_bucket import TokenBucket
from weavemesh.base.formatting import printable
from weavemesh.base.logs import Event, FailureLog
from weavemesh.base.problem import Problem
from weavemesh.kube.cluster_api import ClusterError, jittered
from weavemesh.kube.cluster_watch import ClusterWatch
from weavemesh.kube.objects import ObjectReference
from weavemesh.operations.status.codes import NODE_WITHOUT_AGENT
from weavemesh.operations.status.diagnose import NAMED_MAX, NO_ANSWER
from weavemesh.operations.status.node_condition import HEARTBEAT, TYPE, Conditions, NodeCondition, current_time
from weavemesh.operations.status.report import StatusReport
from weavemesh.operations.status.service import Reporter

CHECK_S: Final = 15.0
CHECK_S_PER_NODE, CHECK_S_MAX = 0.3, 300.0
"""A large cluster checks less often, so that a change on all nodes is written at about the rate of the kubelets."""
SETTLE_S: Final = 30.0
"""How long a change must last before it is written. An agent's restart takes less."""
CHANGES_MAX: Final = 6
"""Number of changes that may be written in a row. After that, a node gets one more for each heartbeat."""
FEW_HOSTS_SHARE: Final = 0.05
"""Problems with less than this share of the other hosts count as theirs."""
STOP_S: Final = 1.0
"""How long a stopping agent waits for the API server."""
TEXT_CHARACTERS_MAX: Final = 1000
UNKNOWN_MAX: Final = 20
"""Maximum number of nodes with an unknown condition that the status names."""


class Verdict(NamedTuple):
    """What the condition should say."""

    status: str
    reason: str
    message: str
    about: Hashable = None
    """What the problem concerns. Messages also differ in their durations and counts, which is no change."""

    @property
    def key(self) -> Hashable:
        return self.reason, self.about


HEALTHY: Final = Verdict("False", "NoProblem", "weavemesh finds no problem on this node")
STOPPED: Final = Verdict("Unknown", "AgentStopped", "the agent of this release has stopped, so nothing is known")


def worst_problem(report: StatusReport) -> Verdict:
    """Return the verdict for this node's worst problem.

    Problems with a few hosts of a large mesh are only mentioned. All nodes see a dead one, and that is not their fault.
    """
    of_others = [problem for problem in report.problems if _concerns_others(problem, report)]
    hosts = {peer for problem in of_others for peer in problem.peers}
    are_few = max(len(hosts), 1) < FEW_HOSTS_SHARE * report.encryption.peers
    worst = next((problem for problem in report.problems if not (are_few and problem in of_others)), None)
    if worst is not None:
        message = "; ".join(map(_text, filter(None, (worst.sentence, worst.remedy))))
        about = worst.subject, frozenset(worst.peers) if len(worst.peers) <= NAMED_MAX else None
        return Verdict("True", worst.code, message, about)
    if of_others:
        return HEALTHY._replace(message=f"{HEALTHY.message}, but {_text(of_others[0].sentence)}")
    return HEALTHY


def _concerns_others(problem: Problem, report: StatusReport) -> bool:
    if problem in report.own_problems or problem.severity in ("open", "fatal") or report.agent.name in problem.peers:
        return False
    # A dead node also shows as a target that does not answer, or as a node without an agent.
    return bool(problem.peers) or problem.code in (*NO_ANSWER, NODE_WITHOUT_AGENT.name)


def _text(text: str) -> str:
    return printable(text)[:TEXT_CHARACTERS_MAX]


class Damper:
    """Decides when a node checks its status, and when it writes its condition. Times are monotonic."""

    def __init__(self) -> None:
        self.written: Verdict | None = None
        self._changes = TokenBucket(capacity=CHANGES_MAX, per_second=1 / HEARTBEAT.total_seconds())
        self._changed_at = inf
        self._heartbeat_at = -inf

    def is_due(self, verdict: Verdict, now: float, *, is_lost: bool = False) -> bool:
        """Return whether to write this verdict now. `is_lost` says that the Node no longer shows the last one."""
        if self.written is not None and verdict.key == self.written.key and not is_lost:
            self._changed_at = inf
            return now >= self._heartbeat_at
        self._changed_at = min(self._changed_at, now)
        is_settled = now - self._changed_at >= SETTLE_S or (self.written is None and verdict.key == HEALTHY.key)
        return is_settled and (now >= self._heartbeat_at or self._changes.ready_at(now) <= now)

    def note_written(self, verdict: Verdict, now: float) -> None:
        if self._changed_at <= now:
            self._changes.take(now)
        self.written, self._changed_at, self._heartbeat_at = verdict, inf, now + HEARTBEAT.total_seconds()

    def pause_s(self, now: float, *, nodes: int) -> float:
        """Return the time until the next check. It is random, so that the nodes do not stay in step."""
        if 0 <= now - self._changed_at < SETTLE_S:
            return SETTLE_S / 2
        return jittered(min(max(CHECK_S, CHECK_S_PER_NODE * nodes), CHECK_S_MAX))


def stamped(condition: NodeCondition, *, node: Conditions) -> NodeCondition:
    """Add the timestamps to a condition that is about to be written. `node` has the present conditions."""
    now, before = current_time(), node.get(condition.type)
    is_same = before is not None and (before.status, before.reason) == (condition.status, condition.reason)
    since = before.last_transition_time if before and is_same else None
    return replace(condition, last_heartbeat_time=now, last_transition_time=since or now)


def unknown_nodes(nodes: Mapping[str, Conditions], now: datetime) -> tuple[str, ...]:
    """Return the Ready nodes whose condition an agent has once written, but no longer keeps up to date."""
    names = (name for name, node in nodes.items() if node.is_ready and node.get(TYPE) and not node.current(now))
    return tuple(sorted(names)[:UNKNOWN_MAX])


class ConditionReporter:
    """Keeps the condition of the agent's own Node. A failed request is logged, and stops nothing."""

    def __init__(self, node: str, *, watch: ClusterWatch, report: Reporter) -> None:
        self._node, self._watch, self._report = node, watch, report
        self._damper = Damper()
        self._failures, self._event_failures = FailureLog(Event.CLUSTER_FAILED), FailureLog(Event.CLUSTER_FAILED)

    async def run(self) -> None:
        await asyncio.sleep(jittered(CHECK_S))
        while True:
            await self._check()
            await asyncio.sleep(self._damper.pause_s(time.monotonic(), nodes=len(self._watch.conditions)))

    async def close(self) -> None:
        """Mark the condition as unknown, because no agent may follow, as after a reboot or a downgrade."""
        node = self._watch.conditions.get(self._node)
        if node is not None and (self._damper.written or node.current(current_time())):
            with suppress(TimeoutError):
                await asyncio.wait_for(self._write(STOPPED, node), STOP_S)

    async def _check(self) -> None:
        if self._node not in self._watch.conditions:
            return
        verdict = worst_problem(await self._report(brief=True))
        node = self._watch.conditions.get(self._node, Conditions())
        shown = node.current(current_time())
        if self._damper.is_due(verdict, time.monotonic(), is_lost=shown is None or shown.reason != verdict.reason):
            await self._write(verdict, node)

    async def _write(self, verdict: Verdict, node: Conditions) -> None:
        status, reason, message, _ = verdict
        condition = stamped(NodeCondition(type=TYPE, status=status, reason=reason, message=message), node=node)
        last, shown = self._damper.written, node.get(TYPE)
        is_change = verdict.key != last.key if last else shown is None or shown.reason != reason
        try:
            await self._watch.call(lambda cluster: cluster.publish(self._node, {}, conditions=[condition]))
        except ClusterError as error:
            self._failures.failed(f"writing the Node condition: {error}; {error.remedy}")
            return
        self._failures.succeeded()
        self._damper.note_written(verdict, time.monotonic())
        if is_change:
            await self._post_event(verdict)

    async def _post_event(self, verdict: Verdict) -> None:
        about = ObjectReference(kind="Node", name=self._node, uid=self._node)
        status, reason, message, _ = verdict
        try:
            await self._watch.call(
                lambda cluster: cluster.post_event(
                    about, reason=reason, message=message, is_warning=status == "True", node=self._node
                )
            )
        except ClusterError as error:
            self._event_failures.failed(f"creating an Event: {error}; {error.remedy}")
        else:
            self._event_failures.succeeded()
