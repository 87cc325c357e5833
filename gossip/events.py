"""The inputs and the outputs of `Mesh`.

The agent turns sockets and timers into inputs, and performs the outputs in order.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from gossip.fair_share import Lineage
from gossip.record import PathReport, Proofs
from gossip.types import LinkId, PeerName, Reason, Target


class LinkOpened(Struct, frozen=True):
    """There is a connection to `peer`, and both ends are authenticated."""

    link: LinkId
    """A number that was never used before."""
    peer: PeerName
    address: str
    """The remote "ip:port", for people."""
    outbound: bool
    """True if we dialled."""
    target: Target | None
    """The address that we dialled; None if the peer dialled us."""


class LinkClosed(Struct, frozen=True):
    """A connection has ended. This is ignored for a link that `Mesh` itself has closed."""

    link: LinkId
    reason: Reason


class DialFailed(Struct, frozen=True):
    """A `Dial` has failed. Each `Dial` gets one answer: this or `LinkOpened`."""

    target: Target
    reason: Reason


class FrameReceived(Struct, frozen=True):
    """A complete frame has arrived. The frames of a link must come in the order in which they were sent."""

    link: LinkId
    """Frames of a closed link are ignored."""
    frame: bytes
    """At most FRAME_BYTES_MAX bytes. The agent rejects longer ones before it reads them."""


class PublishSummary(Struct, frozen=True):
    """Set the summary in our record. The same again does nothing."""

    summary: bytes
    """Only bytes for this package; at most SUMMARY_BYTES_MAX."""
    proofs: Proofs = ()
    """Membership proofs, one for each accepted cluster secret. If they change, the secret was changed, and all peers
    have to prove their membership again.
    """


class PublishAddresses(Struct, frozen=True):
    """Set what our record says about addresses (`PeerView.addresses`). The same again does nothing."""

    addresses: bytes
    """Only bytes for this package; at most ADDRESSES_BYTES_MAX."""


class ConnectTargets(Struct, frozen=True):
    """Add targets and dial them now, without waiting for a back-off. Dial them again whenever their link ends."""

    targets: tuple[Target, ...]
    """Known ones may be among them."""
    replace: bool
    """True: remove all other targets. Their links stay."""


class ForgetTargets(Struct, frozen=True):
    """Remove targets. Their links stay. Unknown targets are ignored."""

    targets: tuple[Target, ...]


class TargetResolved(Struct, frozen=True):
    """A target is a name of several hosts. Dial each of these addresses, too, in place of the former ones."""

    target: Target
    addresses: tuple[Target, ...]


class GossipNews(Struct, frozen=True):
    """Send `payload` to all neighbours. A peer for which it is new sends it on with a GossipNews of its own."""

    channel: str
    """A registered channel."""
    payload: bytes
    """At most PAYLOAD_BYTES_MAX bytes."""


class SendUnicast(Struct, frozen=True):
    """Send a signed message to one peer, over the links of other peers if necessary. Without a route it is dropped and
    counted.
    """

    channel: str
    """A registered channel."""
    destination: PeerName
    """This peer itself is allowed."""
    payload: bytes
    """At most PAYLOAD_BYTES_MAX bytes."""


class PublishDocument(Struct, frozen=True):
    """Set the document of this peer. Others get it as soon as this peer owns addresses. The same again does nothing."""

    content: bytes
    """Only bytes for this package; at most DOCUMENT_BYTES_MAX."""


class NameOwners(Struct, frozen=True):
    """Set the peers that own addresses. Of other peers, only some are remembered, and without their documents."""

    peers: frozenset[PeerName]
    """While it is empty, all peers are remembered."""
    lineages: Mapping[PeerName, Lineage] = {}
    """With whom each one counts in shared limits (`fair_share.py`). A missing one counts alone."""


class ReportPaths(Struct, frozen=True):
    """Set the peers to which our packets have no direct path. Our record names them. The same again does nothing."""

    reports: tuple[PathReport, ...]
    """The most important ones first: a record has room for REPORTS_MAX."""


class LinkBlocked(Struct, frozen=True):
    """The other end of a link does not read fast enough. Until `LinkFree`, it gets only heartbeats and unicasts."""

    link: LinkId


class LinkFree(Struct, frozen=True):
    """The other end of a link reads again. It gets the newest state of all that has changed meanwhile."""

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
    | NameOwners
    | ReportPaths
    | LinkBlocked
    | LinkFree
)


class Dial(Struct, frozen=True):
    """Connect to `target`, authenticate, and answer with LinkOpened or DialFailed."""

    target: Target


class SendFrame(Struct, frozen=True):
    """Send `frame` over a link, after all frames before it."""

    link: LinkId
    frame: bytes
    """At most FRAME_BYTES_MAX bytes."""


class CloseLink(Struct, frozen=True):
    """Send the frames that wait for the link, then close it."""

    link: LinkId
    reason: str
    """For people."""


class PeerChanged(Struct, frozen=True):
    """The record of a peer is new or changed, or it has become reachable or unreachable."""

    peer: PeerName


class DocumentChanged(Struct, frozen=True):
    """The document of a peer is new, changed or forgotten. `Mesh.document` returns it."""

    peer: PeerName


class Delivered(Struct, frozen=True):
    """A message for a registered channel. Except for unicasts, the same message may come more than once."""

    channel: str
    source: PeerName
    """Unicast: the peer that signed it. Otherwise: the neighbour that sent it on."""
    payload: bytes
    """The message, or the whole `state()` of the neighbour's Gossiper."""
    unicast: bool
    """True if it was sent to this peer only."""


class Recalled(Struct, frozen=True):
    """A neighbour has returned a record that we wrote in an earlier run. It matters if our disk was restored from a
    backup.
    """

    addresses: bytes
    """As in `PublishAddresses`."""
    is_member: bool
    """Whether that record proves our membership with a cluster secret that is accepted now."""


class Excess(Struct, frozen=True):
    """A limit has refused something in the last seconds."""

    largest: Lineage
    """Its largest user."""
    what: str
    """What it limits, in the plural, for people."""


class Persist(Struct, frozen=True):
    """`snapshot()` has changed and should be written to disk. A delay does no harm."""


Output = Dial | SendFrame | CloseLink | PeerChanged | DocumentChanged | Delivered | Recalled | Excess | Persist
