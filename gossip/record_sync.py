"""Replicates the records and channel messages of each peer to all other peers.

New records are **pushed** promptly to all neighbours except their sender and their origin. Missed updates are
**repaired** by anti-entropy: on a link to a new peer, on one that replaces a silent link, and regularly on a random
link, one end sends a StateHash. It contains a hash of all records and a digest of each channel.

    StateHash ->                                (the hash differs)
              <- Digest                         (all ranks)
    Records (what the neighbour lacks), Request (what we lack) ->
              <- Records

    StateHash ->                                (the digest of a channel differs)
              <- State, with `answer` set
    State     ->

The records that are pending for a link are kept as a set of origins (`Link.pending`) rather than a queue, so only the
newest record of each origin is sent. Similarly, channel updates for a blocked link are dropped, and the channel's full
state is sent later. Messages on an unregistered channel are not forwarded, because this peer cannot tell which of them
are new.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Protocol

from gossip import wire
from gossip.context import Context
from gossip.errors import LocalMisuse
from gossip.events import Delivered
from gossip.link import LINKS_MAX, Link
from gossip.record import Record
from gossip.record_store import Merged
from gossip.shares import BYTE_US, ENTRY_US, IGNORED_US
from gossip.types import LinkId, PeerName

RECORDS_FRAME_BYTES = 256 * 1024
"""Approximate size at which a batch of records is split into frames, so that heartbeats can be sent in between."""

RECORDS_FRAMES_MAX = 4
"""Maximum number of frames in one batch of records: 1 MiB in total, enough for a thousand peers. Anti-entropy delivers
any remaining records later. Without this limit, an attacker could make a batch so large that a joining peer's link
fails before the batch has arrived.
"""

FRESH_S = 1.0
"""Grace period after a new record arrives, during which a mismatch between a neighbour's records and ours is ignored.
The missing records are probably still in flight, and resolving the mismatch would mean sending the list of all ranks,
which takes 40 KiB for a thousand records.
"""

PUSH_INTERVAL_S = 0.05
"""Minimum interval between two batches of records. A frame with fifty records costs little more than a frame with one.
The interval doubles while batches follow each other without a pause.
"""

PUSH_RECORD_S = 0.005
"""Delay added before the next batch of records, per record in the batch just sent. A new mesh produces thousands of
records, and a longer delay lets many of them be superseded before they are sent.
"""

PUSH_INTERVAL_MAX_S = 0.25
"""Maximum interval between two batches of records. With this value, batching delays a record by at most one second on a
route of four hops.
"""

FORWARD_DELAY_S = 0.02
"""Delay before another peer's record is forwarded. Neighbours that send us the same record during the delay already
have it, so it is not forwarded to them.
"""

STATE_HASHES_SKIPPED_MAX = 2
"""How many times in a row we may ignore that a neighbour's records differ from ours while new records keep arriving.
The next mismatch starts a resynchronisation.
"""

FORGED_MAX = 16
"""Number of forged records or documents after which a link is closed. An honest neighbour never sends any."""

PENDING_MAX = 2048
"""Maximum number of records, or of document announcements, that are queued for a neighbour that reads too slowly.
Beyond this they are dropped, and anti-entropy repairs the loss later.
"""

RECORD_OVERHEAD_BYTES = 64
"""Encoded size of a record's origin, epoch, version and MessagePack headers, rounded up."""


class Gossiper(Protocol):
    """Supplies the state that peers keep in sync on one gossip topic (a channel). It is implemented by the part of the
    agent that owns that state.
    """

    def digest(self) -> bytes:
        """Return a hash of the replicated state, at most 64 bytes long. Neighbours compare these hashes to decide
        whether they need to exchange the state itself.
        """
        ...

    def state(self) -> bytes:
        """Return the full replicated state, encoded for sending to a neighbour. It must not exceed PAYLOAD_BYTES_MAX
        bytes.
        """
        ...


