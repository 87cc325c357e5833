"""A discrete-event simulator for the pure cores: virtual time, hosts that crash and restart, a network with faults.

Time passes only through events, and all randomness comes from the seed: one seed gives one trace. Each protocol has a
simulator of its own, which builds the cores, performs their outputs and checks the rules that must hold.
"""

import heapq
import os
import random
import subprocess
import sys
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Generic, Protocol, TypeVar
from zlib import crc32

import pytest

EVENTS_SHOWN = 60
TICKS_AT_ONE_TIME_MAX = 100
"""A core whose deadline never moves on would be called without end."""
LATE_S = 10.0
"""A network that loses messages also delays some by up to this time."""
QUEUE_MAX = 256
"""Number of datagrams that fit into a socket's buffer."""
READ_BATCH_MAX = 64


class Core(Protocol):
    """The core that runs on a host."""

    def receive(self, event: Any, now: float, /) -> None: ...
    def tick(self, now: float) -> None: ...
    def deadline(self) -> float | None: ...
    def outputs(self) -> Iterable[Any]: ...


class CoreSet(ABC):
    """Several cores that run together on one host. A subclass decides which one receives an event."""

    @abstractmethod
    def cores(self) -> tuple[Core, ...]: ...

    def tick(self, now: float) -> None:
        for core in self.cores():
            core.tick(now)

    def deadline(self) -> float | None:
        deadlines = [when for core in self.cores() if (when := core.deadline()) is not None]
        return min(deadlines) if deadlines else None

    def outputs(self) -> Iterator[Any]:
        for core in self.cores():
            yield from core.outputs()


CoreT = TypeVar("CoreT", bound=Core)


@dataclass(eq=False, kw_only=True)
class Host(Generic[CoreT]):
    """One machine: its core, and what survives a restart."""

    index: int
    name: str
    running: CoreT | None = None
    disk: bytes | None = None
    """The persisted state."""
    life: int = 0
    """Grows with each start and each crash."""
    frozen_until: float = 0.0
    """The process gets no processor time before this time, and events wait."""
    cpu_share: float | None = None
    """The fraction of a core that the process gets. With None, its work takes no time."""
    queues: dict[str, deque[tuple[float, Callable[[], object]]]] = field(default_factory=dict)
    """The unread input of each socket, with its cost in CPU seconds."""
    dropped: int = 0
    """Number of datagrams that met a full queue."""
    wakes_at: float | None = None
    ticked_at: float = -1.0
    ticks_at_one_time: int = 0

    @property
    def core(self) -> CoreT:
        assert self.running is not None, f"{self.name} is down"
        return self.running

    @property
    def is_up(self) -> bool:
        return self.running is not None


HostT = TypeVar("HostT", bound=Host[Any])


class Clock:
    """Virtual time and the future events."""

    def __init__(self) -> None:
        self.now = 0.0
        self.steps = 0
        self._events: list[tuple[float, int, Callable[[], object]]] = []
        self._event_count = 0

    def at(self, when: float, action: Callable[[], object]) -> None:
        self._event_count += 1
        heapq.heappush(self._events, (max(when, self.now), self._event_count, action))

    def run(self, until: float) -> None:
        while self._events and self._events[0][0] <= until:
            self.now, _, action = heapq.heappop(self._events)
            self.steps += 1
            action()
        self.now = until


