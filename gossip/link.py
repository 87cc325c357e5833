"""Holds the state of links, and chooses which link to use if a peer has several.

A link passes through three stages:

- *opened*: the agent has authenticated the remote end.
- *established*: the remote end's Hello has arrived.
- *confirmed*: a further frame has arrived, which shows that the remote end has received our Hello.

If two peers dial each other simultaneously, they have two links, and only the *current* link is used for sending. Both
ends choose it by the same criteria (`Link.rank`): first the newer epoch of the remote end, then the link dialled by the
peer with the smaller name, then the later dial. The other links are closed only once the current link is confirmed. By
then the remote end has made the same choice, so neither end ever considers the other gone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from ipaddress import IPv6Address
from math import inf

from msgspec import Struct, field

from gossip.heartbeat import SHORT_HEARTBEAT, Heartbeat
from gossip.record import Rank
from gossip.token_bucket import TokenBucket
from gossip.types import LinkId, PeerName
from gossip.views import LinkView

LINKS_MAX = 64
"""Maximum number of links. In a mesh of N peers, a peer needs about log2 N links plus one for each target. Each link
costs a socket, TLS buffers and heartbeats.
"""

LINKS_PER_PEER_MAX = 8
"""Maximum number of links to the same peer. Duplicates exist only briefly, after simultaneous dials or a restart."""

SUSPECT_PING_INTERVAL_S = 0.5
"""Interval between pings to a neighbour that we suspect is dead. Unlike ordinary heartbeats, these pings are also sent
on links that the neighbour dialled.
"""

ANSWER_INTERVAL_S = 0.5
"""Minimum interval between responses to the same kind of request on a link. It limits amplification, because a response
can be a thousand times larger than its request.
"""

REPEATS_MAX, REPEAT_INTERVAL_S = 3, 30.0
"""Limit on anti-entropy rounds with a neighbour that change neither side's data. After REPEATS_MAX such rounds, only
one is allowed per REPEAT_INTERVAL_S.

Without a limit the rounds could repeat forever, because peers that have reached their memory limits keep different data
and may never converge.
"""

DOCUMENT_BYTES_BURST = 4 * 1024 * 1024
"""Burst size of the rate limit on documents that a neighbour requests, in bytes. It covers the documents of 1,000 hosts
with 110,000 pods in total.
"""

DOCUMENT_BYTES_PER_SECOND = 512 * 1024
"""Sustained rate at which a neighbour may request documents, in bytes per second."""

FAILED_CHECKS_BURST = 64
"""Burst size of a link's rate limit on records that cost a signature check but are then discarded.

