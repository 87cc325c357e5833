"""`Mesh`: a single peer's side of the gossip protocol, as a sans-I/O state machine.

The caller passes inputs to `receive`, calls `tick` at `deadline()`, and performs `outputs()` after each of these calls.
Time is passed in as `now`, in monotonic seconds, and randomness as `rng`.

The components are in these modules:

    context.py            holds the state that all components share
    link_manager.py       opens, monitors and closes links; link.py holds the state of a link
    heartbeat.py          says how often a link is pinged, and how long it may be silent
    failure_detector.py   decides which silent neighbours are dead, with timeouts from adaptive_timeout.py
    dialer.py             dials configured addresses (targets.py) and other known peers (discovery.py)
    link_trimmer.py       closes surplus links
    own_record.py         writes our record when its content changes
    record_store.py       stores the newest record of each peer
    record_sync.py        pushes new records and channel messages, and repairs missed updates
    document_sync.py      replicates documents; wanted_documents.py chooses the neighbour to fetch from
    shares.py             enforces the limits that all peers share, with the algorithms in fair_share.py
    router.py             computes reachability and next hops, and forwards unicasts
    frame_handler.py      dispatches the frames that other peers send
    clone_watch.py        detects another machine with our identity

An invalid frame from another peer never raises an exception. It is dropped and counted, and may close the link. The
agent decides who may join, by authenticating links and checking membership proofs.
"""

from __future__ import annotations

import random
from math import inf
from typing import Annotated, assert_never

import msgspec
from msgspec.structs import replace

from gossip import events, wire
from gossip.context import Context
from gossip.dialer import Dialer
from gossip.document import Document
from gossip.document_sync import DocumentSync
from gossip.errors import SnapshotCorrupt
from gossip.frame_handler import FrameHandler
from gossip.link import LINKS_MAX, Link
from gossip.link_manager import LinkManager
from gossip.record import IsMember, Record, Signer, Verify
from gossip.record_store import Merged
from gossip.record_sync import Gossiper, RecordSync
from gossip.router import Router
from gossip.targets import TARGETS_MAX
from gossip.types import MeshOptions, PeerName, Target
from gossip.views import CloneView, Counters, LinkView, PeerView, TargetView

SNAPSHOT_FORMAT = 1

STALL_S = 0.25
"""If a timer fires more than this late, the process is considered to have stalled. Link timeouts are then extended by
the length of the stall.
"""

SLOWDOWN_PEERS_MIN = 10
"""Minimum mesh size at which a busy host delays gossip. In a smaller mesh, gossip causes too little load for a delay to
help.
"""

REPAIR_INTERVAL_S = 3.0
"""Interval between anti-entropy rounds, in which a state hash is sent to a random neighbour to find missed updates."""

IDLE_AFTER_S = 30.0
"""Time without a change after which anti-entropy slows down. An update can only be missed while something changes."""

IDLE_REPAIR_INTERVAL_S = 60.0
"""Interval between anti-entropy rounds from then on."""

REPAIR_JITTER = 0.2
"""Fraction by which the anti-entropy interval varies at random, so that peers do not synchronise."""

NetworkEvent = events.LinkOpened | events.LinkClosed | events.LinkBlocked | events.LinkFree | events.DialFailed
"""The inputs that report network events other than received frames."""

