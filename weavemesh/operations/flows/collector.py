"""Collects the connections of this host's pods, and the packets that network policies deny, for `weavemesh flows`.

The agent subscribes to conntrack events only while a client is watching. There may be ten thousand events per second,
so the agent limits the CPU time that it spends reading them, and reports how many it has missed.
"""

import asyncio
import time
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import closing
from ipaddress import ip_address
from operator import attrgetter
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from gossip import FairShare, Lineage
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.ip_packet import PROTOCOLS, WITH_PORTS
from weavemesh.base.notifier import Notifier
from weavemesh.base.pacing import paced
from weavemesh.base.request import Poll
from weavemesh.base.types import Endpoint, IPAddress, IPNetwork
from weavemesh.linux.netlink.conntrack import Connection, ConnectionEvents, Counters, connections
from weavemesh.linux.sysctl import ACCOUNTING, Settings
from weavemesh.mesh.directory.service import Directory
from weavemesh.operations.flows.former_pods import Departures, FormerPod, holder_at
from weavemesh.operations.flows.names import Names
from weavemesh.operations.flows.own_pods import OwnPods
from weavemesh.operations.flows.rates import History
from weavemesh.operations.flows.requests import Flow, Flows, State
from weavemesh.operations.flows.selection import Selection, ranks_within
from weavemesh.policy.requests import Denial
from weavemesh.policy.service import PolicyService

INTERVAL_S: Final = 0.1
BUDGET_S: Final = 0.015
"""Maximum CPU time spent reading conntrack events in each INTERVAL_S. It is chosen so that reading events and answering
API requests together use less than 20% of a core. `tests/bench/flows.py` measures that.
"""
WATCHED_S: Final = 10.0
"""How long the agent stays subscribed to conntrack events after a client's last poll."""
WAIT_S_MAX: Final = 5.0
"""Maximum time that a client's request for new flow events blocks. The client must ask again before the agent concludes
that nobody is watching and stops reading conntrack events.
"""
KEPT_MAX: Final = 10_000
"""Maximum number of recent events that are buffered for clients to fetch."""
OPEN_MAX: Final = 5_000
"""Maximum number of flows in a response. A limit is needed because a port scan can create any number of flows. If there
are more, the host and the pod that opened the most are the first to have flows omitted.
"""
SHARE_BATCH_FLOWS: Final = 25
"""Granularity, in flows, with which the room in a response is divided among the hosts when not all flows fit."""
REMEMBERED_S: Final = 150.0
"""How long the counters of the last conntrack dump are kept for computing rates. It exceeds the longest polling
interval of `weavemesh ui`, which is two minutes.
"""

_ALL: Final = Selection()
_Traffic = tuple[int, int]
"""The packet count and byte count of a flow, summed over both directions."""
_Endpoints = tuple[IPAddress, IPAddress]
"""The client's address and the original destination address of a connection."""
_Former = tuple[FormerPod | None, FormerPod | None]
"""A connection's client and server. An end is set only if it was a pod that has since been removed."""