class RecordSync:
    """Pushes new records and broadcast messages to neighbours, and repairs missed updates by anti-entropy."""

    def __init__(self, context: Context) -> None:
        self._shares = context.shares
        self._store = context.store
        self._links = context.links
        self._outbox = context.outbox
        self._counters = context.counters
        self._channels: dict[str, Gossiper] = {}
        self._last_update_at = -inf
        self._pending_links: dict[LinkId, Link] = {}
        """The links that have records waiting to be sent."""
        self._push_at: float | None = None
        """Time at which the pending records are due to be sent, or None if no push is scheduled."""
        self._quiet_until = -inf
        """Earliest time at which the next batch of records may be sent."""
        self._interval_s = PUSH_INTERVAL_S
        """The current interval between two batches of records."""

    def register(self, channel: str, gossiper: Gossiper) -> None:
        """Register a channel. Raises LocalMisuse if the name is taken or invalid, or if there are too many channels."""
        is_well_named = 1 <= len(channel) <= 32 and channel != wire.MESH_CHANNEL
        if not is_well_named or channel in self._channels or len(self._channels) >= wire.CHANNELS_MAX:
            raise LocalMisuse(f"channel {channel!r} cannot be registered: taken, badly named, or one too many")
        self._channels[channel] = gossiper

    def is_registered(self, channel: str) -> bool:
        """Return whether `channel` has been registered on this peer."""
        return channel in self._channels

    def introduce(self, link: Link, me: PeerName, now: float) -> None:
        """Queue our own record on a new link even if it is unchanged, because the peer needs it to accept our unicasts.

        The record is not sent immediately, because a new version that lists this link will probably supersede it.
        """
        self._add_pending(link, {me: None})
        self._push_by(now + FORWARD_DELAY_S)

    def own_hash(self, documents: bytes) -> wire.StateHash:
        """Return the hashes of all that this peer replicates. `documents` is the hash of all documents."""
        digests = tuple(wire.ChannelDigest(channel, gossiper.digest()) for channel, gossiper in self._channels.items())
        return wire.StateHash(self._store.fingerprint(), digests, documents)

    def state_hash(self, link: Link, documents: bytes) -> None:
        """Send a StateHash on `link` to start anti-entropy. `documents` is the hash of all documents."""
        self._outbox.send(link.ident, self.own_hash(documents))

    def state_hash_received(self, link: Link, frame: wire.StateHash, now: float) -> None:
        """Compare a neighbour's anti-entropy hashes with ours. If the records differ, send the ranks of our records.
        For each gossip topic whose state differs, send our state.
        """
        if frame.fingerprint == self._store.fingerprint() or link.is_blocked:
            link.state_hashes_skipped = 0
        elif now - self._last_update_at < FRESH_S and 0 <= link.state_hashes_skipped < STATE_HASHES_SKIPPED_MAX:
            link.state_hashes_skipped += 1
        elif link.may_repair("state hash", frame.fingerprint + self._store.fingerprint(), now):
            link.state_hashes_skipped = 0
            self._spend(link, now, entries=len(self._store))
            self._outbox.send(link.ident, wire.Digest(self._store.digest()))
        for theirs in frame.channels:
            gossiper = self._channels.get(theirs.channel)
            if gossiper is not None and gossiper.digest() != theirs.digest:
                self._send_state(link, theirs.channel, gossiper, answer=True, now=now)

    def digest_received(self, link: Link, frame: wire.Digest, now: float) -> None:
        """Send the records that the neighbour's digest lacks, and request the records that we lack."""
        if link.is_blocked or not link.may_answer("digest", now):
            return
        sent_bytes = self._send_records(link, self._store.newer_than(frame.entries))
        self._spend(link, now, entries=len(frame.entries) + len(self._store), sent_bytes=sent_bytes)
        lacking = self._store.older_than(frame.entries, now)
        if lacking:
            self._outbox.send(link.ident, wire.Request(lacking))

    def request_received(self, link: Link, frame: wire.Request, now: float) -> None:
        """Send the records that a neighbour has requested, unless it is reading too slowly or asks too often."""
        if not link.is_blocked and link.may_answer("request", now):
            sent_bytes = self._send_records(link, dict.fromkeys(frame.origins))
            self._spend(link, now, entries=len(frame.origins), sent_bytes=sent_bytes)

    def records_received(self, link: Link, frame: wire.Records, now: float) -> list[tuple[Record, Merged]]:
        """Store the received records that are new, and forward them to other neighbours. Return each new record with a
        `Merged` value that tells how much has changed.
        """
        updates: list[tuple[Record, Merged]] = []
        ignored = 0
        self._spend(link, now, entries=len(frame.records))
        for record in frame.records:
            merged = self._store.merge(record, now, brought_by=link.peer)
            if merged is Merged.KNOWN:
                # The neighbour already has this record, so it no longer needs to be sent.
                link.pending.pop(record.origin, None)
            elif merged is Merged.FORGED:
                link.forged += 1
                if link.forged >= FORGED_MAX:
                    break
            elif merged is Merged.UNREADABLE:
                if not link.failed_checks.take(now):
                    break
            elif merged is Merged.IGNORED:
                ignored += 1
            else:
                updates.append((record, merged))
        if ignored:
            self._shares.spend(self._shares.of_link(link), now, work_us=IGNORED_US * ignored)
        if updates:
            self._last_update_at = now
            self.push({record.origin: None for record, _ in updates}, brought_by=link.peer, now=now)
            self._request_guests(link, (record.origin for record, _ in updates), now)
        return updates

    def _request_guests(self, link: Link, origins: Iterable[PeerName], now: float) -> None:
        """Request any missing records of peers that are linked to the proven peers in `origins`.

        When too many peers own no addresses, we keep the record of such a peer only if it is linked to a proven peer.
        If its record arrived before we learned of that link, we may have dropped the record and must fetch it again.
        """
        if not self._store.is_near_non_owner_limit(now):
            return
        hosts = (self._store.get(origin) for origin in origins if not self._shares.is_unproven(origin))
        named = (peer for host in hosts if host is not None for peer in host.links[:LINKS_MAX])
        if missing := [peer for peer in named if peer not in self._store]:
            self._outbox.send(link.ident, wire.Request(tuple(missing[:LINKS_MAX])))

    def state_received(self, link: Link, frame: wire.State, now: float) -> None:
        """Pass a neighbour's full state for a gossip topic to the agent, and reply with our own state if the neighbour
        asked for it.
        """
        gossiper = self._channels.get(frame.channel)
        if gossiper is None:
            self._counters.unregistered += 1
            return
        self._outbox.deliver(Delivered(frame.channel, link.peer, frame.payload, unicast=False))
        if frame.answer:
            self._send_state(link, frame.channel, gossiper, answer=False, now=now)

    def news_received(self, link: Link, frame: wire.News) -> None:
        """Pass a neighbour's broadcast message to the agent, which decides whether to forward it."""
        if frame.channel not in self._channels:
            self._counters.unregistered += 1
            return
        self._outbox.deliver(Delivered(frame.channel, link.peer, frame.payload, unicast=False))

    def spread(self, channel: str, payload: bytes) -> None:
        """Broadcast `payload` to all neighbours on the topic `channel`. A neighbour that is reading too slowly is
        skipped, and is later sent the topic's full state instead.

        Raises LocalMisuse if the channel is not registered or the payload is too large.
        """
        if channel not in self._channels or len(payload) > wire.PAYLOAD_BYTES_MAX:
            raise LocalMisuse(f"{len(payload)} bytes of news for channel {channel!r}: not registered, or too many")
        encoded = wire.encode(wire.News(channel, payload))
        for link in self._links.currents():
            if link.is_blocked:
                link.pending_channels[channel] = None
            else:
                self._outbox.send_encoded(link.ident, encoded)

    def push(self, origins: dict[PeerName, None], *, brought_by: PeerName | None, now: float) -> None:
        """Queue the records of `origins` for all neighbours. Skip `brought_by`, the neighbour that sent them to us, and
        do not send a peer its own record.
        """
        for link in self._links.currents():
            if link.peer != brought_by:
                self._add_pending(link, origins)
                link.pending.pop(link.peer, None)
        self._push_by(now if brought_by is None else now + FORWARD_DELAY_S)

    def block(self, link: Link) -> None:
        """Send only heartbeats and unicasts on `link` until `unblock` is called, because its remote end is reading too
        slowly.
        """
        link.is_blocked = True

    def unblock(self, link: Link) -> None:
        """Resume sending on `link`, starting with everything that changed while it was blocked."""
        link.is_blocked = False
        if link.pending:
            self._push_by(-inf)
        channels, link.pending_channels = link.pending_channels, {}
        for channel in channels:
            gossiper = self._channels.get(channel)
            if gossiper is not None:
                self._post_state(link, channel, gossiper, answer=False)

    def flush(self, now: float, *, slowdown_s: float = 0.0) -> None:
        """Send the pending records if they are due. A busy host adds `slowdown_s` to the interval between batches."""
        if self._push_at is None or now < self._push_at:
            return
        self._push_at = None
        largest_batch = 0
        encoded: dict[tuple[PeerName, ...], list[bytes]] = {}
        for link in tuple(self._pending_links.values()):
            kept = self._links.current(link.peer)
            # If the link has ended or been replaced, move its pending records to the peer's current link, if any.
            if kept is not link:
                del self._pending_links[link.ident]
                if kept is not None and link.pending:
                    self._add_pending(kept, link.pending)
                    self._push_by(now)
                continue
            if link.is_blocked or not link.pending:
                continue
            del self._pending_links[link.ident]
            origins = tuple(link.pending)
            link.pending.clear()
            largest_batch = max(largest_batch, len(origins))
            if origins not in encoded:
                encoded[origins] = self._encode_records(origins)
            for frame in encoded[origins]:
                self._outbox.send_encoded(link.ident, frame)
        if largest_batch:
            has_paused = now >= self._quiet_until + self._interval_s + slowdown_s
            self._interval_s = PUSH_INTERVAL_S if has_paused else 2 * self._interval_s
            self._interval_s = min(self._interval_s + largest_batch * PUSH_RECORD_S, PUSH_INTERVAL_MAX_S)
            self._quiet_until = now + self._interval_s + (0.0 if has_paused else slowdown_s)

    def push_now(self, link: Link) -> None:
        """Send the records that are queued for `link` immediately, unless its remote end is reading too slowly."""
        if link.pending and not link.is_blocked:
            origins, link.pending = link.pending, {}
            self._send_records(link, origins)

    def deadline(self) -> float | None:
        """Return when the next batch of records is due to be sent to neighbours, or None if no batch is scheduled."""
        return self._push_at

    def _add_pending(self, link: Link, origins: dict[PeerName, None]) -> None:
        if link.is_blocked and len(link.pending) > PENDING_MAX:
            link.pending = {}
        link.pending.update(origins)
        self._pending_links[link.ident] = link

    def _push_by(self, when: float) -> None:
        when = max(when, self._quiet_until)
        self._push_at = when if self._push_at is None else min(self._push_at, when)

    def _send_records(self, link: Link, origins: Iterable[PeerName]) -> int:
        """Send the records of `origins` on `link`, and return the number of bytes sent."""
        frames = self._encode_records(origins)
        for frame in frames:
            self._outbox.send_encoded(link.ident, frame)
        return sum(map(len, frames))

    def _spend(self, link: Link, now: float, *, entries: int = 0, sent_bytes: int = 0) -> None:
        self._shares.spend(self._shares.of_link(link), now, work_us=ENTRY_US * entries + BYTE_US * sent_bytes)

    def _encode_records(self, origins: Iterable[PeerName]) -> list[bytes]:
        frames: list[bytes] = []
        batch: list[Record] = []
        batch_bytes = 0
        for origin in origins:
            record = self._store.record(origin)
            if record is None:
                continue
            batch.append(record)
            batch_bytes += len(record.body) + len(record.public_key) + len(record.signature) + RECORD_OVERHEAD_BYTES
            if batch_bytes >= RECORDS_FRAME_BYTES:
                frames.append(wire.encode(wire.Records(tuple(batch))))
                batch, batch_bytes = [], 0
                if len(frames) >= RECORDS_FRAMES_MAX:
                    break
        if batch:
            frames.append(wire.encode(wire.Records(tuple(batch))))
        return frames

    def _send_state(self, link: Link, channel: str, gossiper: Gossiper, *, answer: bool, now: float) -> None:
        if link.is_blocked:
            link.pending_channels[channel] = None
        elif link.may_answer(f"state {channel}", now):
            self._spend(link, now, sent_bytes=len(gossiper.state()))
            self._post_state(link, channel, gossiper, answer=answer)

    def _post_state(self, link: Link, channel: str, gossiper: Gossiper, *, answer: bool) -> None:
        payload = gossiper.state()
        if len(payload) > wire.PAYLOAD_BYTES_MAX:
            self._counters.oversized += 1
            return
        self._outbox.send(link.ident, wire.State(channel, payload, answer))
