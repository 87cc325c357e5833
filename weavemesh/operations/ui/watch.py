"""Polls the agents while the page of `weavemesh ui` is open in a browser.

Each host reports its own connections and problems. One host, the lead, also reports the hosts and pods of the whole
mesh.

Every response expires soon after the next one is due, and an expired one is never handed out. So it does not matter why
polling has stopped: a hung agent or session, a hidden page, or a suspended laptop.
"""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple, TypeVar

from weavemesh.access.devices.requests import LIST_DEVICES, DevicesQuery
from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.mesh.connectivity.requests import WATCH_TUNNELS, WatchRequest
from weavemesh.mesh.directory.requests import NAMES
from weavemesh.operations.flows.requests import FLOWS, Flows
from weavemesh.operations.remote.hosts import CONCURRENCY_MAX, Hosts, TargetHost, as_user_error, named_error
from weavemesh.operations.status.requests import BRIEF, STATUS
from weavemesh.operations.ui.answers import Answers, HostAnswer, MeshAnswer

T = TypeVar("T")

PAUSE_S_MIN: Final = 2.0
PAUSE_S_MAX: Final = 120.0
"""Maximum polling interval. An agent computes rates from the counters of the previous poll, which it keeps only
slightly longer than this.
"""
PAUSE_FACTOR: Final = 300
"""Ratio of the polling interval to the time that an agent spent on the last poll. It limits the load that polling puts
on an agent to 0.33% of a core.
"""
MESH_PAUSE_FACTOR: Final = 2
"""Multiplier for the interval at which the live map polls one agent for the list of all hosts and pods.

Hosts and pods change less often than connections, so they can be polled less often. The longer interval keeps the
polled agent below 1% of a core, including the cost of its regular probes. `tests/bench/map_cost.py` measures that.
"""
RETRY_S: Final = 10.0
LOOKED_AT_S: Final = 5.0
"""How long the agents are still polled after the browser's last request. The browser sends one every two seconds while
the page is visible.
"""
HOST_LIST_INTERVAL_S: Final = 30.0
"""How often `weavemesh ui` checks whether a host has joined, left or failed. If one has, it fetches the list of hosts
to poll again.
"""
FIRST_S: Final = 25.0
"""Maximum time that a page request waits for an agent, if there is no recent list of hosts and pods."""
LATE_S: Final = 10.0
"""How long a response is still shown after the next poll was due."""
LOGIN_S: Final = 60.0
"""How much longer an error is shown, because the next attempt to log in may take that long to fail."""


class _Lifetime(NamedTuple):
    """How long a response counts as recent. It uses the wall clock, because the monotonic one stops during suspend."""

    since: float
    duration_s: float

    @property
    def age_s(self) -> float:
        return abs(time.time() - self.since)

    @property
    def is_over(self) -> bool:
        return self.age_s >= self.duration_s


_EXPIRED: Final = _Lifetime(0.0, 0.0)


