"""Copies of the state of `Mesh` for the caller: peers, links, targets, counters."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from gossip.record import PathReport, Proofs
from gossip.types import LinkId, PeerName, Reason, Target


class TargetPhase(StrEnum):
    """The phase of a target. `targets.py` has the transitions."""

    WAITING = "waiting"
    """It is dialled after its back-off."""
    DIALLING = "dialling"
    LINKED = "linked"
    """There is a link to the peer that was found there, whoever dialled it."""
    REACHED = "reached"
    """The link was closed because there are enough links. It is dialled again if the peer becomes unreachable."""
    OURSELVES = "ourselves"
    """It leads to this peer, or to another machine with its identity. It is dialled only on a new request."""


class LinkView(Struct, frozen=True, kw_only=True):
    link: LinkId
    peer: PeerName
    address: str
    """The remote "ip:port"."""
    outbound: bool
    """True if we dialled."""
    established: bool
    """True after a Hello with a common wire version."""
    wire: int
    """The wire version that both ends speak; 0 until established."""
    features: tuple[str, ...]
    """Additional features that both ends have, sorted."""
    is_suspect: bool
    """True while the peer is silent and others are asked about it."""
    rtt_s: float | None
    """The smoothed round-trip time in seconds; None before the first answer."""
    opened_at: float
    """In monotonic seconds."""
    last_heard: float
    """When the last frame arrived, in monotonic seconds."""


class TargetView(Struct, frozen=True, kw_only=True):
    target: Target
    phase: TargetPhase
    peer: PeerName | None
    """The peer that was last found there."""
    attempts: int
    """Dials in a row without a lasting link."""
    reason: Reason | None
    """Why the last dial or link ended."""
    next_dial_at: float | None
    """In monotonic seconds; None unless waiting."""
    peers: tuple[PeerName, ...] = ()
    """All peers that were found there. If a name has several addresses, the other fields describe the best one."""


class PeerView(Struct, frozen=True, kw_only=True):
    """One peer as this peer sees it."""

    name: PeerName
    summary: bytes | None
    """What it publishes about itself; None while its record is unknown."""
    epoch: int
    """The number of its run; 0 while unknown."""
    version: int
    """The number of its record in this run; 0 while unknown."""
    is_member: bool
    """Whether it has proven its membership. Messages of other peers are ignored."""
    proofs: Proofs
    addresses: bytes
    """What it publishes about addresses (`PublishAddresses`). For a former member, the last version that counts."""
    reachable: bool
    """True if there is a route to it."""
    hops: int | None
    """The number of links on the shortest route; 0 for this peer itself, None if unreachable."""
    next_hop: PeerName | None
    """The first neighbour on this route; None for this peer itself, or if unreachable."""
    linked: LinkView | None
    """Our own link to it."""
    last_heard: float | None
    """When a frame or a new record of it arrived last, or when it was last reachable, in monotonic seconds. None: not
    since our start.
    """
    links: tuple[PeerName, ...]
    """Its neighbours, sorted."""
    reports: tuple[PathReport, ...]
    """The peers to which its packets have no direct path."""
    dial_failure: Reason | None
    """Why our last dial or link to it failed; None if none has since its last record."""
    found_instead: PeerName | None = None
    """The other peer that answered at one of its addresses; None if there was none since its last record."""


class CloneView(Struct, frozen=True, kw_only=True):
    """Another machine with our identity, because the state folder or the whole disk was copied."""

    times: int
    """How many of its records or links have arrived."""
    last_at: float
    """When the last one arrived, in monotonic seconds."""
    summary: bytes | None
    """What it publishes about itself; None if only a link is known."""
    address: str | None
    """The "ip:port" of its link with us; None if it has none."""
    epoch: int | None = None
    """The number of its run, from that link."""


class Counters(Struct):
    """Problems since the start. All of them are harmless, but growing numbers need attention."""

    violations: int = 0
    """Links closed because the other end broke the protocol."""
    forged: int = 0
    """Records or unicasts with an invalid signature or name."""
    malformed: int = 0
    """Records with a valid signature but an unreadable body."""
    stale: int = 0
    """Records older than the stored one."""
    refused: int = 0
    """Records for which there was no room."""
    overtaken: int = 0
    """Records in our name that we did not write in this run: from a restored backup or a cloned machine."""
    hurried: int = 0
    """Frames, records and unicasts beyond a rate limit. A later record is accepted."""
    collided: int = 0
    """Records of two different keys with the same peer name."""
    strangers: int = 0
    """Unicasts of peers that have not proven their membership yet."""
    replayed: int = 0
    """Unicasts that had been received before."""
    unroutable: int = 0
    """Unicasts without a route, or over too many hops."""
    unregistered: int = 0
    """Messages for unknown channels."""
    oversized: int = 0
    """Channel states that were not sent because they exceed PAYLOAD_BYTES_MAX."""
