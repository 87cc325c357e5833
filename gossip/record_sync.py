"""Brings the records and channel messages of each peer to all others.

New records are **pushed**: at once to all neighbours, except the one that sent them and their origin. What was missed
is **repaired**: on each new link, and every few seconds on a random one, one end sends a StateHash. It contains one
hash of all records, and a digest of each channel.

    StateHash ->                                (the hash differs)
              <- Digest                         (all ranks)
    Records (missing there), Request (missing here) ->
              <- Records

    StateHash ->                                (the digest of a channel differs)
              <- State, answer wanted
    State     ->

Records that wait for a link are a set of origins (`Link.pending`), not a queue. So only the newest record of each
origin is sent. While the other end of a link does not read, the news of a channel is replaced by its whole state in the
same way. Messages of an unknown channel are dropped, because this peer cannot know which ones are new.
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
"""The approximate size of a frame with records. Heartbeats can be sent between two of them."""

RECORDS_FRAMES_MAX = 4
"""Frames at once to one neighbour: 1 MiB, as much as a mesh of a thousand peers has. The next state hash brings the
rest. Otherwise an attacker could publish so much that a new peer loses its link before it has received everything.
"""

FRESH_S = 1.0
"""A differing state hash is ignored for this long after the last new record: the missing records are probably on their
way. A digest of a thousand records has 40 KiB.
"""

PUSH_INTERVAL_S = 0.05
"""The least time between two batches of records. A frame with fifty records costs little more than one with a single
record. The time doubles while batches follow each other without a pause.
"""

PUSH_RECORD_S = 0.005
"""The time grows by this much for each record of the last batch. A new mesh has thousands of records, and many of them
are replaced a moment later.
"""

PUSH_INTERVAL_MAX_S = 0.25
"""The longest of these times. With four links from one end of a mesh to the other, this makes a second."""

FORWARD_DELAY_S = 0.02
"""Records of other peers wait for this time before they are sent on. Meanwhile, some neighbours show that they have
them.
"""

STATE_HASHES_SKIPPED_MAX = 2
"""After so many ignored state hashes in a row, one is answered in any case."""

FORGED_MAX = 16
"""An honest neighbour never sends a forged record. After this many, its link is closed."""

PENDING_MAX = 2048
"""Records, and documents, that wait for a neighbour that does not read. Beyond it, a state hash repairs them later."""

RECORD_OVERHEAD_BYTES = 64
"""Name, numbers and MessagePack lengths of a record, rounded up."""


class Gossiper(Protocol):
    """The state of one channel. The part of the agent that owns the state provides it."""

    def digest(self) -> bytes:
        """Return at most 64 bytes, which are equal for two peers if their states are equal."""
        ...

    def state(self) -> bytes:
        """Return the whole state, at most PAYLOAD_BYTES_MAX bytes."""
        ...


class RecordSync:
    """Push and repair, for records and channels."""

    def __init__(self, context: Context) -> None:
        self._shares = context.shares
        self._store = context.store
        self._links = context.links
        self._outbox = context.outbox
        self._counters = context.counters
        self._channels: dict[str, Gossiper] = {}
        self._news_at = -inf
        self._pending_links: dict[LinkId, Link] = {}
        """The links with pending records."""
        self._push_at: float | None = None
        """When the pending records are sent."""
        self._quiet_until = -inf
        """No records are sent before this time, because there was just a batch."""
        self._interval_s = PUSH_INTERVAL_S
        """The time from that batch to the next."""

    def register(self, channel: str, gossiper: Gossiper) -> None:
        """Register a channel; raises LocalMisuse if the name is taken or invalid, or if there are too many."""
        is_well_named = 1 <= len(channel) <= 32 and channel != wire.MESH_CHANNEL
        if not is_well_named or channel in self._channels or len(self._channels) >= wire.CHANNELS_MAX:
            raise LocalMisuse(f"channel {channel!r} cannot be registered: taken, badly named, or one too many")
        self._channels[channel] = gossiper

    def is_registered(self, channel: str) -> bool:
        """Return whether a channel is registered here."""
        return channel in self._channels

    def introduce(self, link: Link, me: PeerName, now: float) -> None:
        """Send our own record over a new link, even if it has not changed. The other end needs it to accept our
        unicasts.

        It will change in a moment, because it will name this link. So it waits like all other records.
        """
        self._add_pending(link, {me: None})
        self._push_by(now + FORWARD_DELAY_S)

    def state_hash(self, link: Link, documents: bytes) -> None:
        """Send the hash of all that we know. `documents`: the hash of all documents."""
        digests = tuple(wire.ChannelDigest(channel, gossiper.digest()) for channel, gossiper in self._channels.items())
        self._outbox.send(link.ident, wire.StateHash(self._store.fingerprint(), digests, documents))

    def state_hash_received(self, link: Link, frame: wire.StateHash, now: float) -> None:
        """Answer a state hash that differs from ours."""
        if frame.fingerprint == self._store.fingerprint() or link.is_blocked:
            link.state_hashes_skipped = 0
        elif now - self._news_at < FRESH_S and 0 <= link.state_hashes_skipped < STATE_HASHES_SKIPPED_MAX:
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
        """Send the records that are missing there, and request those that are missing here."""
        if link.is_blocked or not link.may_answer("digest", now):
            return
        sent_bytes = self._send_records(link, self._store.newer_than(frame.entries))
        self._spend(link, now, entries=len(frame.entries) + len(self._store), sent_bytes=sent_bytes)
        lacking = self._store.older_than(frame.entries, now)
        if lacking:
            self._outbox.send(link.ident, wire.Request(lacking))

    def request_received(self, link: Link, frame: wire.Request, now: float) -> None:
        """Send the requested records."""
        if not link.is_blocked and link.may_answer("request", now):
            sent_bytes = self._send_records(link, dict.fromkeys(frame.origins))
            self._spend(link, now, entries=len(frame.origins), sent_bytes=sent_bytes)

    def records_received(self, link: Link, frame: wire.Records, now: float) -> list[tuple[Record, Merged]]:
        """Merge records, send new ones on, and return these."""
        news: list[tuple[Record, Merged]] = []
        ignored = 0
        self._spend(link, now, entries=len(frame.records))
        for record in frame.records:
            merged = self._store.merge(record, now, brought_by=link.peer)
            if merged is Merged.KNOWN:
                # The neighbour has this record, so do not send it.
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
                news.append((record, merged))
        if ignored:
            self._shares.spend(self._shares.of_link(link), now, work_us=IGNORED_US * ignored)
        if news:
            self._news_at = now
            self.push({record.origin: None for record, _ in news}, brought_by=link.peer, now=now)
            self._request_guests(link, (record.origin for record, _ in news), now)
        return news

    def _request_guests(self, link: Link, origins: Iterable[PeerName], now: float) -> None:
        """Request the records of new neighbours of proven owners. They may have come too early to count as guests."""
        if not self._store.is_short_of_non_owners(now):
            return
        hosts = (self._store.get(origin) for origin in origins if not self._shares.is_unproven(origin))
        named = (peer for host in hosts if host is not None for peer in host.links[:LINKS_MAX])
        if missing := [peer for peer in named if peer not in self._store]:
            self._outbox.send(link.ident, wire.Request(tuple(missing[:LINKS_MAX])))

    def state_received(self, link: Link, frame: wire.State, now: float) -> None:
        """Deliver the state of a channel, and send our own if the other end wants it."""
        gossiper = self._channels.get(frame.channel)
        if gossiper is None:
            self._counters.unregistered += 1
            return
        self._outbox.deliver(Delivered(frame.channel, link.peer, frame.payload, unicast=False))
        if frame.answer:
            self._send_state(link, frame.channel, gossiper, answer=False, now=now)

    def news_received(self, link: Link, frame: wire.News) -> None:
        """Deliver a message of a channel. Its receiver decides whether to send it on."""
        if frame.channel not in self._channels:
            self._counters.unregistered += 1
            return
        self._outbox.deliver(Delivered(frame.channel, link.peer, frame.payload, unicast=False))

    def spread(self, channel: str, payload: bytes) -> None:
        """Send a message of a channel to all neighbours. A blocked link gets the whole state later."""
        if channel not in self._channels or len(payload) > wire.PAYLOAD_BYTES_MAX:
            raise LocalMisuse(f"{len(payload)} bytes of news for channel {channel!r}: not registered, or too many")
        encoded = wire.encode(wire.News(channel, payload))
        for link in self._links.currents():
            if link.is_blocked:
                link.pending_channels[channel] = None
            else:
                self._outbox.send_encoded(link.ident, encoded)

    def push(self, origins: dict[PeerName, None], *, brought_by: PeerName | None, now: float) -> None:
        """Send the records of `origins` to all neighbours, except `brought_by` and the origins themselves."""
        for link in self._links.currents():
            if link.peer != brought_by:
                self._add_pending(link, origins)
                link.pending.pop(link.peer, None)
        self._push_by(now if brought_by is None else now + FORWARD_DELAY_S)

    def block(self, link: Link) -> None:
        """Send only heartbeats and unicasts over `link` until `unblock`."""
        link.is_blocked = True

    def unblock(self, link: Link) -> None:
        """Send what has changed while `link` was blocked."""
        link.is_blocked = False
        if link.pending:
            self._push_by(-inf)
        channels, link.pending_channels = link.pending_channels, {}
        for channel in channels:
            gossiper = self._channels.get(channel)
            if gossiper is not None:
                self._post_state(link, channel, gossiper, answer=False)

    def flush(self, now: float, *, slowdown_s: float = 0.0) -> None:
        """Send the pending records if it is time. While batches follow each other, add `slowdown_s` to the pause."""
        if self._push_at is None or now < self._push_at:
            return
        self._push_at = None
        most = 0
        encoded: dict[tuple[PeerName, ...], list[bytes]] = {}
        for link in tuple(self._pending_links.values()):
            kept = self._links.current(link.peer)
            if kept is not link:  # another link to that peer is current now, or none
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
            most = max(most, len(origins))
            if origins not in encoded:
                encoded[origins] = self._encode_records(origins)
            for frame in encoded[origins]:
                self._outbox.send_encoded(link.ident, frame)
        if most:
            has_paused = now >= self._quiet_until + self._interval_s + slowdown_s
            self._interval_s = PUSH_INTERVAL_S if has_paused else 2 * self._interval_s
            self._interval_s = min(self._interval_s + most * PUSH_RECORD_S, PUSH_INTERVAL_MAX_S)
            self._quiet_until = now + self._interval_s + (0.0 if has_paused else slowdown_s)

    def push_now(self, link: Link) -> None:
        """Send the pending records of `link` immediately."""
        if link.pending and not link.is_blocked:
            origins, link.pending = link.pending, {}
            self._send_records(link, origins)

    def deadline(self) -> float | None:
        """Return when `flush` is due; None if no records are pending."""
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
        """Return the number of bytes."""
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