class Collector:
    """Answers requests for the current flows of this host's pods, and for a stream of flow events."""

    def __init__(
        self, directory: Directory, policy: PolicyService, departures: Callable[[], Departures] = dict
    ) -> None:
        self._directory, self._policy, self._departures = directory, policy, departures
        self._events: ConnectionEvents | None = None
        """The subscription to conntrack events, or None while no client is watching."""
        self._is_watched = asyncio.Event()
        self._watched_until = 0.0
        self._recent: deque[tuple[int, Flow, _Endpoints | None]] = deque(maxlen=KEPT_MAX)
        """The buffered events, as (sequence number, flow, endpoints) tuples. The endpoints are needed to look up the
        flow's domain later, and are None if no lookup is needed.
        """
        self._count = 1
        """Sequence number of the last event. Missed events also use up numbers. It starts at 1, because 0 is reserved
        for a client's first poll.
        """
        self._lost = 0
        """Number of events that the kernel has dropped since the subscription was opened."""
        self._denied = 0
        """Position in the log of packets that policies have denied. Only later denials still have to be reported as
        flow events.
        """
        self._new_events = Notifier[()]("the list of flows")
        self._listing = asyncio.Lock()
        """Serializes conntrack dumps, because `_history` must receive them in chronological order."""
        self._history = History()
        self._history_expiry: asyncio.TimerHandle | None = None

    async def flows(self, selection: Selection = _ALL) -> Flows:
        """Return those of the tracked connections and the most recent policy denials that `selection` has.

        Raises UserError if the conntrack table cannot be read.
        """
        pods, endpoints = self._pods(), self._policy.endpoints
        try:
            totals = await self._totals(pods)
        except OSError as error:
            raise _unusable(error) from error
        names, now = Names(self._directory, pods, endpoints), time.time()
        denials = (await self._policy.denials(Poll())).denials
        denied = {_key(flow): flow for flow in map(self._former_ends().renamed, map(_denied_flow, denials))}

        def describe(total: _Total) -> Flow:
            flow = total.flow(names, at=now)
            return _with_denial(flow, denied.get(_key(flow)))

        def is_selected(total: _Total) -> bool:
            domain = endpoints.name_asked(*_ends(total.example, names)) if selection.to else None
            return selection.has(replace(describe(total), domain=domain))

        selected = totals if selection == _ALL else [total async for total in paced(totals) if is_selected(total)]
        shown = await asyncio.to_thread(_shown, selected, endpoints.senders(), endpoints.networks())
        flows = [self._with_details(describe(total), _ends(total.example, names)) async for total in paced(shown)]
        merged = {_key(flow) for flow in flows if flow.policies}
        flows += (
            self._with_details(flow, None) for key, flow in denied.items() if key not in merged and selection.has(flow)
        )
        missed = len(selected) - len(shown)
        # Freeing 30,000 totals at once would hold up the event loop for longer than any step above.
        for freed in (totals, selected):
            async for _ in paced(range(len(freed))):
                freed.pop()
        return Flows(flows=tuple(flows), missed=missed, notes=_notes())

    async def poll_events(self, poll: Poll) -> Flows:
        """Return the new connections, ended connections and denied packets that follow event number `poll.known`.

        Waits up to `poll.wait_s` if there are none yet. Raises UserError if conntrack events are unavailable.
        """
        self._watch()
        # If the client's last event number is 0 or is higher than any issued so far, the client is new or the agent has
        # restarted. In both cases, start from the latest event.
        known = poll.known if 0 < poll.known <= self._count else self._count
        await self._new_events.wait_until(lambda: self._count > known, timeout_s=min(poll.wait_s, WAIT_S_MAX))
        count, events = self._count, [(flow, ends) for number, flow, ends in self._recent if number > known]
        flows = [self._with_details(flow, ends) async for flow, ends in paced(events)]
        return Flows(flows=tuple(flows), missed=count - known - len(flows), notes=_notes(), known=count)

    async def run(self) -> None:
        """Read conntrack events and policy denials whenever a client is polling for flow events, until cancelled."""
        clock = asyncio.get_running_loop().time
        while True:
            await self._is_watched.wait()
            assert self._events is not None, "`_watch` has opened it"
            with supervision.contained("the list of flows"), closing(self._events) as events:
                while clock() < self._watched_until:
                    await asyncio.sleep(INTERVAL_S)
                    before = self._count
                    self._read(events)
                    await self._read_denials()
                    if self._count > before:
                        self._new_events.notify()
            self._events = None
            self._is_watched.clear()
            self._recent.clear()
            # Skip a sequence number, so that a client that returns later learns that it has missed events.
            self._count += 1

    async def _totals(self, pods: OwnPods) -> list["_Total"]:
        """Dump and aggregate the conntrack table in a worker thread. Raises OSError if the dump fails."""
        async with self._listing:
            if self._history_expiry is not None:
                self._history_expiry.cancel()
            try:
                return await asyncio.to_thread(_totals, pods, self._history, self._former_ends())
            finally:
                self._history_expiry = asyncio.get_running_loop().call_later(REMEMBERED_S, self._history.clear)

    def _watch(self) -> None:
        self._watched_until = asyncio.get_running_loop().time() + WATCHED_S
        if self._events is None:
            try:
                self._events = ConnectionEvents()
            except OSError as error:
                raise _unusable(error) from error
            self._lost = 0
            self._denied = self._policy.denied_packets
            self._is_watched.set()

    def _read(self, events: ConnectionEvents) -> None:
        """Read conntrack events until none are left or the CPU time limit (BUDGET_S) is reached.

        The kernel drops events that overflow its buffer.
        """
        cpu_deadline = time.thread_time() + BUDGET_S
        pods, now = self._pods(), time.time()
        names = Names(self._directory, pods, self._policy.endpoints)
        former_ends = self._former_ends()
        while time.thread_time() < cpu_deadline and (event := events.receive()):
            if pods.has(event):
                event = pods.in_mesh(event)
                state: State = "new" if not event.has_ended else "ended" if event.is_answered else "unanswered"
                counters = event.counters() if event.has_ended else None
                traffic = None if counters is None else (counters.packets, counters.bytes_)
                former = former_ends.of(event)
                self._add(_flow(event, names, former=former, at=now, state=state, traffic=traffic), _ends(event, names))
        lost = events.lost()
        self._count += lost - self._lost
        self._lost = lost

    async def _read_denials(self) -> None:
        recent = await self._policy.denials(Poll(known=self._denied))
        self._denied = recent.known
        for denial in recent.denials:
            self._add(_denied_flow(denial))

    def _add(self, flow: Flow, ends: _Endpoints | None = None) -> None:
        self._count += 1
        self._recent.append((self._count, flow, ends))

    def _with_details(self, flow: Flow, ends: _Endpoints | None) -> Flow:
        """Return the flow with more details: the Kubernetes cluster of each end, the DNS name that the client looked
        up, and the gateway that leads to the server.

        Call this as late as possible. The agent learns the DNS name from a DNS response, and may not process that
        response until after the connection has started.
        """
        if self._directory.clusters.are_several:
            source, destination = (
                self._directory.cluster_at(ip_address(end)) for end in (flow.source, flow.destination)
            )
            flow = replace(flow, source_cluster=source, destination_cluster=destination)
        domain = ends and self._policy.endpoints.name_asked(*ends)
        gateway = ends and self._policy.endpoints.gateway(ends[1])
        return replace(flow, domain=domain, gateway=gateway) if domain or gateway else flow

    def _former_ends(self) -> "_FormerEnds":
        return _FormerEnds(self._departures(), self._policy.endpoints.networks())

    def _pods(self) -> OwnPods:
        endpoints, is_protected = self._policy.endpoints, bool(self._policy.protecting())
        return OwnPods(self._directory, in_mesh=endpoints.in_mesh, mesh=endpoints.networks(), is_protected=is_protected)