class Watcher:
    """Polls each host in a separate thread, and caches the latest responses."""

    def __init__(self, hosts: Hosts, *, list_again: Callable[[], Hosts] | None = None) -> None:
        """Start one polling thread per host.

        Each thread polls its host once immediately, and after that only while a browser is showing `weavemesh ui`.
        """
        self._is_one, self._are_nodes = hosts.is_one, hosts.are_nodes
        self._changed = threading.Condition()
        self._viewed_at = 0.0
        self._is_closed = False
        self._poll_slots = threading.Semaphore(CONCURRENCY_MAX)
        self._hosts: dict[TargetHost, HostAnswer] = {}
        self._lifetimes: dict[TargetHost, _Lifetime] = {}
        self._lead: TargetHost | None = None
        self._mesh: MeshAnswer | None = None
        self._mesh_interval = _EXPIRED
        """Ends when the lead is to be asked for `_mesh` again."""
        self._mesh_lifetime = _EXPIRED
        """Renewed by each round of the lead that either refreshes `_mesh` or need not do so yet."""
        with self._changed:
            for host in hosts:
                self._add(host)
        if list_again is not None:
            threading.Thread(target=self._poll_host_list, args=(list_again,), name="list", daemon=True).start()

    def look(self) -> Answers:
        """Return the latest data from the polled agents, and keep polling them for a while because a browser is
        watching.

        Raises UserError if no agent responds.
        """
        with self._changed:
            self._viewed_at = time.monotonic()
            self._changed.notify_all()
        return self.answers()

    def answers(self) -> Answers:
        """Return the latest data from the polled agents. Raises UserError if no agent responds.

        A host whose response has expired is listed like one that has yet to respond. Unlike `look`, this does not count
        as a browser request, so it does not keep the polling active.
        """
        with self._changed:
            self._changed.wait_for(lambda: not self._mesh_lifetime.is_over or self._failure(), FIRST_S)
            if failure := self._failure():
                raise failure
            if self._mesh is None or self._mesh_lifetime.is_over:
                raise UserError(
                    "no host has answered yet" if self._mesh is None else "no host answers any more",
                    remedy="wait, or try `weavemesh status` with the same hosts",
                )
            hosts = {host: self._recent(host) for host in self._hosts}
            ages_s = [self._lifetimes[host].age_s for host, answer in hosts.items() if answer.flows is not None]
            age_s = max([self._mesh_interval.age_s, *ages_s])
            return Answers(self._mesh, (*hosts.values(),), is_one=self._is_one, are_nodes=self._are_nodes, age_s=age_s)

    def agent_of(self, peer: str | None) -> ApiClient | None:
        """Return the API client for a peer, or None if the peer is not polled or its last poll failed or is overdue."""
        with self._changed:
            working = (host for host in self._hosts if self._recent(host).flows is not None)
            return next((host.agent for host in working if peer and self._hosts[host].peer == peer), None)

    def peer_of(self, agent: ApiClient) -> str | None:
        """Return the peer to which an API client belongs, or None if that is unknown."""
        with self._changed:
            return next((answer.peer for host, answer in self._hosts.items() if host.agent is agent), None)

    def lead(self) -> ApiClient:
        """Return the API client of the agent that is queried for mesh-wide information."""
        with self._changed:
            return (self._lead or next(iter(self._hosts))).agent

    def close(self) -> None:
        """Stop the polling threads and close the sessions with the hosts."""
        with self._changed:
            self._is_closed, hosts = True, Hosts(list(self._hosts))
            self._changed.notify_all()
        hosts.close()

    def _recent(self, host: TargetHost) -> HostAnswer:
        """Return the host's last response, or an empty one if that has expired."""
        answer = self._hosts[host]
        return HostAnswer(name=answer.name, peer=answer.peer) if self._lifetimes[host].is_over else answer

    def _failure(self) -> UserError | None:
        """Return the first host's error if the last poll of every host has failed, otherwise None."""
        host, first = next(iter(self._hosts.items()))
        if first.error is None or any(answer.error is None for answer in self._hosts.values()):
            return None
        error = UserError.of(first.error, exit_status=first.exit_status)
        return named_error(host, error) if host.name else error

    def _add(self, host: TargetHost) -> None:
        self._hosts[host] = HostAnswer(name=host.name, peer=host.peer)
        self._lifetimes[host] = _EXPIRED
        threading.Thread(target=self._poll_host, args=(host,), name="host", daemon=True).start()

    def _pause(self, seconds: float) -> bool:
        """Sleep for `seconds`, then wait until a browser is showing `weavemesh ui`. Return False after `close`."""
        time.sleep(seconds)
        with self._changed:
            self._changed.wait_for(lambda: self._is_closed or time.monotonic() < self._viewed_at + LOOKED_AT_S)
            return not self._is_closed

    def _poll_host(self, host: TargetHost) -> None:
        is_first = True
        while host in self._hosts:
            try:
                with self._poll_slots:
                    answer, pause_s = _ask_with_interval(host.agent, _ask_host)
                # The agent needs two polls to compute the throughput of connections, so the second poll follows
                # quickly.
                if is_first:
                    pause_s, is_first = PAUSE_S_MIN, False
                is_new_lead = self._store(host, answer, pause_s)
                if self._lead is host:
                    self._poll_mesh(host, pause_s, is_new=is_new_lead)
                    host.agent.ask(WATCH_TUNNELS, WatchRequest(sparing=True))
            except Exception as exception:  # noqa: BLE001  # One failing host must not break the whole map.
                error, pause_s = as_user_error(exception), PAUSE_S_MIN if self._is_one else RETRY_S
                self._store(host, HostAnswer(error=error.problem, exit_status=error.exit_status), pause_s + LOGIN_S)
            if not self._pause(pause_s):
                return

    def _poll_mesh(self, lead: TargetHost, pause_s: float, *, is_new: bool) -> None:
        """Refresh the list of all hosts and pods if that is due. The lead's next round follows after `pause_s`."""
        polled = _ask_with_interval(lead.agent, _ask_mesh) if is_new or self._mesh_interval.is_over else None
        with self._changed:
            if self._lead is not lead:
                return
            if polled is not None:
                mesh, mesh_pause_s = polled
                self._mesh = mesh.with_pods_of_unreachable(self._mesh)
                self._mesh_interval = _Lifetime(time.time(), MESH_PAUSE_FACTOR * mesh_pause_s)
            self._mesh_lifetime = _Lifetime(time.time(), pause_s + LATE_S)
            self._changed.notify_all()

    def _store(self, host: TargetHost, answer: HostAnswer, pause_s: float) -> bool:
        """Store the result of polling a host, whose next result is due after `pause_s`.

        Return True if the host has just been chosen as the one to ask for the list of all hosts and pods.
        """
        with self._changed:
            if host not in self._hosts:
                return False
            self._hosts[host] = answer.of(host.name, self._hosts[host].peer)
            self._lifetimes[host] = _Lifetime(time.time(), pause_s + LATE_S)
            self._changed.notify_all()
            if answer.error is not None:
                self._lead = None if self._lead is host else self._lead
                return False
            lead = self._recent(self._lead) if self._lead and self._lead in self._hosts else None
            if lead is None or lead.flows is None or (lead.is_cut_off and not answer.is_cut_off):
                self._lead = host
                return True
            return False

    def _poll_host_list(self, list_again: Callable[[], Hosts]) -> None:
        while self._pause(HOST_LIST_INTERVAL_S):
            with self._changed:
                asked = {answer.peer for answer in self._hosts.values() if answer.error is None}
                peers = {peer.name for peer in self._mesh.report.peers} if self._mesh else set()
                if asked == peers and len(asked) == len(self._hosts):
                    continue
            with suppress(UserError):
                self._replace(list_again())

    def _replace(self, listed: Hosts) -> None:
        """Switch to a new host list, keeping the sessions that work.

        Failed hosts are reconnected, because their address or agent pod may have changed.
        """
        with self._changed:
            names = {host.name for host in listed}
            kept = {host.name for host, answer in self._hosts.items() if answer.error is None} & names
            unused = [host for host in self._hosts if host.name not in kept]
            before = {host.name: (self._hosts.pop(host), self._lifetimes.pop(host)) for host in unused}
            for host in listed:
                if host.name not in kept:
                    self._add(host)
                    if host.name in before:
                        self._hosts[host], self._lifetimes[host] = before[host.name]
        Hosts([*unused, *(host for host in listed if host.name in kept)]).close()


