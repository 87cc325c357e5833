"""Dials known peers so that each peer has a few links and the mesh stays connected.

Every DISCOVERY_INTERVAL_S, discovery checks for two conditions:

- **Too few links**, that is, fewer than `links_wanted(N)`, which is about log2 N. Discovery samples random peers and
  dials those with the fewest links. It dials concurrently until it has LINKS_WANTED_MIN links, and then one peer at a
  time, because inbound links may make up the rest. A busy host always dials one at a time, and skips peers that have
  enough links.
- **Enough links, but unreachable peers.** Discovery dials an unreachable peer every EXPLORE_INTERVAL_S. Without this, a
  partition would never heal, because each side has enough links of its own.

Proven peers are dialled before unproven peers, which may be Sybil peers.

Of any two peers, the peer with the smaller name dials immediately. The other dials only after DIAL_FALLBACK_S, in case
the first cannot reach it. Each peer has its own backoff, and its addresses are tried in rotation. A *dormant*
peer, which the caller does not expect back soon, is dialled only every few minutes.

A peer at its link limit suggests the addresses of other peers. These *hints* are dialled first, because a joining peer
knows no other addresses yet. See also `targets.py`, which dials configured addresses, and `link_trimmer.py`, which
closes surplus links.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from math import inf

from msgspec import Struct

from gossip.backoff import Backoff
from gossip.types import PeerName, Reason, Target

LINKS_WANTED_MIN = 3
"""Minimum number of links that a peer aims for, so that it stays connected if two links fail simultaneously."""

DISCOVERY_INTERVAL_S = 0.5
"""How often a peer checks whether it needs more control links. The interval is short enough to connect a new mesh
within seconds.
"""

HINT_INTERVAL_S = 3.0
"""Time to wait after dialling a hint (an address suggested by another peer) before dialling the next one. One link is
enough to learn about all peers, and dialling several hints at once would overload the few peers that are suggested to
every joining peer.
"""

SLOWDOWN_FACTOR = 5.0
"""Factor that converts `AdaptiveTimeout.slowdown_s` into the pause between dials on a busy host that already has a
link. Each new link costs a handshake, and both its ends publish a new record that every peer must verify.
"""

EXPLORE_INTERVAL_S = 2.0
"""Interval between dials of unreachable peers. It can be long, because every peer in a partition dials, and one
successful dial heals the partition.
"""

OVERLOADED_EXPLORE_INTERVAL_S = 30.0
"""Interval between dials of unreachable peers while this host is too busy to process all incoming records. With stale
records, a peer may only appear to be unreachable, and new links would produce even more records.
"""

UNPROVEN_INTERVAL_S = 5.0
"""Minimum interval between dials of peers that are both unproven and unreachable. They may be a thousand Sybil peers
that an attacker has abandoned.
"""

DIAL_FALLBACK_S = 5.0
"""Delay before dialling a peer whose name sorts before ours. That peer is expected to dial first, which avoids
duplicate links.
"""

DIALS_MAX = 8
"""Maximum number of concurrent discovery dials. Each needs a socket, and milliseconds of CPU time for the handshake."""

SAMPLE_MAX = 32
"""Number of peers that are sampled at random when choosing a peer to dial. Sampling keeps the cost from growing with
the mesh.
"""

EXPLORE_SAMPLE_MAX = 8
"""Number of peers that are sampled when looking for an unreachable peer to dial.

It is also the average number of peers that dial any one unreachable peer per interval, whatever the size of the mesh.
That peer may just be overloaded, and each dial costs it a TLS handshake.
"""

CANDIDATES_PER_DIAL = 4
"""Number of peers that are compared when choosing one to dial. The peer with the fewest links is chosen."""

HINTS_MAX = 16
"""Maximum number of stored hints, which are addresses suggested by peers at their link limit."""


def links_wanted(peer_count: int) -> int:
    """Return the number of links that a peer aims for in a mesh of `peer_count` peers: max(3, ⌊log2 N⌋).

    Most peers end up with one or two more, because other peers dial them too.

    >>> [links_wanted(count) for count in (1, 8, 16, 1000)]
    [3, 3, 4, 9]
    """
    return max(LINKS_WANTED_MIN, peer_count.bit_length() - 1)


class _KnownPeer(Struct):
    without_link_since: float
    backoff: Backoff
    failure: Reason | None = None
    found_instead: PeerName | None = None
    first_address: Target | None = None
    """The peer's preferred address at the time of the last dial, or None if it was never dialled."""
    is_unproven: bool = False