class _Total(Struct, gc=False):
    """An aggregate of the connections that differ only in the client's port."""

    example: Connection
    former: _Former
    state: State
    connections: int = 0
    counted: int = 0
    """Number of those that started while conntrack accounting was enabled, and so have packets and bytes."""
    packets: int = 0
    bytes_: int = 0
    new_bytes: int = 0
    """The bytes since an earlier dump."""
    bytes_per_s: float | None = None

    def add(self, counters: Counters | None) -> None:
        self.connections += 1
        if counters is not None:
            self.counted += 1
            self.packets += counters.packets
            self.bytes_ += counters.bytes_

    def traffic(self) -> _Traffic | None:
        return None if self.counted < self.connections else (self.packets, self.bytes_)

    def flow(self, names: Names, *, at: float) -> Flow:
        flow = _flow(
            self.example,
            names,
            former=self.former,
            at=at,
            state=self.state,
            connections=self.connections,
            traffic=self.traffic(),
        )
        return flow if self.bytes_per_s is None else replace(flow, bytes_per_s=self.bytes_per_s)


def _totals(pods: OwnPods, history: History, former_ends: "_FormerEnds") -> list[_Total]:
    """Dump and aggregate the conntrack entries of `pods`, sorted by descending traffic. Raises OSError if the dump
    fails.
    """
    totals: dict[tuple[object, ...], _Total] = {}
    key_of = attrgetter("client", "target", "target_port", "server", "port", "protocol")
    counted: list[Counters] = []
    totals_of_counted: list[_Total] = []
    now = time.monotonic()
    for connection in map(pods.in_mesh, connections(pods.has)):
        former, counters = former_ends.of(connection), connection.counters()
        is_answered = connection.is_answered
        is_closed = counters.is_closed if counters else connection.is_closed
        key = *key_of(connection), is_answered, is_closed, *former
        if (total := totals.get(key)) is None:
            state: State = "unanswered" if not is_answered else "ended" if is_closed else "open"
            total = totals[key] = _Total(connection, former, state)
        total.add(counters)
        if counters is not None:
            counted.append(counters)
            totals_of_counted.append(total)
    if before := history.add(counted, now):
        for total, counters in zip(totals_of_counted, counted, strict=True):
            total.new_bytes += before.bytes_since(counters)
            total.bytes_per_s = total.new_bytes / (now - before.at)
    return sorted(totals.values(), key=lambda total: (*(total.traffic() or (0, 0)), total.connections), reverse=True)


