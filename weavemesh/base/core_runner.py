"""Drives a sans-I/O core on the event loop: feeds it inputs and the time, performs its outputs, and runs its timer.

A core has no access to a clock or an event loop. Examples are `gossip.Mesh` and
`weavemesh.mesh.connectivity.probing.tunnel_prober.Prober`.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import Generic, Protocol, TypeVar

from weavemesh.base import supervision

TICK_RETRY_S = 1.0
"""Delay before `tick` is retried after an exception. Without it, the expired deadline would cause a busy loop."""

InputT = TypeVar("InputT")
OutputT = TypeVar("OutputT")
InputT_contra = TypeVar("InputT_contra", contravariant=True)
OutputT_co = TypeVar("OutputT_co", covariant=True)


class Core(Protocol[InputT_contra, OutputT_co]):
    """The interface that all sans-I/O cores implement. Each core adds its own query methods."""

    def receive(self, event: InputT_contra, now: float) -> None: ...
    def tick(self, now: float) -> None: ...
    def deadline(self) -> float | None: ...
    def outputs(self) -> Sequence[OutputT_co]: ...


class CoreRunner(Generic[InputT, OutputT]):
    """Drives one sans-I/O core, passing it the event loop's monotonic time in seconds as `now`.

    `perform` carries out one output and must not block. If it calls `feed`, the new input is queued until the remaining
    outputs have been performed. An exception aborts only the input, output or tick that raised it.
    """

    def __init__(self, core: Core[InputT, OutputT], perform: Callable[[OutputT], None]) -> None:
        self._core = core
        self._perform = perform
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._part = type(core).__name__
        self._no_tick_before = -inf
        self._fed: deque[InputT] = deque()
        self._is_performing = False

    def feed(self, event: InputT) -> None:
        """Pass one input to the sans-I/O state machine, and carry out the actions that it requests.

        Exceptions from the state machine's `receive` method propagate.
        """
        if self._is_performing:
            self._fed.append(event)
            return
        self._perform_outputs()
        try:
            self._core.receive(event, self._loop.time())
        finally:
            self._process()

    async def run(self) -> None:
        """Call the state machine's `tick` method at each of its deadlines, until cancelled.

        `run` may be called again after a cancellation.
        """
        self._process()
        try:
            await self._loop.create_future()
        finally:
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None

    def _process(self) -> None:
        self._perform_outputs()
        self._set_timer()

    def _perform_outputs(self) -> None:
        """Carry out all actions that the state machine has requested, and feed it any inputs that those actions
        produce.
        """
        self._is_performing = True
        try:
            while True:
                for output in self._core.outputs():
                    with supervision.contained(self._part):
                        self._perform(output)
                if not self._fed:
                    break
                with supervision.contained(self._part):
                    self._core.receive(self._fed.popleft(), self._loop.time())
        finally:
            self._is_performing = False

    def _set_timer(self) -> None:
        deadline = self._core.deadline()
        if self._timer is not None:
            if self._timer.when() == deadline:
                # Usually the deadline is unchanged, and the timer can be kept.
                return
            self._timer.cancel()
            self._timer = None
        if deadline is not None:
            self._timer = self._loop.call_at(max(deadline, self._no_tick_before), self._tick)

    def _tick(self) -> None:
        self._timer = None
        self._no_tick_before = self._loop.time() + TICK_RETRY_S
        with supervision.contained(self._part):
            self._core.tick(self._loop.time())
            self._no_tick_before = -inf
        self._process()