def _ask_with_interval(agent: ApiClient, ask: Callable[[ApiClient], T]) -> tuple[T, float]:
    """Poll an agent by calling `ask(agent)`, and return the result and the delay before the next poll.

    The delay is proportional to the time that the agent spent answering.
    """
    before_s = agent.busy_s
    answer = ask(agent)
    return answer, min(max(PAUSE_FACTOR * (agent.busy_s - before_s), PAUSE_S_MIN), PAUSE_S_MAX)


def _ask_host(agent: ApiClient) -> HostAnswer:
    """Fetch a host's status and connections.

    If the connections cannot be fetched, the result lists none, and carries the error message for display to the user.
    """
    report = agent.ask(STATUS, BRIEF)
    try:
        flows = agent.ask(FLOWS)
    except UserError as error:
        flows = Flows(flows=(), notes=(str(error),))
    return HostAnswer.from_report(report, flows)


def _ask_mesh(agent: ApiClient) -> MeshAnswer:
    devices = agent.ask(LIST_DEVICES, DevicesQuery(all_hosts=True, only_expired=True))
    mesh = MeshAnswer(agent.ask(STATUS), tuple(name for name in agent.ask(NAMES) if name.addresses))
    # While 0.7.0 is adjacent, an agent may ignore the query, and list all its devices.
    return mesh.with_expired(device for device in devices if device.is_expired)
