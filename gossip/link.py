"""Links between peers: their state, and which one is used if there are several to one peer.

A link has three stages:

- *opened*: the agent has authenticated the other end.
- *established*: its Hello has arrived.
- *confirmed*: another frame has arrived, so the other end has our Hello, too.

If two peers dial each other at once, there are two links. The *current* one is used for sending. Both ends choose it by
the same numbers (`Link.rank`): first the newer run of the other end, then the link dialled by the smaller name, then
the later dial. The others are closed only when the current one is confirmed. By then the other end has chosen the same
link, so neither end ever believes that the peer is gone.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from ipaddress import IPv6Address
from math import inf

from msgspec import Struct, field

from gossip.record import Rank
from gossip.token_bucket import TokenBucket
from gossip.types import LinkId, PeerName
from gossip.views import LinkView

LINKS_MAX = 64
"""About log2 N are wanted, plus the targets. Each one costs a socket, TLS buffers and a heartbeat."""

LINKS_PER_PEER_MAX = 8
"""Only one is kept. There are more after simultaneous dials, and after restarts whose old links are not closed yet."""

HEARTBEAT_INTERVAL_S = 1.75
"""The peer that dialled sends a ping, and the other end answers. So both hear something within this time."""

SUSPECT_PING_INTERVAL_S = 0.5
"""Both ends ping a suspect peer this often."""

ANSWER_INTERVAL_S = 0.5
"""On one link, requests of one kind are answered at most this often. An answer may be a thousand times as large."""

REPEATS_MAX, REPEAT_INTERVAL_S = 3, 30.0
"""The same two different hashes are answered so many times, and then only once in this time. Peers whose limits are
full keep different things, so their hashes stay different.
"""

DOCUMENT_BYTES_BURST = 4 * 1024 * 1024
"""Bytes of documents that one link may request at once. A mesh with 1,000 hosts and 110,000 pods has 4 MiB."""

DOCUMENT_BYTES_PER_SECOND = 512 * 1024
"""After the burst."""

FAILED_CHECKS_BURST = 64
"""Records that one link may bring at once whose signature is checked for nothing. An honest neighbour brings one: ours,
of an earlier run. A frame has room for thousands, and their check would take half a second.
"""

FAILED_CHECKS_PER_SECOND = 1.0
"""After the burst."""

RTT_WEIGHT = 1 / 8
"""The weight of a new sample, as for SRTT in RFC 6298 section 2."""

RTT_US_MAX = 2**32
"""More than an hour."""

PINGS_MAX = 8
"""Unanswered pings that are remembered: more than are sent before a link is closed."""


@lru_cache(maxsize=1024)
def network_of(address: str) -> str:
    """Return the network that one machine has at least: an IPv4 address, or an IPv6 /64 (RFC 6177). `address` has a
    port.
    """
    host = address.rpartition(":")[0].strip("[]")
    return f"{IPv6Address(int(IPv6Address(host)) >> 64 << 64)}/64" if ":" in host else host


class Link(Struct, eq=False, kw_only=True):
    """One link, and what is known of its other end."""

    ident: LinkId
    peer: PeerName
    address: str
    outbound: bool
    serial: int
    """The dialling peer's number for this dial; 0 until the Hello if the other end dialled."""
    is_dialled_by_smaller: bool
    opened_at: float
    heard_at: float
    peer_epoch: int = -1
    is_established: bool = False
    is_confirmed: bool = False
    rtt_s: float | None = None
    ping_at: float = 0.0
    ping_number: int = 0
    pings: dict[int, float] = field(default_factory=dict)
    """When each unanswered ping was sent, by its number."""
    pending: dict[PeerName, None] = field(default_factory=dict)
    """The peers whose records are new for the other end. A set, so only the newest record of each is sent."""
    is_blocked: bool = False
    """The other end does not read fast enough. Only heartbeats and unicasts are sent."""
    pending_channels: dict[str, None] = field(default_factory=dict)
    """Channels with news while the link was blocked. Their whole state is sent afterwards."""
    answered_at: dict[str, float] = field(default_factory=dict)
    state_hashes_skipped: int = -1
    """Differing state hashes in a row that were not answered, because records were still on their way. -1 before the
    first one, which is always answered: a new peer needs all records.
    """
    forged: int = 0
    """How many forged records it has brought."""
    failed_checks: TokenBucket = field(
        default_factory=lambda: TokenBucket(capacity=FAILED_CHECKS_BURST, per_second=FAILED_CHECKS_PER_SECOND)
    )
    """Limits the records whose signature is checked for nothing."""
    document_bytes: TokenBucket = field(
        default_factory=lambda: TokenBucket(capacity=DOCUMENT_BYTES_BURST, per_second=DOCUMENT_BYTES_PER_SECOND)
    )
    """Limits the documents that it may request."""
    early_documents: dict[PeerName, Rank] = field(default_factory=dict)
    """The documents that it has announced before their origins were known as owners."""
    missed_at: float = -inf
    """When it last did not send a document that it was asked for."""
    differences: dict[str, tuple[bytes, int]] = field(default_factory=dict)
    """For each kind of hash: the last two that differed, and how often they were answered."""
    wire: int = 0
    """The wire version that both ends speak; 0 until the Hello."""
    features: frozenset[str] = frozenset()
    """Additional features that both ends have."""
    is_surplus: bool = False
    """It is being closed only because there are enough links."""
    is_redirected: bool = False
    """The other end has closed it and named other peers to dial."""
    suspicion: int = 0
    """The number of our suspicion (`failure_detector.py`); 0 if there is none."""
    acked_by: PeerName | None = None
    """A peer that hears the neighbour while we do not."""
    requesters: dict[PeerName, int] = field(default_factory=dict)
    """The peers that wait for an ack about this neighbour, with the number of their suspicion."""

    @property
    def rank(self) -> tuple[int, bool, int]:
        """The greatest rank decides which link to a peer is current. Both ends compute the same order."""
        return (self.peer_epoch, self.is_dialled_by_smaller, self.serial)

    def may_answer(self, kind: str, now: float) -> bool:
        """Return whether a request of this kind may be answered now. If so, it counts as answered."""
        if now - self.answered_at.get(kind, -ANSWER_INTERVAL_S) < ANSWER_INTERVAL_S:
            return False
        self.answered_at[kind] = now
        return True

    def may_repair(self, kind: str, hashes: bytes, now: float) -> bool:
        """The same for a hash that differs from ours. `hashes` are both."""
        last, repeats = self.differences.get(kind, (b"", 0))
        repeats = repeats if hashes == last else 0
        is_due = repeats < REPEATS_MAX or now >= self.answered_at[kind] + REPEAT_INTERVAL_S
        if is_answered := is_due and self.may_answer(kind, now):
            self.differences[kind] = hashes, repeats + 1
        return is_answered

    def ping_due_at(self) -> float:
        """Return when our next ping is due; infinity if the other end sends the pings."""
        return self.ping_at if self.outbound or self.suspicion else inf

    def next_ping(self, now: float) -> int:
        """Count a ping that is sent now, and return its number."""
        self.ping_number += 1
        self.ping_at = now + (SUSPECT_PING_INTERVAL_S if self.suspicion else HEARTBEAT_INTERVAL_S)
        self.pings[self.ping_number] = now
        if len(self.pings) > PINGS_MAX:
            del self.pings[next(iter(self.pings))]
        return self.ping_number

    def pong(self, number: int, now: float) -> None:
        """Use the answer to a ping as a sample of the round-trip time. Unknown numbers are ignored."""
        sent_at = self.pings.pop(number, None)
        if sent_at is None:
            return
        sample_s = now - sent_at
        self.rtt_s = sample_s if self.rtt_s is None else self.rtt_s + RTT_WEIGHT * (sample_s - self.rtt_s)

    def learn_rtt(self, rtt_us: int) -> None:
        """Use the round-trip time that the other end has measured, if we do not measure it ourselves."""
        if rtt_us and not self.outbound:
            self.rtt_s = rtt_us / 1e6

    def rtt_us(self) -> int:
        """Return the round-trip time for the other end, in microseconds; 0 if unknown."""
        return 0 if self.rtt_s is None else min(round(self.rtt_s * 1e6), RTT_US_MAX)

    def view(self) -> LinkView:
        return LinkView(
            link=self.ident,
            peer=self.peer,
            address=self.address,
            outbound=self.outbound,
            established=self.is_established,
            wire=self.wire,
            features=tuple(sorted(self.features)),
            is_suspect=bool(self.suspicion),
            rtt_s=self.rtt_s,
            opened_at=self.opened_at,
            last_heard=self.heard_at,
        )