class _FormerEnds:
    """Finds the pods that had the addresses of a flow when it began. Any thread may use it."""

    def __init__(self, departures: Departures, networks: Sequence[IPNetwork]) -> None:
        self._departures = departures
        self._ipv6_prefixes = tuple(network[0].packed[:-4] for network in networks if network.version == 6)

    def of(self, connection: Connection) -> _Former:
        """Return the connection's client and server, if they are pods that were removed after it started."""
        # Reading the start takes longer than these lookups, and few addresses have had another pod.
        client, server = self._ipv4(connection.client), self._ipv4(connection.server)
        has_departure = client in self._departures or server in self._departures
        if not has_departure or (started_at := connection.started_at) is None:
            return None, None
        return self.holder(connection.client, started_at), self.holder(connection.server, started_at)

    def holder(self, packed: bytes, at: float) -> FormerPod | None:
        """Return the removed pod that had this packed address at a Unix time, if any."""
        return holder_at(self._departures, self._ipv4(packed), at)

    def _ipv4(self, packed: bytes) -> int:
        # A pod's IPv6 address ends with its IPv4 address.
        return int.from_bytes(packed[-4:] if packed.startswith(self._ipv6_prefixes) else packed)

    def renamed(self, denied: Flow) -> Flow:
        """Correct the names in a denial. During a flood, they are looked up later, and may be those of other pods."""
        if client := self.holder(ip_address(denied.source).packed, denied.at):
            denied = replace(denied, source_name=client.display_name)
        if server := self.holder(ip_address(denied.destination).packed, denied.at):
            denied = replace(denied, destination_name=server.display_name)
        return denied


def _shown(totals: list[_Total], sender: Callable[[IPAddress], Lineage], mesh: Sequence[IPNetwork]) -> list[_Total]:
    """Truncate a list of aggregated connections (`totals`) to the maximum size of a response, keeping their order.

    The available room is divided fairly among the hosts that opened the connections, and a host's share among its pods.
    Connections from outside count for the pod that they reach. A pod that has too many loses its last entries.
    """
    if len(totals) <= OPEN_MAX:
        return totals
    senders = {client: sender(ip_address(client)) for client in {total.example.client for total in totals}}
    capacity = FairShare[tuple[Lineage, int]](limit=OPEN_MAX)
    sizes: dict[tuple[Lineage, int], int] = {}
    for lineage, count in Counter(senders[total.example.client] for total in totals).items():
        for first in range(0, min(count, OPEN_MAX), SHARE_BATCH_FLOWS):
            sizes[lineage, first] = min(SHARE_BATCH_FLOWS, count - first)
            capacity.put((lineage, first), lineage, sizes[lineage, first])
    quotas = Counter[Lineage]()
    for key in capacity:
        quotas[key[0]] += sizes[key]
    in_mesh = {client for client in senders if any(ip_address(client) in network for network in mesh)}
    examples = [total.example for total in totals]
    ranks = ranks_within(example.client if example.client in in_mesh else example.server for example in examples)
    kept = []
    for index in sorted(range(len(totals)), key=ranks.__getitem__):
        lineage = senders[examples[index].client]
        quotas[lineage] -= 1
        if quotas[lineage] >= 0:
            kept.append(index)
    return [totals[index] for index in sorted(kept)]