Command = (
    events.PublishSummary
    | events.PublishAddresses
    | events.PublishDocument
    | events.ConnectTargets
    | events.ForgetTargets
    | events.TargetResolved
    | events.GossipNews
    | events.SendUnicast
    | events.NameDormant
    | events.NameOwners
    | events.ReportPaths
)
"""The inputs to `Mesh.receive` that are commands from the local host, as opposed to network events."""


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The state that is persisted for the next run. Everything except the targets can also be recovered from other
    peers.
    """

    format: int
    records: Annotated[tuple[Record, ...], msgspec.Meta(max_length=wire.RECORDS_MAX)]
    """All known records. Our own record is included so that the next run starts with a higher epoch."""
    targets: Annotated[tuple[Target, ...], msgspec.Meta(max_length=TARGETS_MAX)]
    documents: Annotated[tuple[Document, ...], msgspec.Meta(max_length=wire.RECORDS_MAX)] = ()


def decode_snapshot(encoded: bytes) -> Snapshot:
    """Decode the result of `Mesh.snapshot`. Raises SnapshotCorrupt if it is malformed or has an unsupported format."""
    try:
        snapshot = msgspec.msgpack.decode(encoded, type=Snapshot)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise SnapshotCorrupt(f"not a gossip snapshot: {error}") from error
    if snapshot.format != SNAPSHOT_FORMAT:
        raise SnapshotCorrupt(f"gossip snapshot of format {snapshot.format}, this release reads {SNAPSHOT_FORMAT}")
    return snapshot


class Mesh:
    """The gossip state machine of a single peer, and that peer's view of the mesh."""

    def __init__(
        self,
        *,
        signer: Signer,
        verify: Verify,
        is_member: IsMember,
        epoch: int,
        options: MeshOptions,
        rng: random.Random,
        snapshot: bytes | None,
        now: float,
    ) -> None:
        """Start a run of this peer. Call `outputs()` afterwards, because starting may already produce actions for the
        caller to carry out.

        `epoch` numbers this run, and must be higher than in any earlier run with the same identity. Raises
        SnapshotCorrupt if `snapshot` cannot be decoded.
        """
        context = Context(signer=signer, verify=verify, is_member=is_member, epoch=epoch, options=options, rng=rng)
        self._context = context
        self._me, self._store, self._links = context.me, context.store, context.links
        self._shares, self._own_record, self._outbox = context.shares, context.own_record, context.outbox
        self._now = now
        self._repair_at = now
        self._repaired_at = now
        self._activity: tuple[object, ...] = ()
        """What the last round of maintenance saw. If it differs in the next round, the mesh is not idle."""
        self._active_at = now
        self._deadline: float | None = None
        self._work_due_at = inf
        """When the next timer is due, apart from those of documents and the heartbeats and timeouts of links."""
        self._record_sync = records = RecordSync(context)
        self._document_sync = documents = DocumentSync(context)
        self._router = router = Router(context, record_sync=records, now=now)
        self._dialer = dialer = Dialer(context, now=now)
        self._link_manager = manager = LinkManager(
            context, dialer=dialer, record_sync=records, document_sync=documents, router=router, now=now
        )
        self._frame_handler = FrameHandler(
            context, dialer=dialer, record_sync=records, document_sync=documents, router=router, link_manager=manager
        )
        if snapshot is not None:
            self._restore(snapshot, now)
        self._settle(now)

    def register(self, channel: str, gossiper: Gossiper) -> None:
        """Register `channel` as a topic on which this peer sends and receives messages. `gossiper` supplies the state
        that is kept in sync for that topic. Call this before the first link is opened.

        Raises LocalMisuse if the name is invalid or already registered, or if there are too many channels.
        """
        self._record_sync.register(channel, gossiper)

    # -- inputs and outputs --------------------------------------------------------------------------------------------

    def receive(self, event: events.Input, now: float) -> None:
        """Process an input. Raises LocalMisuse if the caller misuses the API, but never for a peer's frames."""
        now = self._advance_clock(now)
        match event:
            case events.FrameReceived(ident, frame):
                # Most frames are heartbeats, duplicate records or about documents. `_settle` would double their cost.
                if not self._frame_handler.frame_received(ident, frame, now):
                    self._document_sync.settle(now, slowdown_s=self._slowdown_s())
                    self._set_deadline(now)
                    return
            case (
                events.LinkOpened()
                | events.LinkClosed()
                | events.LinkBlocked()
                | events.LinkFree()
                | events.DialFailed()
            ):
                self._handle_network_event(event, now)
            case _:
                self._handle_command(event, now)
        self._settle(now)

    def tick(self, now: float) -> None:
        """Run the timers that are due at `now`. Calling it again with the same time has no effect."""
        now = self._advance_clock(now)
        self._link_manager.tick(now)
        if now >= self._repair_at:
            self._repair(now)
        unreachable_count = self._router.unreachable_count()
        self._dialer.dial_discovered(
            self._router.is_reachable, unreachable_count=unreachable_count, now=now, slowdown_s=self._slowdown_s()
        )
        self._settle(now)

    def deadline(self) -> float | None:
        """Return when `tick` is next due, in monotonic seconds, or None if no timer is pending."""
        return self._deadline

    def outputs(self) -> list[events.Output]:
        """Return the pending actions and notifications, such as frames to send and addresses to dial. The caller must
        handle them in order. Each is returned only once.
        """
        return self._outbox.take()

    # -- queries -------------------------------------------------------------------------------------------------------

    def peers(self) -> tuple[PeerView, ...]:
        """Return all peers that have a record or a link. This peer comes first, and the others are sorted by name."""
        return tuple(map(self._view, self.names()))

    def names(self) -> tuple[PeerName, ...]:
        """Return the names of the peers that `peers` would return, so that the caller can look them up individually."""
        known = {*self._store, *self._links.neighbours()}
        return (self._me, *sorted(known - {self._me}))

    def peer(self, name: PeerName) -> PeerView | None:
        """Return the peer called `name`, or None if it has neither a record nor a link."""
        is_known = name in self._store or self._links.current(name) is not None
        return self._view(name) if is_known else None

    def reachable(self) -> tuple[PeerName, ...]:
        """Return the names of all other reachable peers. This is much cheaper than calling `peers`."""
        return self._router.reachable()

    def links(self) -> tuple[LinkView, ...]:
        """Return all links, oldest first."""
        return tuple(link.view() for link in self._links)

    def targets(self) -> tuple[TargetView, ...]:
        """Return all targets, in the order in which they were added."""
        return self._dialer.targets.views()

    def clone(self) -> CloneView | None:
        """Return what is known about another machine with our identity, or None if no such machine was detected."""
        return self._context.clones.view(self._now)

    def document(self, peer: PeerName) -> bytes | None:
        """Return the content that `peer` published with `PublishDocument`, or None if it is unknown.

        A document is kept for as long as its peer owns addresses, even if the peer is dead or no longer a member.
        """
        return self._document_sync.content(peer)

    def signed_by(self, peer: PeerName) -> tuple[Record | None, Document | None]:
        """Return the record and the document of `peer` in the form that a snapshot has them."""
        known = self._store.get(peer)
        return None if known is None else known.record, self._document_sync.document(peer)

    def has_current_documents(self) -> bool:
        """Return whether we have synchronised our documents with a neighbour in this run.

        Until then, the documents come from a snapshot and may be arbitrarily old.
        """
        return self._document_sync.is_current

    def counters(self) -> Counters:
        """Return a copy of the error counters."""
        return replace(self._context.counters)

    def fingerprint(self) -> bytes:
        """Return a hash of all known records. Peers with equal fingerprints have the same view of the mesh."""
        return self._store.fingerprint()

    def snapshot(self) -> bytes:
        """Return the encoded state to persist for the next run."""
        records = tuple(known.record for origin in self._store if (known := self._store.get(origin)) is not None)
        targets, documents = self._dialer.targets.names(), self._document_sync.documents()
        snapshot = Snapshot(format=SNAPSHOT_FORMAT, records=records, targets=targets, documents=documents)
        return msgspec.msgpack.encode(snapshot)

    def check(self) -> list[str]:
        """Return the descriptions of all violated invariants. The list is empty unless this package has a bug."""
        neighbours = self._links.neighbours()
        invariants = {
            "our own record is known": self._store.get(self._me) is not None,
            "links are bounded": len(self._links) <= 2 * LINKS_MAX,
            "records are bounded": len(self._store) <= wire.RECORDS_MAX,
            "a neighbour has a link that stands": all(
                (link := self._links.current(peer)) is not None and self._links.get(link.ident) is link
                for peer in neighbours
            ),
            "each next hop is a neighbour": self._router.check(),
            "forgotten peers have left nothing": all(peer in self._store for peer in self._router.remembered()),
            "we are not our own neighbour": self._me not in neighbours,
        }
        return [invariant for invariant, holds in invariants.items() if not holds]

    def _view(self, peer: PeerName) -> PeerView:
        known = self._store.get(peer)
        route = self._router.route(peer)
        link = self._links.current(peer)
        heard = (known.heard_at if known else None, link.heard_at if link else None, self._router.reachable_until(peer))
        is_me = peer == self._me
        return PeerView(
            name=peer,
            summary=known.body.summary if known else None,
            epoch=known.record.epoch if known else 0,
            version=known.record.version if known else 0,
            is_member=known is not None and known.is_member,
            proofs=known.body.proofs if known else (),
            addresses=known.body.addresses if known else b"",
            reachable=is_me or route is not None,
            hops=route.hops if route else None,
            next_hop=route.next_hop if route else None,
            linked=link.view() if link else None,
            last_heard=self._now if is_me else max((when for when in heard if when is not None), default=None),
            links=tuple(sorted(known.links)) if known else (),
            reports=known.body.reports if known else (),
            dial_failure=self._dialer.discovery.failure(peer),
            found_instead=self._dialer.discovery.found_instead(peer),
        )

    # -- kinds of inputs -----------------------------------------------------------------------------------------------

    def _handle_network_event(self, event: NetworkEvent, now: float) -> None:
        """Process a link or dial event from the network."""
        match event:
            case events.LinkOpened():
                self._link_manager.opened(event, now)
            case events.LinkClosed(ident, reason):
                if (link := self._links.get(ident)) is not None:
                    self._link_manager.gone(link, reason, now)
                else:
                    self._link_manager.self_link_received(ident, None, now)
            case events.DialFailed(target, reason):
                self._dialer.failed(target, reason, now)
            case events.LinkBlocked(ident):
                if (link := self._links.get(ident)) is not None:
                    self._record_sync.block(link)
            case events.LinkFree(ident):
                if (link := self._links.get(ident)) is not None:
                    self._record_sync.unblock(link)
                    self._document_sync.unblock()
            case _:
                assert_never(event)

    def _handle_command(self, event: Command, now: float) -> None:
        """Process a command from the local host."""
        match event:
            case events.PublishSummary() | events.PublishAddresses() | events.ReportPaths():
                self._update_own_record(event)
            case events.ConnectTargets() | events.ForgetTargets() | events.TargetResolved():
                self._change_targets(event, now)
            case events.GossipNews(channel, payload):
                self._record_sync.spread(channel, payload)
            case events.SendUnicast():
                self._router.send(event)
            case events.PublishDocument(content):
                self._document_sync.publish(content)
            case events.NameDormant(peers):
                self._dialer.set_dormant(peers, now)
            case events.NameOwners():
                self._name_owners(event, now)
            case _:
                assert_never(event)

    def _name_owners(self, event: events.NameOwners, now: float) -> None:
        is_first = not self._shares.owners
        changed = self._shares.name_owners({peer: event.lineages.get(peer) or (peer,) for peer in sorted(event.peers)})
        if not changed:
            return
        changed = [*dict.fromkeys((*self._store, *changed))] if is_first or not event.peers else changed
        self._store.owners_changed(changed)
        self._document_sync.owners_changed(changed, now)
        for peer in changed:
            if peer in self._store:
                self._dialer.peer_known(peer, now)
                if not is_first and not self._shares.is_unproven(peer):
                    self._outbox.persist()

    def _change_targets(
        self, event: events.ConnectTargets | events.ForgetTargets | events.TargetResolved, now: float
    ) -> None:
        match event:
            case events.ConnectTargets(targets, replace=replaces_all):
                if self._dialer.targets.connect(targets, replace=replaces_all, now=now):
                    self._outbox.persist()
            case events.ForgetTargets(targets):
                if self._dialer.targets.forget(targets):
                    self._outbox.persist()
            case events.TargetResolved(target, addresses):
                self._dialer.targets.resolved(target, addresses, now)
            case _:
                assert_never(event)

    def _update_own_record(self, event: events.PublishSummary | events.PublishAddresses | events.ReportPaths) -> None:
        """Update our own record with new details of this peer, its address blocks or its paths to other peers."""
        match event:
            case events.PublishSummary(summary, proofs):
                if self._own_record.set_summary(summary, proofs):
                    self._frame_handler.recheck_members()
            case events.PublishAddresses(addresses):
                can_wait = self._me not in self._shares.owners and (self._shares.owners or self._slowdown_s())
                self._own_record.set_addresses(addresses, waits_from=self._now if can_wait else -inf)
            case events.ReportPaths(reports):
                self._own_record.set_reports(reports, self._now)
            case _:
                assert_never(event)

    def _is_self_or_linked(self, peer: PeerName) -> bool:
        return peer == self._me or self._links.is_linked(peer)

    def _forget(self, peer: PeerName) -> None:
        """Remove a peer's record and routes, stop dialling it, and notify the caller of the change."""
        self._store.forget(peer)
        self._router.forget(peer)
        self._dialer.discovery.remove(peer)
        self._outbox.changed(peer)

    # -- what follows from every input ---------------------------------------------------------------------------------

    def _advance_clock(self, now: float) -> float:
        """Advance the clock, never backwards, and return the new time.

        If this process has stalled, exclude the stall from the time that each neighbour was silent.
        """
        now = max(now, self._now)
        late_s = self._context.timeouts.timer_fired(self._deadline, now)
        if late_s > STALL_S:
            self._link_manager.ignore_stall(late_s)
        self._now = now
        return now

    def _slowdown_s(self) -> float:
        return self._context.timeouts.slowdown_s() if len(self._store) >= SLOWDOWN_PEERS_MIN else 0.0

    def _repair(self, now: float) -> None:
        """Do the periodic maintenance: evict documents if memory is low, report exceeded CPU and memory limits, and
        start an anti-entropy round with a random neighbour.
        """
        self._document_sync.review(lambda peer: self._router.absent_s(peer, now))
        for excess in self._shares.review():
            self._outbox.deliver(excess)
        # Check again whether to evict the records of peers that own no addresses. Such a record is exempt from eviction
        # while its peer is our neighbour, which may no longer be the case.
        self._store.have_non_owners_changed = True
        self._repair_at = now + REPAIR_INTERVAL_S * self._context.rng.uniform(1 - REPAIR_JITTER, 1 + REPAIR_JITTER)
        neighbours = [link for link in self._links.currents() if not link.is_blocked]
        is_idle = self._note_activity(neighbours, now) >= IDLE_AFTER_S
        if neighbours and (not is_idle or now >= self._repaired_at + IDLE_REPAIR_INTERVAL_S):
            self._repaired_at = now
            self._record_sync.state_hash(self._context.rng.choice(neighbours), self._document_sync.fingerprint())

    def _note_activity(self, neighbours: list[Link], now: float) -> float:
        """Return for how many seconds nothing has happened by which we or a neighbour could have missed an update.

        A peer that has missed an update sees no change of its own state. But it has then replaced a link or dropped a
        frame, so these count too.
        """
        own_hash = self._record_sync.own_hash(self._document_sync.fingerprint())
        activity = (own_hash, [link.ident for link in neighbours], self.counters())
        if activity != self._activity:
            self._activity = activity
            self._active_at = now
        return now - self._active_at

    def _settle(self, now: float) -> None:
        """Do the work that follows every change and timer tick: publish our record, update the routes, dial targets,
        send pending records and compute the next deadline.
        """
        record = self._own_record.write(now)
        merged = Merged.IGNORED if record is None else self._store.merge(record, None)
        if merged is not Merged.IGNORED:
            self._record_sync.push({self._me: None}, brought_by=None, now=now)
            self._outbox.changed(self._me)
        if merged is Merged.CHANGED:
            # Our epoch may have increased. Persist it, because the next run must start with a higher one.
            self._outbox.persist()
        for surplus in self._store.surplus(self._is_self_or_linked):
            self._forget(surplus)
        if lost := self._router.search(now):
            self._dialer.targets.lost(lost, now, mesh_size=len(self._store))
        self._link_manager.failure_detector.send_indirect_pings()
        self._dialer.dial_targets(self._router.is_reachable, now)
        self._own_record.slowdown_s = slowdown_s = self._slowdown_s()
        self._record_sync.flush(now, slowdown_s=slowdown_s)
        self._document_sync.settle(now, slowdown_s=slowdown_s)
        due = (
            self._own_record.deadline(),
            self._router.deadline(),
            self._dialer.deadline(self._router.unreachable_count()),
            self._link_manager.deadline(),
            self._record_sync.deadline(),
            self._repair_at if self._links.currents() or self._document_sync.is_memory_scarce else None,
        )
        self._work_due_at = min([when for when in due if when is not None], default=inf)
        self._set_deadline(now)

    def _set_deadline(self, now: float) -> None:
        soonest = min(self._work_due_at, self._document_sync.deadline(), self._link_manager.heartbeat_deadline())
        # A deadline can lie in the past if its work had to wait for an event. Clamp it to `now`, or the next tick would
        # appear to be late and be mistaken for a stall of this process.
        self._deadline = None if soonest == inf else max(now, soonest)

    def _restore(self, encoded: bytes, now: float) -> None:
        snapshot = decode_snapshot(encoded)
        for record in sorted(snapshot.records, key=lambda record: record.origin != self._me):
            merged = self._store.merge(record, None)
            if merged in (Merged.CHANGED, Merged.RENEWED):
                self._frame_handler.record_merged(record, merged, now)
        self._document_sync.restore(snapshot.documents)
        self._dialer.targets.connect(snapshot.targets, replace=False, now=now)