An honest neighbour sends only one such record: our own, from an earlier run. Without the limit, an attacker could send
thousands in one frame and make us spend half a second verifying them.
"""

FAILED_CHECKS_PER_SECOND = 1.0
"""Sustained rate at which a neighbour may send records that cost a signature check but are then discarded."""

RTT_WEIGHT = 1 / 8
"""Weight of a new sample in the smoothed round-trip time, as for SRTT in RFC 6298 section 2."""

RTT_US_MAX = 2**32
"""Upper bound on the round-trip time that is reported in a Ping, in microseconds (over an hour)."""

PINGS_MAX = 8
"""Maximum number of unanswered pings to remember."""


@lru_cache(maxsize=1024)
def network_of(address: str) -> str:
    """Return the smallest network that a single machine is assumed to control, given its address as "ip:port".

    This is the address itself for IPv4, and its /64 for IPv6 (RFC 6177).
    """
    host = address.rpartition(":")[0].strip("[]")
    return f"{IPv6Address(int(IPv6Address(host)) >> 64 << 64)}/64" if ":" in host else host


class Link(Struct, eq=False, kw_only=True):
    """The state of a link, including what is known about its remote end."""

    ident: LinkId
    peer: PeerName
    address: str
    outbound: bool
    serial: int
    """The dialling peer's sequence number for this dial. On an inbound link it is 0 until the Hello arrives."""
    is_dialled_by_smaller: bool
    opened_at: float
    heard_at: float
    tcp_silence_s: Callable[[], float] | None = None
    """As in `LinkOpened`. None if a TCP acknowledgement would not prove that the peer's host is up."""
    tcp_heard_at: float = -inf
    """When TCP last received an acknowledgement. It is updated only while the peer is silent."""
    peer_epoch: int = -1
    is_established: bool = False
    is_confirmed: bool = False
    rtt_s: float | None = None
    heartbeat: Heartbeat = SHORT_HEARTBEAT
    ping_at: float = 0.0
    ping_number: int = 0
    pings: dict[int, float] = field(default_factory=dict)
    """The send time of each unanswered ping, by ping number."""
    pending: dict[PeerName, None] = field(default_factory=dict)
    """The peers whose records have yet to be sent on this link, as an ordered set. It holds names rather than records,
    so that only each peer's newest record is sent.
    """
    is_blocked: bool = False
    """True while the remote end is not reading fast enough. Only heartbeats and unicasts are sent in that state."""
    pending_channels: dict[str, None] = field(default_factory=dict)
    """The gossip topics whose updates were skipped while the remote end was reading too slowly. The full state of each
    is sent once the remote end catches up.
    """
    answered_at: dict[str, float] = field(default_factory=dict)
    state_hashes_skipped: int = -1
    """Number of consecutive mismatches between the neighbour's record hash and ours that we have ignored, on the
    assumption that the missing records were still in flight.

    The initial value, -1, means that the next mismatch must not be ignored: on a new link, the neighbour may have just
    joined and need all records.
    """
    forged: int = 0
    """Number of forged records and documents that were received on this link."""
    failed_checks: TokenBucket = field(
        default_factory=lambda: TokenBucket(capacity=FAILED_CHECKS_BURST, per_second=FAILED_CHECKS_PER_SECOND)
    )
    """Rate limit on received records that cost a signature check but are then discarded."""
    document_bytes: TokenBucket = field(
        default_factory=lambda: TokenBucket(capacity=DOCUMENT_BYTES_BURST, per_second=DOCUMENT_BYTES_PER_SECOND)
    )
    """Rate limit for the document bytes that the remote end may request."""
    early_documents: dict[PeerName, Rank] = field(default_factory=dict)
    """Maps the origin of a document to the rank that the remote end announced, for origins that are not known to own
    addresses. Such a document is fetched only once we learn that its origin does.
    """
    request_timed_out_at: float = -inf
    """Time at which a document request on this link last timed out."""
    differences: dict[str, tuple[bytes, int]] = field(default_factory=dict)
    """Counts repeated attempts to resynchronise with this neighbour. Maps each kind of data (records or documents) to
    (hashes, attempts). `hashes` is the neighbour's hash followed by ours at the last attempt, and `attempts` is the
    number of attempts since either hash changed.
    """
    is_surplus: bool = False
    """True if the link is being closed only because one of its ends has enough links."""
    is_redirected: bool = False
    """True if the remote end closed the link and suggested other peers to dial."""
    is_silent: bool = False
    """True while the peer's heartbeat is missing, whether the peer is slow or dead. Unicasts avoid such a peer."""
    suspicion: int = 0
    """Nonzero while we suspect that the peer is dead. The number is sent along when we ask other peers to ping it, so
    that replies about an earlier suspicion can be ignored.
    """
    acked_by: PeerName | None = None
    """While we suspect that this link's peer is dead, another peer that has confirmed it is alive. None if there is no
    such confirmation.
    """
    requesters: dict[PeerName, int] = field(default_factory=dict)
    """Maps each peer that is waiting for us to confirm that this neighbour is alive to the number that our reply must
    echo.
    """

    @property
    def rank(self) -> tuple[int, bool, int]:
        """The key that orders duplicate links to a peer. Both ends send on the link with the highest rank."""
        return (self.peer_epoch, self.is_dialled_by_smaller, self.serial)

    @property
    def host_heard_at(self) -> float:
        """When the peer or its kernel last showed that the host is up."""
        return max(self.heard_at, self.tcp_heard_at)

    def may_answer(self, kind: str, now: float) -> bool:
        """Return whether enough time has passed to answer another request of type `kind` on this link. If so, start a
        new waiting period.
        """
        if now - self.answered_at.get(kind, -ANSWER_INTERVAL_S) < ANSWER_INTERVAL_S:
            return False
        self.answered_at[kind] = now
        return True

    def may_repair(self, kind: str, hashes: bytes, now: float) -> bool:
        """Return whether we may try to resynchronise with this neighbour, whose records or documents differ from ours.
        If so, count the attempt towards the rate limits.

        `hashes` is the neighbour's hash of that data followed by ours.
        """
        last, repeats = self.differences.get(kind, (b"", 0))
        repeats = repeats if hashes == last else 0
        is_due = repeats < REPEATS_MAX or now >= self.answered_at[kind] + REPEAT_INTERVAL_S
        if is_answered := is_due and self.may_answer(kind, now):
            self.differences[kind] = hashes, repeats + 1
        return is_answered

    def ping_due_at(self) -> float:
        """Return when our next ping is due, or infinity if the remote end is responsible for sending pings."""
        if self.outbound or self.suspicion:
            return self.ping_at
        return inf if self.tcp_silence_s is None else max(self.ping_at, self.heard_at + self.heartbeat.overdue_s)

    def next_ping(self, now: float) -> int:
        """Record that a ping is being sent now, and schedule the next one. Return the sequence number to put in the
        ping.
        """
        self.ping_number += 1
        self.ping_at = now + (SUSPECT_PING_INTERVAL_S if self.suspicion else self.heartbeat.interval_s)
        self.pings[self.ping_number] = now
        if len(self.pings) > PINGS_MAX:
            del self.pings[next(iter(self.pings))]
        return self.ping_number

    def pong(self, number: int, now: float) -> None:
        """Update the round-trip time from the reply to a ping. A reply with an unknown number is ignored."""
        sent_at = self.pings.pop(number, None)
        if sent_at is None:
            return
        sample_s = now - sent_at
        self.rtt_s = sample_s if self.rtt_s is None else self.rtt_s + RTT_WEIGHT * (sample_s - self.rtt_s)

    def learn_rtt(self, rtt_us: int) -> None:
        """Adopt the round-trip time that the remote end measured, unless we dialled and measure it ourselves."""
        if rtt_us and not self.outbound:
            self.rtt_s = rtt_us / 1e6

    def rtt_us(self) -> int:
        """Return the round-trip time to report to the remote end, in microseconds, or 0 if it is unknown."""
        return 0 if self.rtt_s is None else min(round(self.rtt_s * 1e6), RTT_US_MAX)

    def view(self) -> LinkView:
        return LinkView(
            link=self.ident,
            peer=self.peer,
            address=self.address,
            outbound=self.outbound,
            established=self.is_established,
            is_suspect=self.is_silent,
            rtt_s=self.rtt_s,
            opened_at=self.opened_at,
            last_heard=self.heard_at,
        )