def _flow(
    connection: Connection,
    names: Names,
    *,
    former: _Former,
    at: float,
    state: State,
    connections: int = 1,
    traffic: _Traffic | None,
) -> Flow:
    former_client, former_server = former
    client, server = names[connection.client], names[connection.server]
    protocol = PROTOCOLS.get(connection.protocol, str(connection.protocol))
    port, service = None, None
    if protocol in WITH_PORTS:
        port = connection.port
    if (connection.server, port) != (connection.target, port and connection.target_port):
        target = names[connection.target]
        service = target.text if port is None else Endpoint(target.address, connection.target_port).text()
    return Flow(
        at=at,
        state=state,
        source=client.text,
        source_name=(former_client or client.user).display_name,
        destination=server.text,
        destination_name=(former_server or server.user).display_name,
        protocol=protocol,
        port=port,
        service=service,
        connections=connections,
        packets=traffic and traffic[0],
        bytes_=traffic and traffic[1],
        verdict="allowed",
        devices=tuple(end.text for end in (client, server) if end.user.is_device),
    )


def _ends(connection: Connection, names: Names) -> _Endpoints:
    return names[connection.client].address, names[connection.target].address


def _with_denial(flow: Flow, denial: Flow | None) -> Flow:
    """Mark a flow as denied if the current policies still deny it. `denial.policies` is empty if they no longer do."""
    if denial is None or not denial.policies:
        return flow
    return replace(
        flow,
        verdict=denial.verdict,
        policies=denial.policies,
        reason=denial.reason,
        labels_unknown=denial.labels_unknown,
    )


def _denied_flow(denial: Denial) -> Flow:
    return Flow(
        at=denial.last_at,
        state=None,
        source=denial.client.address,
        source_name=denial.client.name,
        destination=denial.server.address,
        destination_name=denial.server.name,
        protocol=denial.protocol,
        port=denial.port,
        service=denial.group,
        connections=None,
        packets=denial.count,
        bytes_=None,
        verdict="denied" if denial.dropped else "would be denied",
        policies=denial.policies,
        reason="; ".join(filter(None, (denial.reason, denial.remedy))),
        labels_unknown=denial.labels_unknown,
        domain=denial.domain,
        devices=tuple(end.address for end in (denial.client, denial.server) if end.is_device),
    )


def _key(flow: Flow) -> tuple[object, ...]:
    # In a denied flow, `flow.service` holds the multicast group, if any. Include it so that denials for different
    # groups are not merged.
    group = flow.service if flow.state is None else None
    return flow.source, flow.source_name, flow.destination, flow.destination_name, flow.protocol, flow.port, group


def _notes() -> tuple[str, ...]:
    """Return a note for the user about each conntrack feature that is disabled by a sysctl."""
    settings = Settings()
    notes = []
    if settings.read(ACCOUNTING) == "0":
        notes.append(
            "packets and bytes are not counted; run `sysctl -w net.netfilter.nf_conntrack_acct=1` on the host, which "
            "counts those of new connections"
        )
    if settings.read("net/netfilter/nf_conntrack_events") == "0":
        notes.append(
            "new and ended connections are not reported; run `sysctl -w net.netfilter.nf_conntrack_events=1` on the "
            "host"
        )
    return tuple(notes)


def _unusable(error: OSError) -> UserError:
    return UserError(
        f"the kernel's tracked connections cannot be listed ({error.strerror})",
        remedy="check that it has the modules nf_conntrack and nf_conntrack_netlink",
    )