class Simulator(ABC, Generic[HostT]):
    """Hosts, the network between them, and time. Several simulators can share a clock."""

    def __init__(
        self,
        *,
        seed: int,
        hosts: Sequence[HostT],
        delay_s: tuple[float, float] = (0.001, 0.01),
        loss: float = 0.0,
        clock: Clock | None = None,
    ) -> None:
        self.seed = seed
        self.rng = random.Random(seed)
        self.hosts = [*hosts]
        self.delay_s = delay_s
        self.loss = loss
        self.clock = Clock() if clock is None else clock
        self.cuts: set[tuple[int, int]] = set()
        """No message passes from the first host to the second."""
        self.trace = 0
        """A checksum of all events."""
        self._recent: deque[tuple[float, str, object]] = deque(maxlen=EVENTS_SHOWN)

    # -- to be defined for each protocol
    # -----------------------------------------------------------------------------------

    @abstractmethod
    def build(self, host: HostT) -> Core:
        """Return the core of a host that starts, with its persisted state."""

    @abstractmethod
    def perform(self, host: HostT, output: Any) -> None:
        """Perform an output of a core."""

    def join(self, host: HostT) -> None:
        """Called after the start of a host, for instance to begin periodic actions."""

    def check(self, host: HostT) -> None:
        """Assert the rules for a host. Called after each of its steps, before its outputs are performed."""

    # -- time ----------------------------------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        return self.clock.now

    @property
    def steps(self) -> int:
        return self.clock.steps

    def at(self, when: float, action: Callable[[], object], *, host: HostT | None = None) -> None:
        """Call `action` at this time. With a host, wait while it is frozen, and skip the call if it has
        crashed since.
        """
        if host is None:
            self.clock.at(when, action)
        else:
            self.clock.at(when, partial(self._act, host, host.life, action))

    def _act(self, host: HostT, life: int, action: Callable[[], object]) -> None:
        if not host.is_up or host.life != life:
            return
        if host.frozen_until > self.clock.now:
            self.at(host.frozen_until, action, host=host)
        else:
            action()

    def repeat(self, host: HostT, interval_s: float, action: Callable[[HostT], None]) -> None:
        """Call `action` at random intervals around `interval_s`, until the host crashes."""

        def act() -> None:
            action(host)
            self.repeat(host, interval_s, action)

        self.at(self.now + interval_s * self.rng.uniform(0.5, 1.5), act, host=host)

    def run(self, seconds: float) -> None:
        """Let time pass."""
        with self.reporting():
            self.clock.run(self.now + seconds)

    def run_until(self, holds: Callable[[], bool], *, at_most_s: float, step_s: float = 0.5) -> float:
        """Let time pass until `holds()`; return how long that took."""
        begin = self.now
        while not holds():
            with self.reporting():
                assert self.now - begin < at_most_s, f"not within {at_most_s} s: {holds}"
            self.run(step_s)
        return self.now - begin

    # -- hosts ---------------------------------------------------------------------------------------------------------

    def start(self, host: HostT) -> None:
        """Start a host, unless it runs."""
        if host.is_up:
            return
        host.life += 1
        host.wakes_at = None
        host.running = self.build(host)
        self.note(host, "start")
        self.advance(host)
        if host.running is not None:
            self.join(host)

    def crash(self, host: HostT) -> None:
        """Stop a host at once. Only its persisted state is left."""
        host.running = None
        host.life += 1
        host.queues.clear()
        self.note(host, "crash")

    def freeze(self, host: HostT, seconds: float) -> None:
        """Give a host no processor time for a while."""
        host.frozen_until = max(host.frozen_until, self.now + seconds)

    def charge(self, host: HostT, cost_s: float) -> None:
        """Use CPU time of a host. Its timers and queues wait meanwhile."""
        if host.cpu_share is not None:
            host.frozen_until = max(host.frozen_until, self.now) + cost_s / host.cpu_share

    def submit(
        self, host: HostT, cost_s: float, action: Callable[[], object], *, droppable: bool, socket: str = ""
    ) -> None:
        """Let a host handle input when it has CPU time. Droppable input is lost if the socket's queue is full."""
        if not host.is_up:
            return
        if not host.queues:
            if host.frozen_until <= self.now:
                self.charge(host, cost_s)
                action()
                return
            self.at(self.now, partial(self._read_queues, host), host=host)
        queue = host.queues.setdefault(socket, deque())
        if droppable and len(queue) >= QUEUE_MAX:
            host.dropped += 1
        else:
            queue.append((cost_s, action))

    def _read_queues(self, host: HostT) -> None:
        """Run one turn of the event loop, which reads a batch from each socket."""
        batch = [queue.popleft() for queue in host.queues.values() for _ in range(min(len(queue), READ_BATCH_MAX))]
        host.queues = {socket: queue for socket, queue in host.queues.items() if queue}
        if host.queues:
            self.at(self.now, partial(self._read_queues, host), host=host)
        for cost_s, action in batch:
            if host.is_up:
                self.charge(host, cost_s)
                action()

    def feed(self, host: HostT, event: object) -> None:
        """Pass an event to the core of a host, if it runs."""
        if host.is_up:
            self.note(host, event)
            host.core.receive(event, self.now)
            self.advance(host)

    def advance(self, host: HostT) -> None:
        """Check a host, perform the outputs of its core, and set its timer."""
        self.check(host)
        life = host.life
        for output in host.core.outputs():
            self.perform(host, output)
            if host.life != life:
                return
        deadline = host.core.deadline()
        if deadline is not None and (host.wakes_at is None or deadline < host.wakes_at):
            host.wakes_at = deadline
            self.at(deadline, partial(self._wake, host, deadline), host=host)

    def _wake(self, host: HostT, when: float) -> None:
        if host.wakes_at != when:
            return
        host.wakes_at = None
        host.ticks_at_one_time = host.ticks_at_one_time + 1 if host.ticked_at == self.now else 0
        host.ticked_at = self.now
        assert host.ticks_at_one_time < TICKS_AT_ONE_TIME_MAX, f"the deadline of {host.name} does not move on"
        deadline = host.core.deadline()
        if deadline is not None and deadline <= self.now:
            self.note(host, "tick")
            host.core.tick(self.now)
        self.advance(host)

    # -- network
    # -----------------------------------------------------------------------------------------------------------

    def cut(self, sender: HostT, receiver: HostT) -> None:
        """Stop all messages from one host to another. The other direction still works."""
        self.cuts.add((sender.index, receiver.index))

    def part(self, some: Iterable[HostT], others: Iterable[HostT]) -> None:
        """Stop all messages between two groups of hosts, in both directions."""
        others = [*others]
        for one in some:
            for other in others:
                self.cut(one, other)
                self.cut(other, one)

    def mend(self, one: HostT, other: HostT) -> None:
        """Undo all cuts between two hosts."""
        self.cuts -= {(one.index, other.index), (other.index, one.index)}

    def heal(self) -> None:
        """Undo all cuts."""
        self.cuts.clear()

    def is_parted(self, one: HostT, other: HostT) -> bool:
        """Whether messages between two hosts are stopped in at least one direction."""
        return bool(self.cuts) and not self.cuts.isdisjoint(((one.index, other.index), (other.index, one.index)))

    def post(self, sender: HostT, receiver: HostT, event: object) -> None:
        """Send a message. It may overtake others. In a network with losses, some messages arrive twice or very late."""
        for _ in range(2 if self.rng.random() < self.loss / 2 else 1):
            if self.rng.random() < self.loss or (sender.index, receiver.index) in self.cuts:
                continue
            delay_s = self.rng.uniform(*self.delay_s)
            if self.rng.random() < self.loss / 4:
                delay_s += self.rng.uniform(0, LATE_S)
            self.at(self.now + delay_s, partial(self.feed, receiver, event))

    # -- trace
    # -------------------------------------------------------------------------------------------------------------

    def note(self, host: HostT, event: object) -> None:
        """Add an event to the trace."""
        kind = event if isinstance(event, str) else event.__class__.__name__
        now = self.clock.now
        self.trace = crc32(f"{now} {host.index} {kind}".encode(), self.trace)
        self._recent.append((now, host.name, event))

    @contextmanager
    def reporting(self) -> Iterator[None]:
        """Add the seed and the last events to an error in the block."""
        try:
            yield
        except Exception as error:
            if not hasattr(error, "__notes__"):
                events = "".join(f"\n  {when:.6f} {name} {event!s:.300}" for when, name, event in self._recent)
                error.add_note(f"WEAVEMESH_SEED={self.seed}, at {self.now:.3f} s, step {self.steps}{events}")
            raise