def count_networks(links: Iterable[Link]) -> int:
    """Return the number of distinct remote networks among `links`, where a network is one IPv4 address or one IPv6 /64.

    Limits count networks rather than links, because a single machine can run many Sybil peers.
    """
    return len({network_of(link.address) for link in links})


class LinkTable:
    """All open links, indexed by link identifier and by peer."""

    def __init__(self) -> None:
        self._links: dict[LinkId, Link] = {}
        self._of_peer: dict[PeerName, dict[LinkId, Link]] = {}
        self._current: dict[PeerName, Link] = {}

    def __len__(self) -> int:
        return len(self._links)

    def __iter__(self) -> Iterator[Link]:
        return iter(tuple(self._links.values()))

    def get(self, ident: LinkId) -> Link | None:
        """Return the link with the identifier `ident`, or None if it has ended."""
        return self._links.get(ident)

    def current(self, peer: PeerName) -> Link | None:
        """Return the link that is used for sending to `peer`, or None if no link is established."""
        return self._current.get(peer)

    def currents(self) -> tuple[Link, ...]:
        """Return one link per neighbour: the one on which we send to it."""
        return tuple(self._current.values())

    def neighbours(self) -> tuple[PeerName, ...]:
        """Return the sorted names of the peers that have an established link."""
        return tuple(sorted(self._current))

    def is_linked(self, peer: PeerName) -> bool:
        """Return whether there is any link to `peer`, even if it is not established yet."""
        return peer in self._of_peer

    def count(self, peer: PeerName) -> int:
        """Return the number of links to `peer`."""
        return len(self._of_peer.get(peer, {}))

    def peers(self) -> tuple[PeerName, ...]:
        """Return the peers that have a link, whether or not it is established."""
        return tuple(self._of_peer)

    def add(self, link: Link) -> None:
        """Add a newly opened link."""
        assert link.ident not in self._links, f"link {link.ident} was opened twice"
        self._links[link.ident] = link
        self._of_peer.setdefault(link.peer, {})[link.ident] = link

    def remove(self, link: Link) -> None:
        """Remove a link. If it was used for sending, the best remaining established link to its peer takes over."""
        del self._links[link.ident]
        siblings = self._of_peer[link.peer]
        del siblings[link.ident]
        if not siblings:
            del self._of_peer[link.peer]
        if self._current.get(link.peer) is link:
            del self._current[link.peer]
            for sibling in siblings.values():
                self._elect(sibling)

    def establish(self, link: Link, *, peer_epoch: int, serial: int) -> None:
        """Mark a link as established after its Hello has arrived. Use it for sending from now on, unless a preferable
        link to the same peer exists.
        """
        link.is_established = True
        link.peer_epoch = peer_epoch
        if not link.outbound:
            link.serial = serial
        self._elect(link)

    def surplus(self, link: Link) -> list[Link]:
        """Return the duplicate links to `link.peer` that can be closed.

        The list is empty until the peer has received our Hello on the link that we keep.
        """
        current = self._current.get(link.peer)
        if current is None or not current.is_confirmed or len(self._of_peer[link.peer]) == 1:
            return []
        return [
            sibling
            for sibling in self._of_peer[link.peer].values()
            if sibling.is_established and sibling is not current
        ]

    def _elect(self, link: Link) -> None:
        current = self._current.get(link.peer)
        if link.is_established and (current is None or link.rank > current.rank):
            self._current[link.peer] = link
