"""Handles incoming frames. All input that another peer can send to a `Mesh` passes through this module.

An invalid frame is counted and closes its link (`RemoteViolation`). While the remote end of a link has used up its CPU
budget (`shares.py`), only its Hello, Bye and heartbeat frames are processed.
"""

from __future__ import annotations

from typing import assert_never

from gossip import wire
from gossip.context import Context
from gossip.dialer import Dialer
from gossip.document_sync import DocumentSync
from gossip.errors import RemoteViolation
from gossip.events import Recalled
from gossip.link import Link
from gossip.link_manager import LinkManager
from gossip.record import Record, open_body
from gossip.record_store import BODY_BYTE_US, Merged
from gossip.record_sync import FORGED_MAX, RecordSync
from gossip.router import Router
from gossip.shares import FRAME_US, SIGNED_US
from gossip.types import LinkId


class FrameHandler:
    """Dispatches each incoming frame to the component that handles it."""

    def __init__(
        self,
        context: Context,
        *,
        dialer: Dialer,
        record_sync: RecordSync,
        document_sync: DocumentSync,
        router: Router,
        link_manager: LinkManager,
    ) -> None:
        self._me = context.me
        self._store = context.store
        self._links = context.links
        self._own_record = context.own_record
        self._dialer = dialer
        self._record_sync = record_sync
        self._document_sync = document_sync
        self._router = router
        self._failure_detector = link_manager.failure_detector
        self._link_manager = link_manager
        self._clones = context.clones
        self._shares = context.shares
        self._outbox = context.outbox
        self._counters = context.counters

    def frame_received(self, ident: LinkId, encoded: bytes, now: float) -> bool:
        """Decode and handle a frame, closing the link on a protocol violation. Frames on a closed link are ignored.

        Return False if the frame has changed no link, record or route, so that only documents may need further work.
        """
        link = self._links.get(ident)
        if link is None:
            self._self_link_received(ident, encoded, now)
            return True
        was_healthy = link.is_confirmed and not link.is_silent
        self._failure_detector.heard(link, now)
        if link.is_confirmed and not self._has_budget(link, encoded, now):
            self._counters.hurried += 1
            return True
        try:
            frame = wire.decode(encoded)
            is_routine = was_healthy and self._leaves_mesh_unchanged(frame)
            if isinstance(frame, wire.Hello):
                self._link_manager.hello_received(link, frame, now)
            elif isinstance(frame, wire.Bye):
                self._link_manager.bye_received(link, frame, now)
            elif not link.is_established:
                raise RemoteViolation("frame before hello", type(frame).__name__)
            else:
                self._link_manager.confirm(link, now)
                if self._links.get(link.ident) is link:
                    self._dispatch(link, frame, now)
        except RemoteViolation as violation:
            self._counters.violations += 1
            self._link_manager.close(link, str(violation), now)
            return True
        return not is_routine

    def recheck_members(self) -> None:
        """Recheck the membership proofs of all peers, and update the routes for those whose membership has changed."""
        for peer, known in self._store.recheck_members():
            if peer != self._me:
                self._router.set_links(peer, known.links)
            self._outbox.changed(peer)

    def record_merged(self, record: Record, merged: Merged, now: float) -> None:
        """Update the routes and the peers to dial after storing a record that was received or loaded from disk.

        If the record is in our own name, arrange to supersede it instead.
        """
        origin = record.origin
        known = self._store.get(origin)
        assert known is not None
        if origin == self._me:
            self._own_record.overtaken(record, now)
            return
        self._router.set_links(origin, known.links)
        self._dialer.peer_known(origin, now)
        self._outbox.changed(origin)
        if merged is Merged.CHANGED:
            self._dialer.discovery.renewed(origin, now)
            if not self._shares.is_unproven(origin):
                self._outbox.persist()

    def _leaves_mesh_unchanged(self, frame: wire.Frame) -> bool:
        """Return whether `frame` is a heartbeat, is about documents, or carries only records that we already have."""
        if isinstance(frame, wire.Records):
            return all(record.rank == self._store.rank(record.origin) for record in frame.records)
        return isinstance(frame, wire.Ping | wire.Pong | wire.DocumentFrame)

    def _has_budget(self, link: Link, encoded: bytes, now: float) -> bool:
        return wire.is_link_control(encoded) or self._shares.take(self._shares.of_link(link), now, work_us=FRAME_US)

    def _self_link_received(self, ident: LinkId, encoded: bytes, now: float) -> None:
        try:
            frame = wire.decode(encoded)
        except RemoteViolation:
            frame = None
        self._link_manager.self_link_received(ident, frame if isinstance(frame, wire.Hello) else None, now)

    def _dispatch(self, link: Link, frame: wire.EstablishedFrame, now: float) -> None:
        match frame:
            case wire.Ping():
                self._link_manager.ping_received(link, frame)
            case wire.Pong(number):
                link.pong(number, now)
            case wire.StateHash():
                self._record_sync.state_hash_received(link, frame, now)
                self._document_sync.hash_received(link, frame.documents, now)
            case wire.Digest():
                self._record_sync.digest_received(link, frame, now)
            case wire.Request():
                self._record_sync.request_received(link, frame, now)
            case wire.Records():
                self._records_received(link, frame, now)
            case wire.State():
                self._record_sync.state_received(link, frame, now)
            case wire.News():
                self._record_sync.news_received(link, frame)
            case wire.Unicast():
                self._unicast_received(link, frame, now)
            case wire.DocumentDigest() | wire.DocumentRequest() | wire.Documents():
                self._document_sync.frame_received(link, frame, now)
            case _:
                assert_never(frame)

    def _records_received(self, link: Link, frame: wire.Records, now: float) -> None:
        for record in frame.records:
            if record.origin == self._me and record.epoch != self._own_record.epoch and link.failed_checks.take(now):
                self._shares.spend(self._shares.of_link(link), now, work_us=SIGNED_US + BODY_BYTE_US * len(record.body))
                self._deliver_old_record(record)
        for record, merged in self._record_sync.records_received(link, frame, now):
            if record.origin == self._me:
                self._counters.overtaken += 1
                known = self._store.get(self._me)
                self._clones.record_seen(known.body.summary if known else b"", now)
            self.record_merged(record, merged, now)
        if link.forged >= FORGED_MAX:
            raise RemoteViolation("forged records", f"{link.forged} of them")

    def _deliver_old_record(self, record: Record) -> None:
        if self._store.is_authentic(record) and (body := open_body(record)).addresses:
            self._outbox.deliver(Recalled(body.addresses, self._store.proves(self._me, body.proofs)))

    def _unicast_received(self, link: Link, unicast: wire.Unicast, now: float) -> None:
        ours = self._router.unicast_received(link, unicast, now)
        if ours is None:
            return
        asked = self._failure_detector.message_received(ours.source, ours.payload, now)
        if asked is not None:
            self._link_manager.ping(asked, now)