def first_seed() -> int:
    """The first seed of each random test. `make test-all` draws a new one."""
    return int(os.environ.get("WEAVEMESH_FIRST_SEED") or 0)


def seed_count(usual: int) -> int:
    """The number of seeds to try. WEAVEMESH_SEEDS=N scales it to N %."""
    return max(1, usual * int(os.environ.get("WEAVEMESH_SEEDS", "100")) // 100)


def each_seed(usual: int, *, at_least: int = 1, quick: int | None = None) -> pytest.MarkDecorator:
    """Run a test once for each of so many seeds. With WEAVEMESH_SEED=S, run only this one.

    With `quick`, all seeds after so many are marked `slow`.
    """
    if os.environ.get("WEAVEMESH_SEED"):
        return pytest.mark.parametrize("seed", [int(os.environ["WEAVEMESH_SEED"])])
    seeds = range(first_seed(), first_seed() + max(at_least, seed_count(usual)))
    quick_seeds = seeds[:quick]
    slow_seeds = [pytest.param(seed, marks=pytest.mark.slow) for seed in seeds if seed not in quick_seeds]
    return pytest.mark.parametrize("seed", [*quick_seeds, *slow_seeds])


def trace_in_another_process(run: Callable[[int], Simulator[Any]], seed: int) -> int:
    """Return the trace of the same run in a new process, in which Python orders sets differently."""
    code = f"from {run.__module__} import {run.__name__}; print({run.__name__}({seed}).trace)"
    result = subprocess.run(
        [sys.executable, "-c", code],
        cwd=Path(__file__).parents[2],
        env={"PYTHONHASHSEED": "1"},
        stdout=subprocess.PIPE,
        check=True,
    )
    return int(result.stdout)
