"""The inputs and outputs of `Mesh`.

The agent translates socket events and local commands into inputs, and performs the outputs in order.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec import Struct

from gossip.fair_share import Lineage
from gossip.record import PathReport, Proofs
from gossip.types import LinkId, PeerName, Reason, Target


class LinkOpened(Struct, frozen=True):
    """A connection to `peer` has been opened, and both ends are authenticated."""

    link: LinkId
    """Identifier of the new link. It must not have been used before."""
    peer: PeerName
    address: str
    """The remote "ip:port". It appears in status output, and determines which links share a per-network limit."""
    outbound: bool
    """True if we dialled the peer, False if the peer dialled us."""
    target: Target | None
    """The address that we dialled, or None if the peer dialled us."""
    tcp_silence_s: Callable[[], float] | None = None
    """Returns the seconds since the connection last received a TCP acknowledgement, which tells a slow peer from a dead
    one. None if that is unknown, or if we dialled through a proxy, which would acknowledge for a dead peer too.
    """


class LinkClosed(Struct, frozen=True):
    """A connection has ended. This input is ignored if `Mesh` closed the link itself."""

    link: LinkId
    reason: Reason


class DialFailed(Struct, frozen=True):
    """A `Dial` has failed. The caller answers each `Dial` with exactly one `DialFailed` or `LinkOpened`."""

    target: Target
    reason: Reason


class FrameReceived(Struct, frozen=True):
    """A complete frame has arrived. The frames of a link must be passed in the order in which they were sent."""

    link: LinkId
    """The link on which the frame arrived. If the link is already closed, the frame is ignored."""
    frame: bytes
    """The encoded frame, at most FRAME_BYTES_MAX bytes. The agent rejects longer frames before reading them."""


class PublishSummary(Struct, frozen=True):
    """Sets the keys, endpoints and names in our record. Publishing unchanged values has no effect."""

    summary: bytes
    """This peer's encoded keys, endpoints and names, at most SUMMARY_BYTES_MAX bytes. The gossip package does not
    interpret them.
    """
    proofs: Proofs = ()
    """Our membership proofs, one for each accepted cluster secret. A change means that the secret was rotated, so the
    proofs of all peers are checked again.
    """


class PublishAddresses(Struct, frozen=True):
    """Sets the statement in our record, which lists the address blocks that we own or have transferred. Publishing an
    unchanged statement has no effect.
    """

    addresses: bytes
    """This peer's encoded statement of the blocks that it owns or has transferred, at most ADDRESSES_BYTES_MAX bytes.
    The gossip package does not interpret it.
    """


class ConnectTargets(Struct, frozen=True):
    """Adds targets and dials them immediately, regardless of backoff. A target is redialled whenever its link ends."""

    targets: tuple[Target, ...]
    """The addresses to add. They may include existing targets."""
    replace: bool
    """If True, all other targets are removed. Their links stay open."""


class ForgetTargets(Struct, frozen=True):
    """Removes targets without closing their links. Unknown targets are ignored."""

    targets: tuple[Target, ...]


class TargetResolved(Struct, frozen=True):
    """Reports that a target's name resolves to several hosts. The addresses are dialled in addition to the target, and
    replace any that were reported earlier.
    """

    target: Target
    addresses: tuple[Target, ...]


class GossipNews(Struct, frozen=True):
    """Sends `payload` to all neighbours.

    It is not forwarded automatically. A receiver that has not seen it before passes it on with another GossipNews.
    """

    channel: str
    """The topic on which to broadcast the message. It must have been registered with `Mesh.register`."""
    payload: bytes
    """The message to broadcast, at most PAYLOAD_BYTES_MAX bytes."""


class SendUnicast(Struct, frozen=True):
    """Sends a signed message to a single peer, through other peers if necessary. If there is no route, the message is
    dropped and counted.
    """

    channel: str
    """The topic of the message, which tells the recipient how to handle it. It must have been registered with
    `Mesh.register`.
    """
    destination: PeerName
    """The recipient, which may be this peer itself."""
    payload: bytes
    """The message to send, at most PAYLOAD_BYTES_MAX bytes."""


class PublishDocument(Struct, frozen=True):
    """Sets this peer's document. Publishing unchanged content has no effect.

    Peers store documents only for peers that own addresses, so ours is held back until we own some.
    """

    content: bytes
    """The document's content, as opaque bytes. The maximum size is DOCUMENT_BYTES_MAX."""


