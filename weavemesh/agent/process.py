"""Reports the agent process's readiness and statistics, and handles stop and reset requests."""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Mapping

import msgspec
from msgspec.structs import replace

from weavemesh import __version__
from weavemesh.agent import fresh_start
from weavemesh.api.http_server import Answer
from weavemesh.api.requests import READY, RESET, STOP, Readiness
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed, Nothing, Poll
from weavemesh.base.service import Answers, Service
from weavemesh.linux.sysctl import Settings
from weavemesh.mesh.host import Host
from weavemesh.operations.status.codes import NOT_READY
from weavemesh.operations.status.report import AgentStatus

WAITING_INTERVAL_S = 0.2
"""How long the agent delays its response to a client's readiness poll if it has completed startup but is temporarily
not ready. The delay keeps the client from polling in a busy loop.
"""
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


class AgentProcess(Service):
    """The service that represents the agent process. Its `stopped` event is set when the agent should shut down."""

    def __init__(
        self,
        host: Host,
        *,
        waits_for: Callable[[], Awaitable[str | None]],
        failures: Callable[[], tuple[Problem, ...]] = tuple,
    ) -> None:
        """Create the service. The callback `waits_for` returns a description of what the host is waiting for after
        startup, or None if it is not waiting. `failures` returns the steps of startup that are still being retried.
        """
        self._failures = failures
        self._host, self._readiness, self._waits_for = host, host.readiness, waits_for
        self.stopped = asyncio.Event()

    def answers(self) -> Answers:
        return {READY: self.progress, STOP: self._stop, RESET: self._reset}

    async def status(self) -> Mapping[str, object]:
        config, own, waits_for = self._host.config, self._host.mesh.own, await self._waits_for()
        conntrack_count, conntrack_max = Settings().conntrack() or (None, None)
        is_ready = self._readiness.ready and waits_for is None
        waiting_for = waits_for if self._readiness.ready else self._readiness.last
        agent = AgentStatus(
            version=__version__,
            name=self._host.identity.name,
            nickname=self._host.identity.nickname,
            pid=os.getpid(),
            started_at=own.started_at,
            uptime_s=time.time() - own.started_at,
            memory_bytes=_resident_bytes(),
            ready=is_ready,
            waiting_for=waiting_for,
            problem=None if is_ready else self._not_ready(waiting_for or "it is starting"),
            interface=config.interface,
            port=config.port,
            mtu=own.mtu,
            state_dir=str(config.state_dir),
            run_dir=str(config.run_dir),
            options=tuple(config.options.arguments()),
            kept_options=tuple(config.kept_arguments()),
            conntrack_count=conntrack_count,
            conntrack_max=conntrack_max,
            internal_errors=supervision.errors.count,
        )
        return {"agent": agent}

    def _not_ready(self, step: str) -> Problem:
        problem = self._readiness.obstacle or NOT_READY(step, remedy="wait a few seconds, then see the agent's log")
        return replace(problem, sentence=f"this host is not ready: {problem.sentence}")

    async def progress(self, poll: Poll) -> Readiness:
        """Return the startup progress.

        Even after startup has completed, the host can be reported as not ready, for example while its tunnel device is
        being recreated.
        """
        readiness = await self._readiness.wait(known=poll.known, wait_s=poll.wait_s)
        waits_for = await self._waits_for()
        if waits_for is None and readiness.ready:
            return replace(readiness, steps=(self._readiness.last or "",), failures=self._failures())
        if waits_for is None:
            return replace(readiness, is_unobstructed=self._readiness.obstacle is None and not self._failures())
        # The client polls again immediately, so delay the response to avoid a busy loop.
        await asyncio.sleep(min(poll.wait_s, WAITING_INTERVAL_S))
        return replace(readiness, ready=False, steps=(waits_for,))

    async def _stop(self, _: Nothing) -> Answer:
        changed = Changed(sentences=("the agent stops; the tunnels stay",))
        return Answer(msgspec.json.encode(changed), afterwards=self.stopped.set)

    async def _reset(self, _: Nothing) -> Answer:
        if self._host.config.node is None:
            raise UserError("this host is not a Kubernetes node", remedy="run `weavemesh reset` on the host itself")
        await asyncio.to_thread(fresh_start.request, self._host.config.state_dir)
        sentence = "the agent starts again as a new host; this node's pods lose their network, so delete them"
        return Answer(msgspec.json.encode(Changed(sentences=(sentence,))), afterwards=self.stopped.set)


def _resident_bytes() -> int:
    """Return the resident set size of this process. /proc/self/statm gives it in pages (proc(5))."""
    with open("/proc/self/statm", encoding="ascii") as statm:
        return int(statm.read().split()[1]) * _PAGE_BYTES
