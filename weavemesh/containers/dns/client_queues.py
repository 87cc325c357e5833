"""Shares the DNS server among its clients, and the event loop between DNS and the rest of the agent.

Each client's queries wait in its own queue, and the queues take turns. At a limit, the largest user loses.
"""

import asyncio
import resource
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from itertools import chain
from typing import Any, Final, Generic, TypeVar

from weavemesh.base import supervision

QUEUED_MAX: Final = 16384
PENDING_MAX: Final = 4096
"""Maximum number of queries that wait for a resolver or for dockerd. 1,000 lookups are 2,000 queries."""
TURN_S: Final = 0.002
"""How long the server works before other tasks run."""
TASK_S: Final = 0.0005
"""Estimated CPU time of a step on the full path, which runs after the turn."""

_DRAIN_POLL_S: Final = 0.01

Item = TypeVar("Item")


def socket_share(wanted: int) -> int:
    """Lower a limit on sockets if the process may open few files. A query can have a socket for each resolver."""
    return min(wanted, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 8)


class ClientQueues(Generic[Item]):
    """Calls `handle` with each queued item and the time, and `dropped` with a client, a limit and a count."""

    def __init__(self, handle: Callable[[Item, float], None], dropped: Callable[[str, str, int], None]) -> None:
        self._handle, self._dropped = handle, dropped
        self._queues: dict[str, deque[Item | asyncio.Future[None]]] = {}
        """The queues that are not empty, in the order of their turns."""
        self._pending: dict[str, dict[asyncio.Future[Any], None]] = {}
        self.count = 0
        """The number of queued items."""
        self._pending_count = 0
        self._pending_max = socket_share(PENDING_MAX)
        self._next_turn: asyncio.Handle | None = None

    def put(self, source: str, item: Item | asyncio.Future[None]) -> None:
        if source not in self._queues:
            self._queues[source] = deque()
        self._queues[source].append(item)
        self.count += 1
        if self.count > QUEUED_MAX:
            largest_last = sorted(self._queues, key=lambda client: len(self._queues[client]))
            while self.count > QUEUED_MAX / 2:
                queue = self._queues.pop(client := largest_last.pop())
                self.count -= len(queue)
                self._dropped(client, "queued queries", len(queue))
                for waiter in filter(asyncio.isfuture, queue):
                    waiter.cancel()

    def largest(self) -> str | None:
        return max(self._queues, key=lambda client: len(self._queues[client]), default=None)

    async def turn(self, source: str) -> None:
        """Wait until it is this client's turn to use dnspython."""
        loop = asyncio.get_running_loop()
        self.put(source, waiter := loop.create_future())
        self._next_turn = self._next_turn or loop.call_soon(self._take_turn)
        await waiter

    def serve(self) -> None:
        """Take a turn now, unless one is scheduled."""
        if self._next_turn is None:
            self._take_turn()

    def _take_turn(self) -> None:
        queues, ends_at = self._queues, time.monotonic() + TURN_S
        with supervision.contained("a DNS query"):
            while queues and (now := time.monotonic()) < ends_at:
                queue = queues.pop(source := next(iter(queues)))
                item = queue.popleft()
                self.count -= 1
                if queue:
                    queues[source] = queue
                if not isinstance(item, asyncio.Future):
                    self._handle(item, now)
                elif not item.done():
                    item.set_result(None)
                    ends_at -= TASK_S
        self._next_turn = asyncio.get_running_loop().call_soon(self._take_turn) if queues else None

    def hold(self, source: str, query: asyncio.Future[Any]) -> None:
        """Count a query as pending until it is done. At the limit, cancel the oldest one of the largest user."""
        self._pending.setdefault(source, {})[query] = None
        self._pending_count += 1
        query.add_done_callback(lambda _: self._release(source, query))
        if self._pending_count > self._pending_max:
            largest = max(self._pending, key=lambda client: len(self._pending[client]))
            self._release(largest, oldest := next(iter(self._pending[largest])))
            self._dropped(largest, "pending queries", oldest.cancel())

    async def drain(self, timeout_s: float) -> None:
        """Wait until no query is queued or pending, but at most `timeout_s` seconds."""
        # A task that has just been created counts as pending only after its first step.
        await asyncio.sleep(0)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._queues or self._pending:  # noqa: ASYNC110
                    await asyncio.sleep(_DRAIN_POLL_S)

    def cancel_pending(self) -> None:
        for query in chain(*self._pending.values()):
            query.cancel()

    def _release(self, source: str, query: asyncio.Future[Any]) -> None:
        if query in (pending := self._pending.get(source, {})):
            del pending[query]
            self._pending_count -= 1
            if not pending:
                del self._pending[source]