class NameDormant(Struct, frozen=True):
    """Tells the gossip layer which peers are not expected back soon, so that it dials them only rarely."""

    peers: frozenset[PeerName]


class NameOwners(Struct, frozen=True):
    """Tells the gossip layer which peers own addresses.

    Peers that own no addresses get less storage: their documents are not stored, and only a limited number of their
    records are.
    """

    peers: frozenset[PeerName]
    """The peers that own addresses. An empty set means that they are not known yet, so no peer's record is evicted for
    lack of addresses.
    """
    lineages: Mapping[PeerName, Lineage] = {}
    """Maps each peer that owns addresses to its lineage, so that CPU and memory limits can count related peers
    together. A peer without an entry is counted on its own.
    """


class ReportPaths(Struct, frozen=True):
    """Sets the list of peers to which we have no direct path, which is published in our record. An unchanged list has
    no effect.
    """

    reports: tuple[PathReport, ...]
    """One report for each peer to which we have no direct path, most important first. Reports beyond the limit for a
    record (REPORTS_MAX) are dropped.
    """


class LinkBlocked(Struct, frozen=True):
    """The remote end of a link is reading too slowly. Until `LinkFree`, only heartbeats and unicasts are sent to it."""

    link: LinkId


class LinkFree(Struct, frozen=True):
    """The remote end of a link has caught up after reading too slowly. It is now sent the latest state of everything
    that changed in the meantime.
    """

    link: LinkId


Input = (
    LinkOpened
    | LinkClosed
    | DialFailed
    | FrameReceived
    | PublishSummary
    | PublishAddresses
    | PublishDocument
    | ConnectTargets
    | ForgetTargets
    | TargetResolved
    | GossipNews
    | SendUnicast
    | NameDormant
    | NameOwners
    | ReportPaths
    | LinkBlocked
    | LinkFree
)


class Dial(Struct, frozen=True):
    """Tells the caller to connect to `target`, authenticate, and report the result as LinkOpened or DialFailed."""

    target: Target


class SendFrame(Struct, frozen=True):
    """Tells the caller to send `frame` over a link, after all earlier frames."""

    link: LinkId
    frame: bytes
    """The encoded frame, at most FRAME_BYTES_MAX bytes."""


class CloseLink(Struct, frozen=True):
    """Tells the caller to flush the queued frames of a link and then close it."""

    link: LinkId
    reason: str
    """Human-readable reason for closing the link."""


class PeerChanged(Struct, frozen=True):
    """A peer's record was added, changed or removed, or the peer became reachable or unreachable."""

    peer: PeerName


class DocumentChanged(Struct, frozen=True):
    """A peer's document was added, changed or removed. `Mesh.document` returns the current content."""

    peer: PeerName


class Delivered(Struct, frozen=True):
    """A message has arrived on a registered channel. Only unicasts are guaranteed not to be delivered twice."""

    channel: str
    source: PeerName
    """The peer that signed the message if it is a unicast, and otherwise the neighbour that forwarded it."""
    payload: bytes
    """The message that a peer sent. When a neighbour resynchronises with us after missed updates, this is instead its
    full state for the gossip topic.
    """
    unicast: bool
    """True if the message was addressed to this peer alone."""


class Recalled(Struct, frozen=True):
    """A neighbour has sent back a record that we wrote in an earlier run.

    If our disk was restored from a backup, this record may list our address blocks more accurately than the disk does.
    """

    addresses: bytes
    """The encoded statement of our address blocks, from the record that we wrote in an earlier run."""
    is_member: bool
    """True if the record from our earlier run contains a proof of a cluster secret that is still accepted."""


class Excess(Struct, frozen=True):
    """A shared limit was exceeded in the last few seconds."""

    largest: Lineage
    """The lineage of the peer, or group of peers, that used most of the exhausted resource. It is empty if no lineage
    stands out.
    """
    what: str
    """Human-readable plural noun for the limited resource, such as "records"."""


class Persist(Struct, frozen=True):
    """`Mesh.snapshot()` has changed and should be written to disk. The write may safely be delayed."""


Output = Dial | SendFrame | CloseLink | PeerChanged | DocumentChanged | Delivered | Recalled | Excess | Persist
