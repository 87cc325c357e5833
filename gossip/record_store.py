"""Stores the newest record of each peer.

Records may arrive in any order and more than once: all peers end up with the same ones. The record of a dead peer
stays, because it still owns its addresses.

An attacker can invent any number of peers. So only peers that own addresses are always remembered. Of all others, the
*non-owners*, only NON_OWNERS_MAX are remembered, and all of them together may send only NON_OWNERS_PER_SECOND records.
Until the owners are known, every peer is remembered.

Honest non-owners are new peers, and those that have left. The record of a peer that has left says who got its
addresses, which a peer that was away still has to learn. So the latest non-owners are kept, by the time that their
records state. All peers agree on that, and a forgotten one does not come back from another peer. The neighbours of a
non-owner remember it in any case. So do all peers while it is the neighbour of a proven owner: it is a *guest*.
`record_archive.py` serves peers that were away for longer.

All records share one limit for memory and one for work (`shares.py`).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator
from enum import Enum

from msgspec import Struct

from gossip.errors import RemoteViolation
from gossip.fair_share import Lineage
from gossip.link import LINKS_MAX
from gossip.record import RANK_NONE, IsMember, Rank, Record, RecordBody, open_body
from gossip.record_archive import RecordArchive
from gossip.shares import NEW_PEER_US, SIGNED_US, Room, Shares
from gossip.token_bucket import TokenBucket
from gossip.types import PeerName
from gossip.views import Counters
from gossip.wire import RECORDS_MAX, DigestEntry

FINGERPRINT_BYTES = 16

TAKE_BURST = 40
"""Records of one peer at once: twice the number that it may write (`own_record.py`), because delayed ones arrive
together.
"""

TAKES_PER_SECOND = 2.0
"""After the burst. Without a limit, one member could keep the whole mesh busy. It is twice what a peer may write, so
that both of two machines with one identity are heard.
"""


NON_OWNERS_MAX = 512
"""More peers than wait for addresses at the same time; they need 2 MiB."""

NON_OWNER_BODY_BYTES_MAX = 4 * 1024
"""A new peer publishes a summary and links, but no addresses. A peer that has left lists its transfers in addition.
Its record counts as several if it is longer than this.
"""

NON_OWNERS_BURST = 2048
"""Records of all non-owners at once. When a mesh of hundreds starts, each peer writes some."""

NON_OWNERS_PER_SECOND = 20.0
"""After the burst. They need less than 1 % of a processor core."""

UNPROVEN_AT_ONCE_MAX = 64
"""Records of non-owners that are requested, and of unproven peers that are sent unasked, after one digest. Peers whose
limits are full keep different ones, and would send them to each other for ever.
"""

USUAL_BYTES = 4 * 1024
"""The memory for the record of a peer with a dozen links and some paths that are not direct."""

LINK_BYTES, REPORT_BYTES = 100, 300
"""The memory for each link and each report of a record, decoded."""

LONG_SUMMARY_BYTES, LONG_SUMMARY_FACTOR = 1024, 5
"""A longer summary is a list of many short texts, which take several times their length when they are decoded."""

BODY_BYTE_US, DISPLACEMENT_US = 0.6, 500
"""The work for each byte of a record, and to find the non-owner that a new one displaces."""


Place = tuple[float, PeerName]
"""The order of the non-owners: the latest first, then by name."""


class Merged(Enum):
    """The result of merging a record."""

    KNOWN = "known"
    """Exactly this record is stored already."""
    IGNORED = "ignored"
    """It is older, or beyond a limit."""
    UNREADABLE = "unreadable"
    """Its origin has written it, but it cannot be used."""
    RENEWED = "renewed"
    """It is newer, of the same run, and has the same summary. The links may differ."""
    FORGED = "forged"
    """Its origin has not written it."""
    CHANGED = "changed"
    """The origin is new, has started a new run, or has another summary."""


class Known(Struct):
    """A stored record, decoded."""

    record: Record
    rank: Rank
    body: RecordBody
    is_member: bool
    """Whether the origin has proven its membership."""
    heard_at: float | None
    """When it arrived, in monotonic seconds; None for our own record and those of the snapshot."""
    mark: int
    """Its part of the fingerprint."""
    bucket: TokenBucket
    """Limits the records of the origin."""
    place: Place
    was_proven: bool
    """Whether the origin has been a proven owner."""
    is_shared: bool = False
    """Whether all peers remember it. Only these records are in the fingerprint and in digests."""

    @property
    def links(self) -> tuple[PeerName, ...]:
        """The neighbours of the origin. A non-member has none, so no route leads to it or over it."""
        return self.body.links if self.is_member else ()


class RecordStore:
    """The newest record of each origin. It iterates in the order in which the origins became known."""

    def __init__(
        self,
        *,
        is_authentic: Callable[[Record], bool],
        is_member: IsMember,
        shares: Shares,
        me: PeerName | None = None,
        counters: Counters,
        stated_time: Callable[[PeerName, bytes, bytes], float] = lambda *_: 0.0,
    ) -> None:
        """The record of `me` always has room. `stated_time` is as in `MeshOptions`."""
        self._stated_time = stated_time
        self.is_authentic = is_authentic
        self.proves = is_member
        self._counters = counters
        self._known: dict[PeerName, Known] = {}
        self._non_owner_counts: dict[PeerName, int] = {}
        """As how many non-owners each one counts."""
        self._shares = shares
        self._me = me
        self._room = Room(shares, what="records", usual_bytes=USUAL_BYTES)
        self._without_room: list[PeerName] = []
        self._archive = RecordArchive()
        self._fingerprint = 0
        self._last_non_owner: Place | None = None
        """The place of the last remembered non-owner; None while there is room for more."""
        self.have_non_owners_changed = False
        self._non_owners = TokenBucket(capacity=NON_OWNERS_BURST, per_second=NON_OWNERS_PER_SECOND)

    def __len__(self) -> int:
        return len(self._known)

    def mesh_size(self) -> int:
        """Return the number of peers without non-owners."""
        return len(self._shares.owners) or len(self._known)

    def __contains__(self, origin: object) -> bool:
        return origin in self._known

    def __iter__(self) -> Iterator[PeerName]:
        return iter(self._known)

    def get(self, origin: PeerName) -> Known | None:
        """Return what is known of `origin`; None if it is unknown."""
        return self._known.get(origin)

    def record(self, origin: PeerName) -> Record | None:
        """Return the record of `origin` to send to another peer, also if `origin` is forgotten."""
        known = self._known.get(origin)
        return self._archive.get(origin) if known is None else known.record

    def owners_changed(self, changed: list[PeerName]) -> None:
        """These peers have another lineage now."""
        self._without_room += self._room.regroup(changed)
        for origin in changed:
            self._non_owner_counts.pop(origin, None)
            if (known := self._known.get(origin)) is not None:
                known.was_proven |= not self._shares.is_unproven(origin)
                self._classify(origin, known)
        self.have_non_owners_changed = True

    def surplus(self, is_near: Callable[[PeerName], bool]) -> tuple[PeerName, ...]:
        """Return the peers to forget: those without room, and surplus non-owners that are neither neighbours
        (`is_near`) nor guests. There are some only after a change.
        """
        without_room, self._without_room = self._without_room, []
        return (*without_room, *self._surplus_non_owners(is_near))

    def _surplus_non_owners(self, is_near: Callable[[PeerName], bool]) -> Iterable[PeerName]:
        if not self.have_non_owners_changed:
            return ()
        self.have_non_owners_changed = False
        counts = self._non_owner_counts
        self._last_non_owner, room = None, NON_OWNERS_MAX
        if sum(counts.values()) >= NON_OWNERS_MAX:
            for place in sorted([self._known[origin].place for origin in counts if self._known[origin].is_member]):
                if (room := room - counts[place[1]]) <= 0:
                    self._last_non_owner = place
                    break
        last, others = self._last_non_owner, list[PeerName]()
        for origin in counts:
            known = self._known[origin]
            if known.is_shared != (last is None or known.place <= last):
                self._classify(origin, known)
            if (
                not (known.is_shared and known.is_member)
                and not is_near(origin)
                and self._host_of(origin, known.links) is None
            ):
                others.append(origin)
        return others

    def forget(self, origin: PeerName) -> None:
        """Remove the record of `origin`."""
        known = self._known.pop(origin, None)
        self._room.remove(origin)
        self._shares.guests.pop(origin, None)
        self._non_owner_counts.pop(origin, None)
        if known is not None and known.is_shared:
            self._fingerprint ^= known.mark
        if known is not None and known.body.addresses and origin not in self._shares.owners:
            self._archive.add(known.record, was_proven=known.was_proven)

    def is_member(self, origin: PeerName) -> bool:
        """Return whether `origin` is known and has proven its membership."""
        known = self._known.get(origin)
        return known is not None and known.is_member

    def is_non_owner(self, peer: PeerName) -> bool:
        """Return whether `peer` owns no addresses. An attacker can invent such peers."""
        return bool(self._shares.owners) and peer not in self._shares.owners

    def rank(self, origin: PeerName) -> Rank:
        """Return the rank of the stored record of `origin`; RANK_NONE if there is none."""
        known = self._known.get(origin)
        return RANK_NONE if known is None else known.rank

    def merge(self, record: Record, heard_at: float | None, *, brought_by: PeerName | None = None) -> Merged:
        """Store `record` if it is authentic and newer than the stored one. The signature is checked last, because that
        is slow.

        `heard_at` is None for our own record and those of the snapshot.
        """
        known, rank = self._known.get(record.origin), record.rank
        if known is not None and rank == known.rank:
            return Merged.KNOWN
        if rank < (self._archive.rank(record.origin) if known is None else known.rank):
            self._counters.stale += 1
            return Merged.IGNORED
        if known is None and (len(self._known) >= RECORDS_MAX or rank <= self._room.refused_rank(record.origin)):
            self._counters.refused += 1
            return Merged.IGNORED
        payer = () if heard_at is None else self._payer(record, known, heard_at, brought_by)
        if payer is None:
            self._counters.hurried += 1
            return Merged.IGNORED
        if not self.is_authentic(record):
            self._counters.forged += 1
            return Merged.FORGED
        if heard_at is not None:
            self._shares.spend(payer, heard_at, work_us=self._work_us(record, known))
        if known is not None and record.public_key != known.record.public_key:
            # The name is the hash of both keys. Keep the first one.
            self._counters.collided += 1
            return Merged.UNREADABLE
        try:
            body, is_member = self._read(record)
        except RemoteViolation:
            # The origin wrote this, not the neighbour that sent it on. So the link stays.
            self._counters.malformed += 1
            return Merged.UNREADABLE
        return self._put(record, body, heard_at, is_member=is_member)

    def _put(self, record: Record, body: RecordBody, heard_at: float | None, *, is_member: bool) -> Merged:
        origin, rank, known = record.origin, record.rank, self._known.get(record.origin)
        if self.is_non_owner(origin) and (host := self._host_of(origin, body.links)) is not None:
            self._shares.guests[origin] = host
        if origin != self._me:
            self._without_room += self._room.put(origin, rank, _weight(record, body))
        if origin in self._without_room:
            self._counters.refused += 1
            return Merged.IGNORED
        bucket = TokenBucket(capacity=TAKE_BURST, per_second=TAKES_PER_SECOND) if known is None else known.bucket
        if heard_at is not None:
            bucket.take(heard_at)
        self._archive.discard(record.origin)
        mark = rank_hash(record.origin, rank)
        place = self._place(record.origin, body)
        was_proven = not self._shares.is_unproven(origin) or (known is not None and known.was_proven)
        self._known[origin] = Known(record, rank, body, is_member, heard_at, mark, bucket, place, was_proven)
        self._classify(origin, self._known[origin])
        self._fingerprint ^= known.mark if known is not None and known.is_shared else 0
        if known is None or (known.place, _count(known.record)) != (place, _count(record)):
            self.have_non_owners_changed |= self.is_non_owner(record.origin)
        if known is None:
            return Merged.CHANGED
        is_renewed = record.epoch == known.record.epoch and body.summary == known.body.summary
        return Merged.RENEWED if is_renewed else Merged.CHANGED

    def recheck_members(self) -> list[tuple[PeerName, Known]]:
        """Check all membership proofs again. Return the peers whose membership has changed."""
        self.have_non_owners_changed = True
        changed = []
        for origin, known in self._known.items():
            is_member = self.proves(origin, known.body.proofs)
            if is_member != known.is_member:
                known.is_member = is_member
                changed.append((origin, known))
        return changed

    def fingerprint(self) -> bytes:
        """Return a hash of all ranks. It is equal for two stores with the same records. An update costs O(1)."""
        return self._fingerprint.to_bytes(FINGERPRINT_BYTES, "big")

    def digest(self) -> tuple[DigestEntry, ...]:
        """Return the rank of each record."""
        return tuple(DigestEntry(origin, *known.rank) for origin, known in self._known.items() if known.is_shared)

    def newer_than(self, digest: tuple[DigestEntry, ...]) -> tuple[PeerName, ...]:
        """Return the origins whose record is newer here than in `digest`, or missing there. Proven ones come first."""
        theirs = {entry.origin: entry.rank for entry in digest}
        forgotten = [origin for origin, rank in theirs.items() if self._archive.rank(origin) > rank]
        newer = [
            origin
            for origin, known in self._known.items()
            if known.rank > theirs.get(origin, RANK_NONE) and known.is_shared
        ]
        return (*forgotten, *_few(newer, lambda origin: origin not in theirs and self._shares.is_unproven(origin)))

    def older_than(self, digest: tuple[DigestEntry, ...], now: float) -> tuple[PeerName, ...]:
        """Return the origins whose record is newer in `digest` than here, if there is room and time for them."""
        full = len(self._known) >= RECORDS_MAX
        newer = {
            entry.origin: None
            for entry in digest
            if entry.rank > max(self.rank(entry.origin), self._room.refused_rank(entry.origin))
            and (entry.origin in self._known or not full)
        }
        is_short = self.is_short_of_non_owners(now)

        def is_doubtful(origin: PeerName) -> bool:
            if self.is_non_owner(origin):
                return is_short
            return not self._shares.has_time(self._shares.of(origin), now, work_us=len(newer) * SIGNED_US)

        return _few(newer, is_doubtful)

    def is_short_of_non_owners(self, now: float) -> bool:
        """Return whether non-owners are near one of their limits."""
        return self._last_non_owner is not None or self._non_owners.ready_at(now, count=NON_OWNERS_MAX) > now

    def _host_of(self, origin: PeerName, links: tuple[PeerName, ...]) -> PeerName | None:
        """Return the proven owner whose guest a non-owner with these links is; None if there is none."""
        for peer in links[:LINKS_MAX]:
            known = None if self._shares.is_unproven(peer) else self._known.get(peer)
            if known is not None and origin in known.links[:LINKS_MAX]:
                return peer
        return None

    def _work_us(self, record: Record, known: Known | None) -> float:
        if self.is_non_owner(record.origin):
            further_us = 0 if self._last_non_owner is None else DISPLACEMENT_US
        else:
            further_us = NEW_PEER_US if known is None else 0
        return SIGNED_US + BODY_BYTE_US * len(record.body) + further_us

    def _read(self, record: Record) -> tuple[RecordBody, bool]:
        """Decode a record, and check whether its origin is a member. A non-owner must be one."""
        body = open_body(record)
        is_member = self.proves(record.origin, body.proofs)
        if self.is_non_owner(record.origin) and not is_member:
            raise RemoteViolation("neither a member nor an owner of addresses")
        return body, is_member

    def _place(self, origin: PeerName, body: RecordBody) -> Place:
        return -self._stated_time(origin, body.summary, body.addresses), origin

    def _is_shared(self, place: Place) -> bool:
        """Whether all peers remember the peer at this place. Otherwise only its neighbours do."""
        return self._last_non_owner is None or place <= self._last_non_owner or not self.is_non_owner(place[1])

    def _classify(self, origin: PeerName, known: Known) -> None:
        """Count a record as that of a non-owner, and in the fingerprint, or not."""
        if self.is_non_owner(origin):
            self._non_owner_counts[origin] = _count(known.record)
        if known.is_shared != self._is_shared(known.place):
            known.is_shared = not known.is_shared
            self._fingerprint ^= known.mark

    def _payer(self, record: Record, known: Known | None, now: float, brought_by: PeerName | None) -> Lineage | None:
        """Return for whom a record counts; None if its origin is beyond its limit, or there is no time for it."""
        if known is not None and known.bucket.ready_at(now) > now:
            if record.origin == brought_by or not self.is_non_owner(record.origin):
                self._shares.note_hurried(record.origin)
            return None
        lineage = self._shares.of(record.origin)
        if self.is_non_owner(record.origin):
            try:
                body = open_body(record)
            except RemoteViolation:
                body = RecordBody(b"", ())  # it is counted as unreadable once its signature is checked
            if len(record.body) - len(body.addresses) + LINK_BYTES * len(body.links) > NON_OWNER_BODY_BYTES_MAX:
                return None
            if (host := self._host_of(record.origin, body.links)) is not None:
                # A neighbour counts with its link, because the owner that names it may be this peer.
                lineage = lineage if record.origin == brought_by else (*lineage[:2], host)
            elif record.origin != brought_by and not self._admits_non_owner(record, body, now):
                return None
        return lineage if self._shares.has_time(lineage, now, work_us=self._work_us(record, known)) else None

    def _admits_non_owner(self, record: Record, body: RecordBody, now: float) -> bool:
        """Non-owners that are neither neighbours nor guests share one limit."""
        count = _count(record)
        has_tokens = self._non_owners.ready_at(now, count=count) <= now
        return (
            has_tokens and self._is_shared(self._place(record.origin, body)) and self._non_owners.take(now, count=count)
        )


def _count(record: Record) -> int:
    """Return as how many non-owners the origin of a record counts."""
    return 1 + len(record.body) // NON_OWNER_BODY_BYTES_MAX


def _weight(record: Record, body: RecordBody) -> int:
    """Return the memory for a record: as bytes, decoded, and with its summary decoded by the caller."""
    decoded = 2 * len(body.summary) + len(body.addresses) + LINK_BYTES * len(body.links)
    decoded += LONG_SUMMARY_FACTOR * max(0, len(body.summary) - LONG_SUMMARY_BYTES)
    return len(record.body) + decoded + REPORT_BYTES * len(body.reports)


def _few(origins: Iterable[PeerName], is_doubtful: Callable[[PeerName], bool]) -> tuple[PeerName, ...]:
    """Return the origins that are not doubtful, and then some of the others."""
    certain: list[PeerName] = []
    doubtful: list[PeerName] = []
    for origin in origins:
        (doubtful if is_doubtful(origin) else certain).append(origin)
    return (*certain, *doubtful[:UNPROVEN_AT_ONCE_MAX])


def rank_hash(origin: PeerName, rank: Rank) -> int:
    """Return the part of one record in a fingerprint."""
    epoch, version, tag = rank
    text = f"{origin} {epoch} {version} {tag.hex()}".encode()
    return int.from_bytes(hashlib.blake2b(text, digest_size=FINGERPRINT_BYTES).digest(), "big")
