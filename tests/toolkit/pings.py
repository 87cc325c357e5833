"""Sends many pings during a test, and counts the lost ones."""

import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Protocol, Self

from tests.toolkit.lab import end, wait_until

_ANSWER = re.compile(r"^\[(\d+\.\d+)\].* icmp_seq=(\d+) .*time=", re.MULTILINE)


class Place(Protocol):
    """A machine or a pod."""

    def start(self, *command: str, stdout: int) -> subprocess.Popen[str]: ...


class Client(Place, Protocol):
    @property
    def name(self) -> str: ...

    def answers(self, address: str, *, seconds: float) -> bool: ...


@contextmanager
def every_ping_answered(place: Place, *addresses: str) -> Iterator[None]:
    """Ping these addresses before, during and after the block; no ping is lost."""
    with ExitStack() as stack:
        flows = [stack.enter_context(Pings(place, address)) for address in addresses]
        for flow in flows:
            flow.wait_for_more()
        yield
        for flow in flows:
            flow.wait_for_more()
    lost = {address: flow.losses() for address, flow in zip(addresses, flows, strict=True)}
    assert not any(lost.values()), f"lost pings, by time and count: {lost}"


@contextmanager
def denied(*flows: tuple[Client, Sequence[str]], allow: Callable[[], object]) -> Iterator[None]:
    """Each client pings its addresses during the block, and gets no answer until `allow` is called after it."""
    with ExitStack() as stack:
        pings = {}
        for client, address in ((client, address) for client, addresses in flows for address in addresses):
            flow = f"{client.name} to {address}"
            wait_until(lambda: not client.answers(address, seconds=1), what=f"the denial of {flow}")  # noqa: B023
            pings[flow] = stack.enter_context(Pings(client, address, interval_s=0.02))
        yield
        allowed_at = time.time()
        allow()
        for ping in pings.values():
            ping.wait_for_more()
    passed = [(flow, when) for flow, ping in pings.items() for when, _ in ping.answers() if when < allowed_at]
    assert not passed, f"denied pings that were answered, with their times: {passed}"


class Pings:
    """Sends 100 pings a second during the block, and keeps the number and the time of each answer."""

    def __init__(self, machine: Place, address: str, *, interval_s: float = 0.01) -> None:
        self._machine = machine
        self._command = ("ping", "-n", "-D", "-i", f"{interval_s:g}", address)
        self._answers: list[tuple[float, int]] = []
        self._mark = 0.0

    def __enter__(self) -> Self:
        self._output = NamedTemporaryFile("w")
        self._process = self._machine.start(*self._command, stdout=self._output.fileno())
        return self

    def __exit__(self, *_: object) -> None:
        end(self._process, stop=signal.SIGINT)
        with self._output:
            self._answers = self._read()

    def wait_for_more(self, count: int = 20, *, seconds: float = 60) -> None:
        """Wait for so many further answers."""
        before = len(self._read())
        what = f"{count} answers to {' '.join(self._command)}"
        wait_until(lambda: len(self._read()) >= before + count, what=what, seconds=seconds)

    def mark(self) -> None:
        """Count losses from now on."""
        self._mark = time.time()

    def answers(self) -> list[tuple[float, int]]:
        """Time and number of each answer, by time."""
        return self._answers

    def lost_since_mark(self) -> int:
        """Pings without an answer, between the first and the last answer since the mark."""
        numbers = {number for when, number in self._answers if when >= self._mark}
        return 0 if not numbers else max(numbers) - min(numbers) + 1 - len(numbers)

    def losses(self) -> list[tuple[float, int]]:
        """For each run of lost pings: the time of the answer before it, and its length."""
        in_order = pairwise(sorted(self._answers, key=lambda answer: answer[1]))
        return [(when, later - number - 1) for (when, number), (_, later) in in_order if later > number + 1]

    def longest_gap_s(self) -> float:
        """The longest time between two answers."""
        return max((later - earlier for (earlier, _), (later, _) in pairwise(self._answers)), default=0.0)

    def _read(self) -> list[tuple[float, int]]:
        found = _ANSWER.findall(Path(self._output.name).read_text())
        return [(float(when), int(number)) for when, number in found]
