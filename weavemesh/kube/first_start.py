"""Makes `kubectl describe pod` show why the first start of a node's agent is stuck.

`kubectl logs` may need the mesh, and the kubelet's event for a failed probe has only the HTTP status. What the kubelet
does show is the end of the log of a container that has failed. So the agent exits with the reason, and the kubelet
restarts it. The next container waits much longer, because CrashLoopBackOff would delay the recovery by minutes.
"""

import hashlib
import tempfile
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from weavemesh.base.formatting import abridged
from weavemesh.base.problem import Problem
from weavemesh.mesh.control.codes import NO_RING
from weavemesh.operations.status.codes import NOT_READY
from weavemesh.operations.status.diagnose import NO_ANSWER
from weavemesh.operations.status.report import StatusReport

FIRST_WAIT_S: Final = 45.0
"""How long an obstacle may last before the agent exits. kube-proxy and the other agents usually start sooner."""
LATER_WAIT_S: Final = 900.0
"""The wait after this pod has shown the obstacle. The kubelet resets its backoff when a container has run for 600 s."""
TARGETS_MAX: Final = 3
"""Maximum number of addresses in a message. The kubelet shows only the last 2,048 bytes of the log."""


class FirstStart:
    """Decides when an agent that has never been in the mesh exits to show what it waits for."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._since: dict[str, float] = {}

    def must_exit(self, obstacle: Problem) -> bool:
        """Note that the agent is waiting, and return whether it has waited long enough for this kind of obstacle."""
        # The sentence may change with each attempt. The remedy changes only with the cause.
        kind = hashlib.sha256(obstacle.remedy.encode()).hexdigest()[:16]
        # The temporary directory is an emptyDir, which lives as long as the pod and its last termination message.
        shown = Path(tempfile.gettempdir(), f"weavemesh-shown-{kind}")
        now = self._clock()
        if now - self._since.setdefault(kind, now) < (LATER_WAIT_S if shown.exists() else FIRST_WAIT_S):
            return False
        with suppress(OSError):
            shown.touch()
        return True


def joining_obstacle(
    status: StatusReport, *, node: str, founder: str, founder_targets: Collection[str], own_targets: Collection[str]
) -> Problem | None:
    """Return what keeps the agent on `node` from joining the mesh, or None if it is merely still starting.

    `founder_targets` are the addresses of the node `founder`, and `own_targets` those that the user has configured.
    """
    problem = status.agent.problem
    if problem is None or problem.code == NOT_READY.name:
        return None
    wanted = own_targets or founder_targets
    failed = {
        target.address: target.problem
        for target in status.router.targets
        if target.problem and target.address in wanted
    }
    if problem.code != NO_RING.name or not failed:
        return problem
    whom = "the mesh that it is to join" if own_targets else f"the node {founder}, which created the mesh"
    failures = abridged([f"{address}: {cause.sentence}" for address, cause in failed.items()], at_most=TARGETS_MAX)
    remedy = f"check that an agent runs there, and that firewalls admit TCP to {next(iter(failed))}"
    if not own_targets:
        remedy += (
            f"; if {founder} and {node} are in different private networks, tell the agents the public address of one "
            "of them: `kubectl annotate node NODE weavemesh.io/endpoint=ADDRESS --overwrite`"
        )
    remedy = next((cause.remedy for cause in failed.values() if cause.code not in NO_ANSWER), "") or remedy
    return replace(problem, sentence=f"this node cannot reach {whom}: {failures}", remedy=remedy)