def count_networks(links: Iterable[Link]) -> int:
    """Return how many different networks these links lead to. One machine could run many invented peers."""
    return len({network_of(link.address) for link in links})


class LinkTable:
    """All links, by number and by peer."""

    def __init__(self) -> None:
        self._links: dict[LinkId, Link] = {}
        self._of_peer: dict[PeerName, dict[LinkId, Link]] = {}
        self._current: dict[PeerName, Link] = {}

    def __len__(self) -> int:
        return len(self._links)

    def __iter__(self) -> Iterator[Link]:
        return iter(tuple(self._links.values()))

    def get(self, ident: LinkId) -> Link | None:
        """Return the link with this number; None if it has ended."""
        return self._links.get(ident)

    def current(self, peer: PeerName) -> Link | None:
        """Return the link that is used for sending to `peer`; None if none is established."""
        return self._current.get(peer)

    def currents(self) -> tuple[Link, ...]:
        """Return the current link to each neighbour."""
        return tuple(self._current.values())

    def neighbours(self) -> tuple[PeerName, ...]:
        """Return the peers with an established link, sorted."""
        return tuple(sorted(self._current))

    def is_linked(self, peer: PeerName) -> bool:
        """Return whether there is any link to `peer`, even if it is not established yet."""
        return peer in self._of_peer

    def count(self, peer: PeerName) -> int:
        """Return the number of links to `peer`."""
        return len(self._of_peer.get(peer, {}))

    def peers(self) -> tuple[PeerName, ...]:
        """Return the peers with any link."""
        return tuple(self._of_peer)

    def add(self, link: Link) -> None:
        """Add a link that was opened."""
        assert link.ident not in self._links, f"link {link.ident} was opened twice"
        self._links[link.ident] = link
        self._of_peer.setdefault(link.peer, {})[link.ident] = link

    def remove(self, link: Link) -> None:
        """Remove a link. If there is another established one to the same peer, it becomes current."""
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
        """The Hello of the other end has arrived."""
        link.is_established = True
        link.peer_epoch = peer_epoch
        if not link.outbound:
            link.serial = serial
        self._elect(link)

    def surplus(self, link: Link) -> list[Link]:
        """Return the other links to the same peer that can be closed now."""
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
