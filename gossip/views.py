"""The read-only types in which `Mesh` reports its peers, links, targets and counters."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from gossip.record import PathReport, Proofs
from gossip.types import LinkId, PeerName, Reason, Target


class TargetPhase(StrEnum):
    """The connection state of a target. `targets.py` lists the transitions."""

    WAITING = "waiting"
    """The target will be dialled when its backoff expires."""
    DIALLING = "dialling"
    LINKED = "linked"
    """There is a link to the peer that was found at the target, regardless of which end dialled."""
    REACHED = "reached"
    """The target's link was closed because one end had too many links. The target is dialled again only if its peer can
    no longer be reached through other peers.
    """
    OURSELVES = "ourselves"
    """The target is this peer itself, or another machine with our identity. It is dialled again only on explicit
    request.
    """


class LinkView(Struct, frozen=True, kw_only=True):
    link: LinkId
    peer: PeerName
    address: str
    """The remote "ip:port"."""
    outbound: bool
    """True if we dialled the peer, False if the peer dialled us."""
    established: bool
    """True once the peer has sent a Hello with a compatible wire version."""
    is_suspect: bool
    """True while the peer has been silent for so long that it must be slow, dead or cut off."""
    rtt_s: float | None
    """The smoothed round-trip time in seconds, or None until it has been measured."""
    opened_at: float
    """Time at which the link was opened, in monotonic seconds."""
    last_heard: float
    """Time at which the last frame arrived, in monotonic seconds."""


class TargetView(Struct, frozen=True, kw_only=True):
    target: Target
    phase: TargetPhase
    peer: PeerName | None
    """The peer that last answered at this target, or None if no peer has."""
    attempts: int
    """Number of consecutive dials that did not result in a lasting link."""
    reason: Reason | None
    """The reason why the last dial failed or the last link ended, if any."""
    next_dial_at: float | None
    """Time of the next dial in monotonic seconds, or None unless the phase is WAITING."""
    peers: tuple[PeerName, ...] = ()
    """All peers that answered at this target. If the target resolves to several addresses, the other fields describe
    the best-connected address.
    """


class PeerView(Struct, frozen=True, kw_only=True):
    """What this peer knows about a peer of the mesh, which may be itself."""

    name: PeerName
    summary: bytes | None
    """The encoded keys, endpoints and names from the peer's record, or None while its record is unknown."""
    epoch: int
    """The number of the peer's current run, or 0 while its record is unknown."""
    version: int
    """The version of the peer's record within its epoch, or 0 while its record is unknown."""
    is_member: bool
    """True if the peer has proven its membership. Unicasts from non-members are ignored."""
    proofs: Proofs
    addresses: bytes
    """The encoded statement from the peer's record, which lists the blocks that it owns or has transferred. If the peer
    is no longer a member, this is the last statement that was accepted.
    """
    reachable: bool
    """True if there is a route to the peer over the links of the mesh."""
    hops: int | None
    """Number of links on the shortest route: 0 for this peer itself, and None if the peer is unreachable."""
    next_hop: PeerName | None
    """The first neighbour on the shortest route, or None for this peer itself and for an unreachable peer."""
    linked: LinkView | None
    """Our direct link to the peer, or None if no link is established."""
    last_heard: float | None
    """The last time that the peer sent us a frame, published a new record or became unreachable, in monotonic seconds.
    None if none of these has happened in this run.
    """
    links: tuple[PeerName, ...]
    """The sorted names of the neighbours that the peer lists in its record."""
    reports: tuple[PathReport, ...]
    """The hosts that the peer cannot reach directly, according to its record, each with the reason and any relay."""
    dial_failure: Reason | None
    """The reason why our last dial or link to the peer failed, or None if nothing has failed since its record changed.
    """
    found_instead: PeerName | None = None
    """The name of a different peer that answered when we dialled the peer described here. None if that has not happened
    since the described peer's record last changed.
    """


class CloneView(Struct, frozen=True, kw_only=True):
    """Describes a clone: another machine that has our identity because the state directory or disk was copied."""

    times: int
    """Number of records and links that we have seen from the other machine with our identity."""
    last_at: float
    """Time at which the other machine with our identity was last seen, in monotonic seconds."""
    summary: bytes | None
    """The encoded keys, endpoints and names that the other machine with our identity publishes, or None if we have seen
    none of its records.
    """
    address: str | None
    """The remote "ip:port" of our link to the other machine with our identity, or None if we have seen only its
    records.
    """
    epoch: int | None = None
    """The epoch that the other machine with our identity announced on a link to us, or None if there was no link."""


class Counters(Struct):
    """Error counts since the start of this run. Occasional errors are harmless, but steady growth needs attention."""

    violations: int = 0
    """Number of links that were closed because the remote end violated the protocol."""
    forged: int = 0
    """Number of records, documents and direct messages whose signature is invalid, or whose key does not match the name
    of their author.
    """
    malformed: int = 0
    """Number of records with a valid signature but an unusable body."""
    stale: int = 0
    """Number of received records that were older than the stored record."""
    refused: int = 0
    """Number of records that were dropped because a storage limit was reached."""
    overtaken: int = 0
    """Number of records in our name that we did not write in this run. They indicate a restored backup or a clone."""
    hurried: int = 0
    """Number of frames, records and unicasts that were dropped by a rate limit. Dropped records are fetched again
    later.
    """
    collided: int = 0
    """Number of records that were dropped because their public key hashes to the same peer name as a different key that
    we saw first.
    """
    strangers: int = 0
    """Number of unicasts that were dropped because their source is not known to be a member."""
    replayed: int = 0
    """Number of unicasts that were dropped as duplicates."""
    unroutable: int = 0
    """Number of unicasts that were dropped because they had no route or exceeded the hop limit."""
    unregistered: int = 0
    """Number of messages that were dropped because their channel is not registered."""
    oversized: int = 0
    """Number of times that the full state of a gossip topic was not sent to a neighbour because it was too large for a
    frame.
    """
