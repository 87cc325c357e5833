"""An asyncio event loop with virtual time: nothing waits, a seed decides the order of tasks, and a deadlock is an
error.

It runs real services on links in memory, without sockets. Work for a thread runs in the loop itself. It depends on two
private parts of asyncio's base loop, `_ready` and `_run_once`. tests/simulation/test_simloop.py fails if a new version
of Python changes them.
"""

from __future__ import annotations

import asyncio
import random
import selectors
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, TypeVar

T = TypeVar("T")

THREAD_S = 0.001
"""The virtual time that work for a thread takes."""


class Standstill(AssertionError):
    """Nothing is ready and no timer is set: all tasks wait for each other."""


class _NoSockets(selectors.BaseSelector):
    """Advances the virtual time instead of waiting."""

    def __init__(self) -> None:
        self.now = 0.0
        self._keys: dict[int, selectors.SelectorKey] = {}

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        key = selectors.SelectorKey(fileobj, fileobj if isinstance(fileobj, int) else fileobj.fileno(), events, data)
        self._keys[key.fd] = key
        return key

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        return self._keys.pop(fileobj if isinstance(fileobj, int) else fileobj.fileno())

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if timeout is None:
            raise Standstill("nothing is ready and no timer is set")
        self.now += max(timeout, 0.0)
        return []

    def get_map(self) -> Mapping[Any, selectors.SelectorKey]:
        return self._keys


class SimLoop(asyncio.SelectorEventLoop):
    """Virtual time. The seed decides the order of callbacks that are ready at the same time; None keeps asyncio's."""

    def __init__(self, seed: int | None) -> None:
        self._sim_selector = _NoSockets()
        self._sim_rng = None if seed is None else random.Random(seed)
        self.rounds = 0
        super().__init__(self._sim_selector)

    def time(self) -> float:
        return self._sim_selector.now

    def run_in_executor(self, _executor: object, work: Callable[..., T], *arguments: object) -> asyncio.Future[T]:
        """Virtual time would run away from a real thread, so the loop does the work itself, a little later."""
        outcome = self.create_future()

        def finish() -> None:
            if outcome.cancelled():
                return
            try:
                outcome.set_result(work(*arguments))
            except Exception as error:  # noqa: BLE001 - the caller gets it, as from a thread
                outcome.set_exception(error)

        self.call_later(THREAD_S, finish)
        return outcome

    def _run_once(self) -> None:
        if self._sim_rng is not None:
            ready = self._ready  # type: ignore[attr-defined]  # private: see above
            shuffled = list(ready)
            self._sim_rng.shuffle(shuffled)
            ready.clear()
            ready.extend(shuffled)
        self.rounds += 1
        super()._run_once()  # type: ignore[misc]  # private: see above


def run(seed: int | None, main: Coroutine[Any, Any, T]) -> T:
    """Like asyncio.run, on a SimLoop."""
    with asyncio.Runner(loop_factory=lambda: SimLoop(seed)) as runner:
        return runner.run(main)