class Discovery:
    """Chooses which known peers to dial, and tracks the backoff of each."""

    def __init__(self, *, me: PeerName, rng: random.Random, is_enabled: bool, now: float) -> None:
        self._me = me
        self._rng = rng
        self._is_enabled = is_enabled
        self._known: dict[PeerName, _KnownPeer] = {}
        self._proven: list[PeerName] = []
        self._unproven: list[PeerName] = []
        """The known peers that are unproven, kept in a list so that they can be sampled at random."""
        self._unproven_at = now
        """Earliest time at which we may again dial peers that are both unreachable and unproven."""
        self._dialling: dict[Target, PeerName | None] = {}
        """Maps each address that is being dialled to the peer that we expect to answer, or to None if we know only the
        address because another peer suggested it.
        """
        self._hints: dict[Target, None] = {}
        self._dormant: frozenset[PeerName] = frozenset()
        self._next_check_at = now
        self._dialled_at = -inf
        self._explore_at = now + EXPLORE_INTERVAL_S

    def add(self, peer: PeerName, now: float, *, is_unproven: bool = False) -> None:
        """Add a known peer, or update whether it is unproven."""
        known_peer = self._known.get(peer)
        if peer == self._me or (known_peer is not None and known_peer.is_unproven == is_unproven):
            return
        self.remove(peer)
        self._known[peer] = known_peer = known_peer or _KnownPeer(now, Backoff(now))
        known_peer.is_unproven = is_unproven
        (self._unproven if is_unproven else self._proven).append(peer)

    def remove(self, peer: PeerName) -> None:
        """Stop dialling `peer` and discard its dial state."""
        if (known_peer := self._known.pop(peer, None)) is not None:
            (self._unproven if known_peer.is_unproven else self._proven).remove(peer)

    def renewed(self, peer: PeerName, now: float) -> None:
        """Allow `peer` to be redialled without backoff, because its record has changed and may list a new endpoint."""
        known_peer = self._known.get(peer)
        if known_peer is not None:
            known_peer.backoff.reset(now)
            known_peer.failure = known_peer.found_instead = None

    def set_dormant(self, peers: frozenset[PeerName], now: float) -> None:
        """Replace the set of dormant peers. Those that are no longer dormant may be dialled at once."""
        for peer in self._dormant - peers:
            if (known_peer := self._known.get(peer)) is not None:
                known_peer.backoff.reset(now)
        self._dormant = peers

    def hint(self, targets: tuple[Target, ...]) -> bool:
        """Store the addresses to which a peer at its link limit has redirected us.

        Return whether discovery will dial these addresses.
        """
        if self._is_enabled:
            # Dial the newest suggestions first, because the peers that were suggested earlier may have no room for
            # another link by now.
            self._hints = dict.fromkeys((*targets, *self._hints)[:HINTS_MAX])
        return self._is_enabled and bool(targets)

    def has_pending(self) -> bool:
        """Return whether a dial is in progress, or an address that another peer suggested has yet to be dialled."""
        return bool(self._dialling or self._hints)

    def failure(self, peer: PeerName) -> Reason | None:
        """Return why the last dial or link to `peer` failed, or None if nothing has failed since its record changed."""
        known_peer = self._known.get(peer)
        return None if known_peer is None else known_peer.failure

    def found_instead(self, peer: PeerName) -> PeerName | None:
        """Return the peer that unexpectedly answered when we dialled `peer`.

        Return None if this has not happened since the record of `peer` last changed. The result does not show that
        `peer` is gone, because hosts in different networks can have the same private address.
        """
        known_peer = self._known.get(peer)
        return None if known_peer is None else known_peer.found_instead

    def choose(
        self,
        *,
        linked_count: int,
        unreachable_count: int,
        is_linked: Callable[[PeerName], bool],
        is_reachable: Callable[[PeerName], bool],
        addresses: Callable[[PeerName], tuple[Target, ...]],
        load: Callable[[PeerName], int],
        room: int,
        now: float,
        slowdown_s: float = 0.0,
        is_overloaded: bool = False,
    ) -> list[Target]:
        """Return the addresses to dial now in order to gain missing links or to reach unreachable peers, and mark them
        as being dialled.

        `slowdown_s` grows with the load on this host, and lengthens the pause between dials.
        """
        if not self._is_enabled or now < self._next_check_at:
            return []
        self._next_check_at = now + DISCOVERY_INTERVAL_S
        if self._hints and any(is_reachable(peer) and not is_linked(peer) for peer in self._known):
            # Drop the addresses that other peers suggested, now that we know peers beyond our neighbours. The records
            # of those peers list their links, so we can tell for ourselves who has room for another.
            self._hints.clear()
        pause_s = HINT_INTERVAL_S if self._hints else SLOWDOWN_FACTOR * slowdown_s
        if now < self._dialled_at + pause_s and (linked_count or self._dialling or any(map(is_reachable, self._known))):
            return []
        is_slow, wanted = pause_s > DISCOVERY_INTERVAL_S, links_wanted(len(self._known) + 1)
        missing = wanted - linked_count - len(self._dialling)
        is_exploring = missing <= 0 and unreachable_count > 0 and now >= self._explore_at
        if missing <= 0 and not is_exploring:
            return []
        urgent = 1 if is_slow else LINKS_WANTED_MIN - linked_count - len(self._dialling)
        count = min(max(urgent, 1), room, DIALS_MAX - len(self._dialling))
        hinted = [] if is_exploring else self._start_hints(count)
        if is_exploring:
            self._explore_at = now + (OVERLOADED_EXPLORE_INTERVAL_S if is_overloaded else EXPLORE_INTERVAL_S)
        underway = dict.fromkeys(self._dialling.values())
        size = EXPLORE_SAMPLE_MAX if is_exploring else SAMPLE_MAX
        candidates = [
            peer
            for peer in self._sample_peers(is_reachable, now, size=size, is_alone=not linked_count)
            if self._is_due(peer, self._known[peer], now)
            and peer not in underway
            and not is_linked(peer)
            and not (is_reachable(peer) and (is_exploring or (is_slow and load(peer) > wanted)))
        ]
        count = max(0, count - len(hinted))
        drawn = sorted(
            candidates[: count * CANDIDATES_PER_DIAL], key=lambda peer: (self._known[peer].is_unproven, load(peer))
        )
        started = hinted + self._start(drawn, addresses, count, now)
        if started:
            self._dialled_at = now
        return started

    def failed(self, target: Target, reason: Reason, now: float) -> None:
        """Back off from the peer whose dial failed. Dials that discovery did not start are ignored."""
        peer = self._dialling.pop(target, None)
        if peer is not None:
            self._back_off(peer, reason, now)

    def found(self, target: Target, peer: PeerName, now: float) -> None:
        """Handle a dial of `target` that `peer` answered. If we meant to reach a different peer at that address, treat
        the dial as a failure to reach that peer.
        """
        expected = self._dialling.pop(target, None)
        if expected is not None and expected != peer:
            answering = "this host itself" if peer == self._me else f"another host, {peer}"
            self._back_off(expected, Reason(f"{target} leads to {answering}"), now)
            known_peer = self._known.get(expected)
            # Many hosts advertise the same local address, such as that of Docker's bridge, in addition to their
            # preferred address. Dialling such an address leads back to this host, which says nothing about the expected
            # peer.
            if known_peer is not None and (peer != self._me or target == known_peer.first_address):
                known_peer.found_instead = peer

    def unlinked(
        self, peer: PeerName, failure: Reason | None, *, lived_s: float, now: float, was_silent: bool = False
    ) -> None:
        """Handle the end of the last link to `peer`. `failure` is None if the link was closed deliberately."""
        known_peer = self._known.get(peer)
        if known_peer is not None:
            known_peer.without_link_since = now
            known_peer.backoff.end(now, lived_s, self._rng, was_silent=was_silent)
            known_peer.failure = failure

    def deadline(self, *, linked_count: int, unreachable_count: int) -> float | None:
        """Return when to next look for peers to dial, or None if we have enough links and all peers are reachable."""
        if not self._is_enabled:
            return None
        known_count = len(self._known)
        wanted = links_wanted(known_count + 1)
        if linked_count < wanted and (self._hints or linked_count < known_count):
            return self._next_check_at
        return max(self._next_check_at, self._explore_at) if unreachable_count > 0 else None

    def _sample_peers(
        self, is_reachable: Callable[[PeerName], bool], now: float, *, size: int, is_alone: bool
    ) -> list[PeerName]:
        """Return a random sample of up to `size` proven peers, followed by up to `size` unproven peers."""
        proven, unproven = (self._rng.sample(group, min(size, len(group))) for group in (self._proven, self._unproven))
        if is_alone or now >= self._unproven_at:
            self._unproven_at = now + UNPROVEN_INTERVAL_S
            # An unproven peer must not be dialled more often than a proven one just because there are few of its kind.
            if is_alone or len(self._proven) <= size or self._rng.random() < size / len(self._proven):
                return proven + unproven
        return proven + [peer for peer in unproven if is_reachable(peer)]

    def _back_off(self, peer: PeerName, reason: Reason, now: float) -> None:
        known_peer = self._known.get(peer)
        if known_peer is not None:
            known_peer.backoff.fail(now, self._rng)
            known_peer.failure = reason
            if peer in self._dormant:
                known_peer.backoff.postpone(now, self._rng)

    def _is_due(self, peer: PeerName, known_peer: _KnownPeer, now: float) -> bool:
        if known_peer.backoff.next_at > now:
            return False
        return self._me < peer or now - known_peer.without_link_since >= DIAL_FALLBACK_S

    def _start_hints(self, count: int) -> list[Target]:
        started = [target for target in self._hints if target not in self._dialling][: max(0, count)]
        for target in started:
            del self._hints[target]
            self._dialling[target] = None
        return started

    def _start(
        self, candidates: list[PeerName], addresses: Callable[[PeerName], tuple[Target, ...]], count: int, now: float
    ) -> list[Target]:
        started: list[Target] = []
        for peer in candidates:
            if len(started) >= count:
                break
            backoff = self._known[peer].backoff
            known = addresses(peer)
            target = known[backoff.attempts % len(known)] if known else None
            if target is None or target in self._dialling:
                # The peer has no address, or its address is already being dialled for another peer, so try again later.
                backoff.fail(now, self._rng)
                continue
            self._known[peer].first_address = known[0]
            self._dialling[target] = peer
            started.append(target)
        return started
