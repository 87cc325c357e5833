"""Represents the hosts that a command targets, and queries them concurrently."""

import random
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from queue import Empty, Queue
from typing import Final, TypeVar

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.open_files import allow_open_files
from weavemesh.base.problem import Problem
from weavemesh.base.terminal import length
from weavemesh.mesh.directory.requests import ask_names, names_called
from weavemesh.operations.remote.client import Login, RemoteClient
from weavemesh.operations.remote.messages import Output
from weavemesh.operations.remote.server import THIS_PROGRAM
from weavemesh.operations.status.explain import domain_of, own_cluster
from weavemesh.operations.status.report import PeerStatus
from weavemesh.operations.status.requests import BRIEF, LOCAL, LOCAL_STATUS, STATUS

T = TypeVar("T")

ALL: Final = "all"
"""The special host name that selects all hosts."""
CONCURRENCY_MAX: Final = 64
"""Maximum number of hosts that are queried concurrently. Each needs an ssh or kubectl process of up to 50 MiB."""
SLOW_S: Final = 3.0
"""Time without any response after which the pending hosts are reported as slow."""
_QUEUED_RESULTS_MAX: Final = 1000
"""Maximum number of queued results that have not been consumed yet. When the queue is full, the worker threads block.
"""
_FILES_MAX: Final = 10240
"""The limit on open files to request, since each host needs two descriptors. The value is the highest that macOS
allows, where the default is only 256.
"""


@dataclass(eq=False)
class TargetHost:
    """A local or remote host that a command targets."""

    name: str
    """The host's display name. The host may have chosen it, so pass it through `printable` before printing."""
    agent: ApiClient
    peer: str | None = None
    """The host's peer name, or None while it is unknown."""

    def run(self, words: Sequence[str], on_output: Callable[[Output], object], *, stdin: str = "") -> int:
        """Run weavemesh with these arguments on the host, pass its output to `on_output`, and return its exit status.

        Raises UserError if the host cannot be reached or the session fails.
        """
        if isinstance(self.agent, RemoteClient):
            return self.agent.run(words, on_output, stdin=stdin)
        local = RemoteClient([Login(lambda words: [*THIS_PROGRAM, *words], remedy="run it without --on")])
        try:
            return local.run(words, on_output, stdin=stdin)
        finally:
            local.disconnect()

    def disconnect(self) -> None:
        """Close the session to the host, if there is one. The next request logs in again."""
        if isinstance(self.agent, RemoteClient):
            self.agent.disconnect()


