"""Collects the packets that network policies deny, for `weavemesh policy watch`.

A flood costs little CPU time, because the kernel logs at most a few hundred packets per second, and the policy that
denied a packet is determined only on request.

A host that sends many denied packets is called *noisy*. Two measures keep the denials from other hosts visible: the
kernel logs the packets of noisy hosts under a separate rate limit, and the agent evicts the heaviest sender's entries
first.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from ipaddress import IPv4Address, ip_address
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from gossip import FairBucket, FairShare, Lineage
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import protocol_and_port
from weavemesh.base.ip_packet import IpPacket
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink.nflog import LoggedPacket
from weavemesh.policy.advice import advised
from weavemesh.policy.endpoints import Endpoint, Endpoints
from weavemesh.policy.evaluation import evaluate, has_known_labels
from weavemesh.policy.model import Direction
from weavemesh.policy.requests import Decision, Denial, DeniedEnd, RecentDenials
from weavemesh.policy.sources import PolicySources

KEPT_MAX: Final = 500
"""Maximum number of denied connections to remember."""
CLIENT_SHARE: Final = 50
"""Once the list is full, a client with more denied connections than this makes room among its own."""
LOOKUPS_BURST, LOOKUPS_PER_SECOND = 100, 20
"""Rate limit on looking up the client and server of a denied packet in the directory as soon as the packet arrives.

If a sender exceeds the limit, these lookups are deferred until someone asks for the denials, and the kernel logs the
sender's packets under a separate rate limit.
"""
NOISY_S: Final = 30.0
"""How long the kernel logs a sender's denied packets under a separate rate limit after it has sent too many."""
NOISY_INTERVAL_S: Final = 1.0
"""Minimum interval between two updates of the nftables rules that give heavy senders of denied packets their own rate
limit for logging.
"""
DETAILS_BYTES_MAX: Final = 4096
"""Maximum size of the labels and ports to store for an endpoint. Beyond it, only the endpoint's address is stored."""
MEMBERS_MAX: Final = 10
"""Maximum number of intended recipients that `weavemesh policy watch` lists for one denied multicast packet."""
LOG_LAG_S: Final = 2.0
"""How long after a drop its packet may be read: the kernel logs in batches, and the agent may be busy."""
RETRY_S: Final = 10.0

_DIRECTIONS: Final[dict[str, Direction]] = {"in": "ingress", "out": "egress"}
_Key = tuple[object, ...]
"""Identifies a denied connection. It begins with the client's address."""
MembersOf = Callable[[IPAddress], Iterable[Endpoint]]
"""A function that returns members of a multicast group."""


class _Denied(Struct, frozen=True):
    """Denied packets with the same client, server, protocol and port."""

    client: Endpoint | IPAddress
    server: Endpoint | IPAddress
    """The server, or only its address if it has not been looked up yet."""
    sender: Lineage
    protocol: str
    port: int | None
    direction: Direction
    count: int
    last_at: float
    """Unix time of the last packet."""
    number: int
    """The total number of denied packets on this host when this connection's latest packet arrived.

    It is used to find the denials that a polling client has not seen yet.
    """
    group: IPAddress | None = None
    """The destination multicast group, if any.

    If set, `server` is the receiving pod for an ingress denial, and the group itself for an egress denial.
    """


