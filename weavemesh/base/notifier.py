"""The one way to follow changes of another part: with a function that is called, or with a task that waits."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Generic, TypeVarTuple

from weavemesh.base import supervision

Arguments = TypeVarTuple("Arguments")


class Notifier(Generic[*Arguments]):
    """Its owner calls `notify` when a change is complete. So no watcher depends on another one, or on their order."""

    def __init__(self, part: str) -> None:
        """`part` names the change in the log if a watcher fails, for example "news of a peer"."""
        self._part = part
        self._watchers: list[Callable[[*Arguments], object]] = []
        self._next = asyncio.Event()

    def watch(self, act: Callable[[*Arguments], object]) -> None:
        """Call `act` at each change from now on."""
        self._watchers.append(act)

    def notify(self, *arguments: *Arguments) -> None:
        """Call all watchers, even if one fails, and wake the tasks that wait."""
        for act in self._watchers:
            with supervision.contained(self._part):
                act(*arguments)
        self._next.set()
        self._next.clear()

    async def wait_until(self, condition: Callable[[], object], *, timeout_s: float | None = None) -> bool:
        """Test the condition now and after each change, until it holds. False if the time is over before."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not condition():
                    await self._next.wait()
        return bool(condition())