class Hosts:
    """The hosts that a command targets, with those most likely to answer listed first."""

    def __init__(self, hosts: Sequence[TargetHost], *, is_all: bool = False, are_nodes: bool = False) -> None:
        self.listed = list(hosts)
        self.is_all = is_all
        """True if the user asked for all hosts, even if there is only one."""
        self.are_nodes = are_nodes
        """True if the agents run in Kubernetes pods, in which case hosts are named after their nodes."""
        allow_open_files(_FILES_MAX)

    def __len__(self) -> int:
        return len(self.listed)

    def __iter__(self) -> Iterator[TargetHost]:
        return iter(self.listed)

    @property
    def is_one(self) -> bool:
        """Whether the command targets a single host. False with `--on all`, even if the mesh has only one host."""
        return len(self) == 1 and not self.is_all

    @cached_property
    def name_columns(self) -> int:
        """The display width of the longest host name, in terminal columns."""
        return max(length(printable(host.name)) for host in self)

    def only(self, host: TargetHost) -> "Hosts":
        return Hosts([host], are_nodes=self.are_nodes)

    def hang_up(self) -> None:
        """Close all sessions, including those on which threads are waiting."""
        for host in self:
            if isinstance(host.agent, RemoteClient):
                host.agent.close()

    def close(self) -> None:
        """Close all sessions and wait for their processes to exit."""
        self.hang_up()
        for host in self:
            host.disconnect()

    def answers(
        self,
        ask: Callable[[TargetHost], T],
        *,
        at_once: int = CONCURRENCY_MAX,
        on_slow: Callable[[Sequence[TargetHost]], None] = lambda _: None,
    ) -> Iterator[tuple[TargetHost, T | UserError]]:
        """Call `ask` for each host concurrently, and yield each host with its result or error as it arrives."""
        return self.streams(lambda host: [ask(host)], at_once=at_once, on_slow=on_slow)

    def streams(
        self,
        follow: Callable[[TargetHost], Iterable[T]],
        *,
        at_once: int | None = None,
        on_slow: Callable[[Sequence[TargetHost]], None] = lambda _: None,
    ) -> Iterator[tuple[TargetHost, T | UserError]]:
        """Run `follow` for each host in worker threads, and yield each host with its items or error as they arrive.

        `at_once` limits the number of threads, and None means one thread per host. `on_slow` is called with the pending
        hosts once for each period of SLOW_S or more without a result.
        """
        results: Queue[tuple[TargetHost, T | UserError] | None] = Queue(_QUEUED_RESULTS_MAX)
        waiting, asked = deque(self), set[TargetHost]()

        def ask(host: TargetHost) -> None:
            asked.add(host)
            try:
                for result in follow(host):
                    results.put((host, result))
            except Exception as error:  # noqa: BLE001 - one host must not end the command for all
                results.put((host, as_user_error(error)))
            asked.remove(host)
            if len(self) > CONCURRENCY_MAX:
                host.disconnect()

        def work() -> None:
            with suppress(IndexError):
                while True:
                    ask(waiting.popleft())
            results.put(None)

        workers = min(at_once or len(self), len(self))
        for _ in range(workers):
            threading.Thread(target=work, name="host", daemon=True).start()
        while workers:
            try:
                result = results.get(timeout=SLOW_S)
            except Empty:
                if slow := [host for host in self if host in asked]:
                    on_slow(slow)
                result = results.get()
            if result is None:
                workers -= 1
            else:
                yield result

    def first(self) -> TargetHost:
        """Return the first host whose agent answers, and move it to the front of `listed` so that it is tried first
        next time.

        Raises the first UserError if no agent answers.
        """
        errors, rest = [], self.listed[1:]
        if self.are_nodes:
            # Nodes are sorted by name, so all those of a cloud that is cut off may come in a row.
            random.SystemRandom().shuffle(rest)
        for host in (*self.listed[:1], *rest):
            try:
                with naming(host):
                    host.peer = host.agent.ask(LOCAL_STATUS, LOCAL).agent.name
            except UserError as error:
                errors.append(error)
            else:
                self.listed = [host, *(other for other in self if other is not host)]
                return host
        raise errors[0]

    def running(self, text: str) -> TargetHost:
        """Return the host that runs the pod or container with this name or address. `text` may also name a host.

        If no host matches, return any host whose agent answers, so that the agent can explain what is wrong with the
        name. Raises UserError if no agent answers.
        """
        if len(self) == 1:
            return self.listed[0]
        asked = self.first()
        with naming(asked):
            report = asked.agent.ask(STATUS, BRIEF)
            peers = {name.peer for name in names_called(ask_names(asked.agent, text), text, domain=domain_of(report))}
        return next((self._host_of(peer) for peer in own_cluster(report) if {peer.name} == peers), None) or asked

    def _host_of(self, peer: PeerStatus) -> TargetHost | None:
        names = (peer.nickname, (peer.node or "").rpartition("/")[2])
        for host in self:
            if host.peer == peer.name or (host.peer is None and host.name in names):
                return host
        unknown = Hosts([host for host in self if host.peer is None])
        answers = unknown.answers(lambda host: host.agent.ask(LOCAL_STATUS, LOCAL).agent.name)
        return next((host for host, name in answers if name == peer.name), None)


def as_user_error(error: Exception) -> UserError:
    """Convert an exception that occurred while handling a host's response to a UserError.

    A response can be well-typed and still be nonsensical, such as a pod without an address.
    """
    if isinstance(error, UserError):
        return error
    return UserError(f"its answer cannot be used: {error!r}", remedy="run the command on the host itself")


@contextmanager
def naming(host: TargetHost) -> Iterator[None]:
    """Prefix any UserError that is raised within the block with the host's name."""
    try:
        yield
    except UserError as error:
        raise named_error(host, error) from error


def named_error(host: TargetHost, error: UserError) -> UserError:
    """Return a copy of the error that is prefixed with the host's name and is safe to print."""
    sentence, remedy = printable(f"{host.name}: {error.sentence}"), printable(error.remedy)
    problem = Problem(code=printable(error.problem.code), sentence=sentence, remedy=remedy)
    return UserError.of(problem, exit_status=error.exit_status)