class Denials:
    """Records the connections that were most recently denied on this host."""

    def __init__(
        self,
        sources: PolicySources,
        endpoints: Endpoints,
        *,
        kernel: HostKernel,
        is_enforced: bool,
        set_noisy: Callable[[Iterable[str]], None],
    ) -> None:
        """Initialize the object. `set_noisy` is called with the hosts that are sending a flood of denied packets.

        The callback must make the kernel log their packets under a separate rate limit.
        """
        self._kernel = kernel
        self._sources, self._endpoints, self._is_enforced, self._set_noisy = sources, endpoints, is_enforced, set_noisy
        self._denied: dict[_Key, _Denied] = {}
        """The denied connections, ordered by the time of their last packet."""
        self._counts = Counter[object]()
        """The number of denied connections of each client."""
        self._quota = FairShare[_Key](limit=KEPT_MAX)
        self._lookups = FairBucket(burst=LOOKUPS_BURST, per_second=LOOKUPS_PER_SECOND)
        self._noisy_until: dict[str, float] = {}
        self._noisy_timer: asyncio.TimerHandle | None = None
        self.undescribed: Collection[IPv4Address] = ()
        """The local pods whose labels the kernel's rules lack. On a busy host, the directory has them much earlier."""
        self._described_at: dict[IPv4Address, float] = {}
        """When the kernel's rules got the labels of the pods that were recently undescribed."""
        self.count = 0
        """Number of denied packets seen so far."""
        self._new_denial = Notifier[()]("a denied packet")
        self.denied_early = Notifier[LoggedPacket]("a denied packet")
        """Notifies of each packet of a local pod that may have been denied only because its labels were not known."""
        self.problem: Problem | None = None
        """The reason why denied packets cannot be read from the kernel, or None."""

    async def run(self) -> None:
        """Collect denied packets from the kernel's log until cancelled."""
        while True:
            try:
                with self._kernel.open_packet_log(claims.DENIALS_LOG.value) as log:
                    self.problem = None
                    while True:
                        for packet in await log.receive():
                            with supervision.contained("a denied packet"):
                                self.add(packet)
            except UserError as error:
                sentence = f"`weavemesh policy watch` shows nothing: {error.sentence}"
                self.problem = replace(error.problem, sentence=sentence)
                await asyncio.sleep(RETRY_S)

    def note_applied(self, *, undescribed: Collection[IPv4Address]) -> None:
        """Note that the kernel has new rules, which lack only the labels of the given local pods."""
        now = time.monotonic()
        self._described_at = self._just_described() | {pod: now for pod in self.undescribed if pod not in undescribed}
        self.undescribed = undescribed

    def _just_described(self) -> dict[IPv4Address, float]:
        since = time.monotonic() - LOG_LAG_S
        return {pod: at for pod, at in self._described_at.items() if at > since}

    def add(self, logged: LoggedPacket) -> None:
        """Record a denied packet.

        Its NFLOG prefix tells whether the ingress or the egress rules denied it, and whether it is a reply.
        """
        packet = IpPacket.parse(logged.content)
        prefix, _, reply = logged.prefix.partition("-")
        if packet is None or prefix not in _DIRECTIONS:
            # The packet is malformed, or was logged by another program's rule.
            return
        source, destination = ip_address(packet.source), ip_address(packet.destination)
        source_port, destination_port = packet.ports
        client, server, port = (destination, source, source_port) if reply else (source, destination, destination_port)
        client = self._endpoints.in_mesh(client)
        if prefix == "out" and (source in self.undescribed or source in self._just_described()):
            self.denied_early.notify(logged)
        direction, group = _DIRECTIONS[prefix], server if server.is_multicast else None
        if group is not None and direction == "ingress":
            # A member's copy has that pod's address as its mark. Any other packet was for this host.
            member = self._endpoints.of_version(group.version, IPv4Address(logged.mark or 0))
            is_for_pod = any(member in network for network in self._endpoints.networks())
            server, group = (member, group) if is_for_pod else (server, None)
        key = (client, server, group, packet.protocol_name, port, direction)
        # Remove and reinsert the entry to keep the dict ordered by last packet.
        before = self._denied.pop(key, None)
        self._counts[client] += before is None
        self.count += 1
        sender = self._endpoints.senders()(source)
        if self._lookups.take(sender, time.monotonic()):
            lacking = self._lacking_labels(client, server, packet.protocol_name, port, direction)
            ends = self._snapshot(client, lacking), self._snapshot(server, lacking)
            if before is not None and any(map(_is_reassigned, (before.client, before.server), ends)):
                before = None
        else:
            ends = (client, server) if before is None else (before.client, before.server)
            self._note_noisy(sender[-1])
        self._denied[key] = _Denied(
            *ends,
            sender=sender,
            protocol=packet.protocol_name,
            port=port,
            direction=direction,
            count=1 if before is None else before.count + 1,
            last_at=time.time(),
            number=self.count,
            group=group,
        )
        for lost in self._quota.put(key, sender):
            self._evict_oldest(lost)
        self._new_denial.notify()

    def _lacking_labels(
        self, client: IPAddress, server: IPAddress, protocol: str, port: int | None, direction: Direction
    ) -> Collection[IPv4Address]:
        """Return the local pods whose labels the kernel's rules lacked when they denied a packet.

        If labels have only just reached the kernel and allow the packet, the rules before them have denied it.
        """
        recent, ends = self._just_described(), (self._endpoints.at(client), self._endpoints.at(server))
        is_concerned = any(end.entry is not None and end.entry.address in recent for end in ends)
        if is_concerned and evaluate(self._sources.policies, *ends, protocol, port, direction).allowed:
            return {*self.undescribed, *recent}
        return self.undescribed

    def _snapshot(self, address: IPAddress, undescribed: Collection[IPv4Address]) -> Endpoint | IPAddress:
        """Return what is known about an address now, since its pod may be gone by the time that the denial is
        explained.

        Return only the address if the pod's labels and ports are too large to store.
        """
        end = self._endpoints.at(address)
        if end.entry is not None and end.entry.address in undescribed:
            end = replace(end, entry=replace(end.entry, is_described=False))
        labels, ports = ({}, ()) if end.entry is None else (end.entry.labels, end.entry.ports)
        size = 128 * (len(labels) + len(ports)) + sum(map(len, (*labels, *labels.values())))
        return end if size <= DETAILS_BYTES_MAX else address

    def _evict_oldest(self, lost: _Key) -> None:
        """Forget an old denied connection to make room for a new one.

        `lost` is the connection that the fair-share quota has chosen to evict. This method forgets the oldest
        connection from the sender of `lost` instead. If that sender has only the new connection, the oldest connection
        from the sender most closely related by lineage is forgotten. A client that scans replaces its own connections,
        and not those of its host's other pods.
        """
        sender, newest = self._denied[lost].sender, next(reversed(self._denied))
        is_scanning = self._denied[newest].sender == sender and self._counts[newest[0]] > CLIENT_SHARE
        oldest = next(
            key
            for length in range(len(sender), -1, -1)
            for key, denied in self._denied.items()
            if denied.sender[:length] == sender[:length] and key != newest and (not is_scanning or key[0] == newest[0])
        )
        del self._denied[oldest]
        self._counts[oldest[0]] -= 1
        if not self._counts[oldest[0]]:
            del self._counts[oldest[0]]
        if oldest != lost:
            self._quota.remove(oldest)
            self._quota.put(lost, sender)

    def _note_noisy(self, sender: str) -> None:
        self._noisy_until[sender] = time.monotonic() + NOISY_S
        if self._noisy_timer is None:
            self._follow_noisy()

    def _follow_noisy(self) -> None:
        now, loop = time.monotonic(), asyncio.get_running_loop()
        self._noisy_until = {sender: until for sender, until in self._noisy_until.items() if until > now}
        self._noisy_timer = loop.call_later(NOISY_INTERVAL_S, self._follow_noisy) if self._noisy_until else None
        self._set_noisy(self._noisy_until)

    async def recent(self, *, known: int, wait_s: float, members_of: MembersOf = lambda _: ()) -> RecentDenials:
        """Return the connections that have had a packet denied since the caller's last poll, waiting up to `wait_s` for
        one.

        `known` is the total number of denied packets that the last poll reported.
        """
        # If the caller claims to know of more denied packets than this agent has seen, its count is from a previous
        # agent.
        if known > self.count:
            known = 0
        await self._new_denial.wait_until(lambda: self.count > known, timeout_s=wait_s)
        count, new = self.count, [denied for denied in self._denied.values() if denied.number > known]
        explained = []
        for denied in new:
            explained += self._explain_each(denied, members_of)
            # Yield to the event loop, because explaining one denial takes up to 30 ms if a policy has 10,000 networks.
            await asyncio.sleep(0)
        return RecentDenials(denials=tuple(explained), known=count)

    def _explain_each(self, denied: _Denied, members_of: MembersOf) -> list[Denial]:
        """Explain a denial.

        A denied outgoing multicast packet is logged once, but gets an explanation for each group member that it did not
        reach.
        """
        members = members_of(denied.group) if denied.group and denied.direction == "egress" else ()
        client = denied.client.address if isinstance(denied.client, Endpoint) else denied.client
        each = [self._explain(replace(denied, server=member)) for member in members if member.address != client]
        return [denial for denial in each if denial.policies][:MEMBERS_MAX] or each[:1] or [self._explain(denied)]

    def _explain(self, denied: _Denied) -> Denial:
        """Explain a denial by evaluating the current policies."""
        ends = denied.client, denied.server
        client, server = (end if isinstance(end, Endpoint) else self._endpoints.at(end) for end in ends)
        if denied.direction == "ingress" and denied.group is None and self._is_own_host(server):
            server = self._endpoints.own_host_at(server.address)
        decision = evaluate(self._sources.policies, client, server, denied.protocol, denied.port, denied.direction)
        domain = self._endpoints.name_asked(client.address, server.address)
        if denied.direction == "egress" and denied.group is None:
            port = denied.protocol, denied.port
            decision = advised(decision, self._sources.policies, (client, server), port, name=domain)
        changed = "the policies or labels have changed, and would allow it now"
        if server.names:
            changed = "it would be allowed now, after a lookup or a change of the policies"
        if server.entry is None and self._endpoints.is_service(server.address):
            # Policies see an endpoint's address. This one has remained because kube-proxy had no endpoint to choose.
            question = f"{client.address} {server.address} {protocol_and_port(denied.protocol, denied.port)}"
            sentence = "no endpoint of a Service was available"
            decision = Decision(False, (), sentence, f"see `weavemesh why {question}`")
        elif decision.allowed:
            decision = Decision(False, (), changed)
        elif decision.awaits_labels:
            subject, peer = (client, server) if denied.direction == "egress" else (server, client)
            decision = self._without_labels(decision, subject=subject, peer=peer)
        return Denial(
            last_at=denied.last_at,
            count=denied.count,
            client=_named(client),
            server=_named(server),
            protocol=denied.protocol,
            port=denied.port,
            direction=denied.direction,
            policies=decision.policies,
            reason=decision.sentence,
            remedy=decision.remedy,
            dropped=self._is_enforced or self._is_confined(client, server, denied.direction),
            group=None if denied.group is None else str(denied.group),
            domain=domain,
            labels_unknown=decision.awaits_labels,
        )

    def _is_confined(self, client: Endpoint, server: Endpoint, direction: Direction) -> bool:
        """A device's own host keeps it from the hosts' mesh addresses even with `--policy observe`."""
        return direction == "ingress" and client.is_device and server.is_host and server.is_mesh

    def _is_own_host(self, server: Endpoint) -> bool:
        """Ingress rules guard only pods at their mesh addresses, and this host at all of its addresses."""
        if server.entry is not None:
            return False
        return not server.is_mesh or server.address == self._endpoints.exposed_address(server.address.version)

    def _without_labels(self, decision: Decision, *, subject: Endpoint, peer: Endpoint) -> Decision:
        """Reword a decision that lacked labels. It names policies only if they select the subject and still deny it."""
        if not has_known_labels(subject, self._sources.policies):
            return Decision(False, (), f"the labels of {subject.display_name} were not yet known", awaits_labels=True)
        sentence = f"the labels of {peer.display_name} were not yet known"
        if self._endpoints.at(peer.address).is_unknown:
            return replace(decision, sentence=sentence)
        return Decision(False, (), sentence, awaits_labels=True)


def _is_reassigned(before: Endpoint | IPAddress, now: Endpoint | IPAddress) -> bool:
    """Return whether the pod that had an address no longer has it."""
    if not isinstance(before, Endpoint) or not isinstance(now, Endpoint) or before.entry is None:
        return False
    return now.entry is None or (now.entry.display_name, now.entry.uid) != (before.entry.display_name, before.entry.uid)


def _named(end: Endpoint) -> DeniedEnd:
    return DeniedEnd(
        address=str(end.address), name=None if end.entry is None else end.entry.display_name, is_device=end.is_device
    )
