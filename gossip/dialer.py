"""Dials the addresses that `targets.py` and `discovery.py` choose, and reports the results back to them.

The agent opens the actual connections. Discovery never dials an address that is also a target.
"""

from __future__ import annotations

from collections.abc import Callable

from gossip.context import Context
from gossip.discovery import SAMPLE_MAX, Discovery, links_wanted
from gossip.link import LINKS_MAX, Link, count_networks, network_of
from gossip.targets import TargetTable
from gossip.types import PeerName, Reason, Target
from gossip.wire import REDIRECTS_MAX


class Dialer:
    """Coordinates the outgoing connections to configured targets and discovered peers."""

    def __init__(self, context: Context, *, now: float) -> None:
        self._me = context.me
        self._rng = context.rng
        self._options = context.options
        self._store = context.store
        self._links = context.links
        self._shares = context.shares
        self._outbox = context.outbox
        self._dormant: dict[PeerName, tuple[Target, ...]] = {}
        """Maps each peer that is not expected back soon to its addresses."""
        self.targets = TargetTable(context.rng, may_stay_unlinked=context.options.discovery)
        self.discovery = Discovery(me=context.me, rng=context.rng, is_enabled=context.options.discovery, now=now)

    def found(self, target: Target | None, peer: PeerName, now: float) -> None:
        """Handle a new link to `peer`. `target` is the address that we dialled, or None if the link is inbound."""
        if target is not None and not self.targets.found(target, peer, ourselves=peer == self._me):
            self.discovery.found(target, peer, now)
        if peer != self._me:
            self.targets.linked(peer)

    def failed(self, target: Target, reason: Reason, now: float) -> None:
        """Handle a failed dial of `target`."""
        if self.targets.failed(target, reason, now):
            self.targets.postpone(target, self._dormant, now)
            return
        self.discovery.failed(target, reason, now)
        self._retry_redirecting_targets(now)

    def unlinked(self, link: Link, reason: Reason, *, is_reachable: bool, now: float) -> None:
        """Handle the end of a link. Do nothing if another link to the same peer remains."""
        if self._links.is_linked(link.peer):
            return
        lived_s = now - link.opened_at if link.is_established else 0.0
        self.targets.unlinked(
            link.peer,
            reason,
            is_surplus=link.is_surplus,
            is_redirected=link.is_redirected,
            is_reachable=is_reachable,
            lived_s=lived_s,
            now=now,
            was_silent=link.is_silent,
        )
        failure = None if link.is_surplus else reason
        self.discovery.unlinked(link.peer, failure, lived_s=lived_s, now=now, was_silent=link.is_silent)
        self._retry_redirecting_targets(now)

    def peer_known(self, peer: PeerName, now: float) -> None:
        """Allow `peer` to be dialled automatically if it owns mesh addresses, and otherwise stop dialling it.

        Peers without addresses have to dial us. Otherwise an attacker could make us dial arbitrary hosts by advertising
        those hosts' endpoints in the records of Sybil peers.
        """
        if self._store.is_non_owner(peer):
            self.discovery.remove(peer)
        else:
            self.discovery.add(peer, now, is_unproven=self._shares.is_unproven(peer))

    def set_dormant(self, peers: frozenset[PeerName], now: float) -> None:
        """Replace the set of peers that are dialled only rarely."""
        self._dormant = {peer: self._known_addresses(peer) for peer in peers}
        self.discovery.set_dormant(peers, now)

    def dial_targets(self, is_reachable: Callable[[PeerName], bool], now: float) -> None:
        """Dial the targets that are due."""
        for target in self.targets.start_due(self._links.is_linked, is_reachable, self._room(), now):
            self._outbox.dial(target)

    def dial_discovered(
        self, is_reachable: Callable[[PeerName], bool], *, unreachable_count: int, now: float, slowdown_s: float = 0.0
    ) -> None:
        """Dial known peers if we have too few links or if some peers are unreachable."""
        for target in self.discovery.choose(
            linked_count=self._linked_count(),
            unreachable_count=unreachable_count,
            is_linked=self._links.is_linked,
            is_reachable=is_reachable,
            addresses=self._addresses,
            load=self._load,
            room=self._room(),
            slowdown_s=slowdown_s,
            is_overloaded=self._shares.is_overloaded,
            now=now,
        ):
            self._outbox.dial(target)

    def deadline(self, unreachable_count: int) -> float | None:
        """Return when the next dial is due, or None if no dial is scheduled."""
        due = (
            self.targets.deadline(),
            self.discovery.deadline(linked_count=self._linked_count(), unreachable_count=unreachable_count),
        )
        return min((when for when in due if when is not None), default=None)

    def addresses_of_others(self, but: PeerName, is_reachable: Callable[[PeerName], bool]) -> tuple[Target, ...]:
        """Return addresses to which the peer `but` can be redirected when we are at our link limit.

        The addresses belong to random reachable peers. Proven peers and peers with few links are preferred.
        """
        peers = [peer for peer in self._store if peer not in (but, self._me) and is_reachable(peer)]
        proven = [peer for peer in peers if not self._shares.is_unproven(peer)]
        unproven = [peer for peer in peers if self._shares.is_unproven(peer)]
        drawn = [peer for group in (proven, unproven) for peer in self._rng.sample(group, min(SAMPLE_MAX, len(group)))]
        wanted = links_wanted(len(self._store))
        drawn.sort(key=lambda peer: (self._shares.is_unproven(peer), self._load(peer) > wanted))
        return tuple(addresses[0] for peer in drawn[:REDIRECTS_MAX] if (addresses := self._known_addresses(peer)))

    def _retry_redirecting_targets(self, now: float) -> None:
        """Redial the targets that turned us away and suggested other peers to dial.

        This happens only if we still have no link and no suggested address is left to try.
        """
        if not self._links.peers() and not self.discovery.has_pending():
            self.targets.retry_redirecting(now)

    def _linked_count(self) -> int:
        """Return the number of links that count towards the desired number of links.

        Links to peers that own no addresses are excluded, and links to the same network count as one unless we are
        already linked to every peer. Without these rules, an attacker could satisfy our demand for links with Sybil
        peers and so isolate us from the mesh.
        """
        links = [link for link in self._links if not self._store.is_non_owner(link.peer)]
        peers = {link.peer for link in links}
        return len(peers) if len(peers) >= self._store.mesh_size() - 1 else count_networks(links)

    def _room(self) -> int:
        return LINKS_MAX - len(self._links)

    def _load(self, peer: PeerName) -> int:
        known = self._store.get(peer)
        return 0 if known is None else len(known.links)

    def _addresses(self, peer: PeerName) -> tuple[Target, ...]:
        """Return the addresses at which discovery may dial `peer`.

        Once we have enough links, the result omits addresses in any network that we already have a link to.
        """
        is_enough = len(self._links.peers()) >= links_wanted(self._store.mesh_size())
        linked = {network_of(link.address) for link in self._links} if is_enough else set()
        return tuple(
            target
            for target in self._known_addresses(peer)
            if (target not in self.targets or self.targets.is_idle(target)) and network_of(target) not in linked
        )

    def _known_addresses(self, peer: PeerName) -> tuple[Target, ...]:
        known = self._store.get(peer)
        return () if known is None else self._options.dial_addresses(peer, known.body.summary)
