"""Passes information between the gossip core and the address ring, which do not know about each other.

The address ring learns which peers are reachable, and each peer's address claims: the part of its signed record that
says which addresses it owns (a `Statement` in `ipam_crdt`). It also learns which peers the user or Kubernetes has told
this host to join, because a new host accepts its first ring only from those peers. The gossip core learns which peers
own addresses.
"""

from collections.abc import Callable, Collection
from logging import INFO
from typing import Final

import gossip
import ipam_crdt
from gossip import Delivered, FairBucket, Mesh, PeerName, Target
from gossip.link import LINKS_MAX
from gossip.record_store import NON_OWNERS_MAX
from gossip.wire import RECORDS_MAX
from ipam_crdt import Allocator, Owner
from ipam_crdt.ring import DIVISIONS_MAX
from ipam_crdt.votes import VOTES_FORMAT
from weavemesh.base.doubling_delay import DoublingDelay
from weavemesh.base.formatting import display_name
from weavemesh.base.logs import Event, log
from weavemesh.mesh.control.address_pool import RING_CHANNEL, AddressPool
from weavemesh.mesh.limits.lineages import Lineages
from weavemesh.mesh.peers.summary import summary_of

NEWCOMER_CHANNEL: Final = "ring"
"""Gossip channel on which a new host requests the address ring from a target to which it has no direct link. The
request is an empty message.
"""
RING_BYTES_BURST, RING_BYTES_PER_S = 6 * 1024 * 1024, 64 * 1024
"""Rate limit for sending the address ring to peers that request it. The ring of 1,000 peers takes 40 KiB."""
REQUEST_PAUSE_S, REQUEST_PAUSE_S_MAX = 2.0, 16.0
"""Initial and maximum delay before the address ring is requested from the same peer again."""
LOG_LINES_BURST, LOG_LINES_PER_S = 1200, 1.0
"""Rate limit for logging reachability changes. Without it, a member could flood the log by creating Sybil peers."""

assert 2**DIVISIONS_MAX + NON_OWNERS_MAX + LINKS_MAX <= RECORDS_MAX, "the mesh has room for all owners of addresses"


def peer_display_name(mesh: Mesh, name: str) -> str:
    """Return a peer's display name for messages, including its nickname if that is known."""
    view = mesh.peer(PeerName(name))
    summary = None if view is None else summary_of(view)
    return display_name(nickname=summary.nickname if summary else None, name=name)


class Membership:
    """Tells the address allocator what gossip knows about the peers, and tells gossip which peers own addresses."""

    def __init__(
        self,
        mesh: Mesh,
        pool: AddressPool,
        lineages: Lineages,
        *,
        targets: Collection[str],
        feed: Callable[[gossip.Input], object],
        clock: Callable[[], float],
    ) -> None:
        """Connect the gossip state machine `mesh` to the address allocator in `pool`.

        `targets` are the targets given at startup. `feed` passes events to `mesh`.
        """
        self._mesh = mesh
        self._pool = pool
        self._lineages = lineages
        self._targets = frozenset(Target(target) for target in targets)
        self._feed = feed
        self._clock = clock
        self._ring_budget = FairBucket(burst=RING_BYTES_BURST, per_second=RING_BYTES_PER_S)
        self._requests: dict[Owner, tuple[float, DoublingDelay]] = {}
        """Maps each peer to the earliest time to ask it for the ring again, and how long to wait after asking."""
        self._entered: bytes | None = None
        self._named: frozenset[PeerName] = frozenset()
        self._initial: frozenset[Owner] = frozenset()
        self._reachable: set[PeerName] = set()
        self._log_lines = FairBucket(burst=LOG_LINES_BURST, per_second=LOG_LINES_PER_S)
        self._recalled: gossip.Recalled | None = None
        self._statements: dict[PeerName, tuple[bytes, bool]] = {}
        """Maps each peer to its statement as last passed to the allocator, and whether the peer was a member then."""
        self._synced_allocator: Allocator | None = None
        """The allocator that has received every peer's statement, or None. A new allocator needs all of them again."""

    def enter_ring(self, ring_id: bytes) -> None:
        """Prepare to join another mesh's ring, identified by `ring_id`, after this host has given up its own."""
        self._entered = ring_id
        self._requests.clear()
        self._initial = frozenset()

    def name_peers(self, names: Collection[str]) -> None:
        """Allow this host to copy its first ring from the peers in `names`, in addition to the peers at its targets.

        The Kubernetes integration uses this, because it knows the peer names of the cluster's nodes.
        """
        self._named = frozenset(map(PeerName, names))
        self.update()
        self.request_ring()

    def update(self) -> None:
        """Tell the allocator which peers are reachable and proven, and tell gossip which peers own addresses.

        Call this whenever the peers, the targets or the ring have changed.
        """
        initial_peers_changed = self._update_initial_peers()
        self._report_proven()
        self._report_reachable(self._mesh.reachable())
        if initial_peers_changed and self._entered is not None:
            self.request_ring()
        allocator = self._pool.allocator
        if allocator.ready and self._synced_allocator is not allocator:
            self._synced_allocator = allocator
            self._statements.clear()
            for view in self._mesh.peers():
                self.peer_changed(view.name)
            if self._recalled is not None:
                self.recalled(self._recalled)
            # A stored ring lacks recent transfers between other peers, which their statements have just restored.
            # The owners must be updated now, because gossip evicts the documents of all other peers.
            self._pool.report_ranges()
        self._feed(gossip.NameOwners(frozenset(self._lineages.placed), dict(self._lineages.placed)))

    def peer_changed(self, peer: PeerName) -> None:
        """Pass a peer's statement to the allocator if the statement has changed, or the peer's membership has."""
        view = self._mesh.peer(peer)
        if view is None:
            self._statements.pop(peer, None)
        elif view.reachable and view.hops != 0 and view.summary and peer not in self._reachable:
            # Log right away that the peer has become reachable. On a busy host, `update` may not log it until seconds
            # later.
            self._log(peer, is_reachable=True)
            self._reachable.add(peer)
        if self._synced_allocator is not self._pool.allocator or view is None or view.hops == 0 or not view.addresses:
            return
        _, was_member = before = self._statements.get(peer, (b"", True))
        if before != (view.addresses, view.is_member) and (was_member or view.is_member):
            self._statements[peer] = view.addresses, view.is_member
            self._pool.feed(
                ipam_crdt.StatementReceived(Owner(peer), view.addresses, view.is_member), self._lineages.of(peer)
            )

    def recalled(self, event: gossip.Recalled) -> None:
        """Pass one of this host's own statements to the allocator.

        The statement dates from an earlier run of the agent, and another peer has just sent it back.
        """
        self._recalled = event
        if self._synced_allocator is self._pool.allocator:
            own_name = Owner(self._mesh.names()[0])
            self._pool.feed(ipam_crdt.StatementReceived(own_name, event.addresses, event.is_member), None)

    def receive(self, message: Delivered) -> None:
        """Handle a peer's message about address ownership, such as a copy of the ring or a request for one."""
        source = Owner(message.source)
        # All peers without addresses have the same lineage. Extend the sender's lineage with the next hop towards the
        # sender, so that rate limits can tell such peers apart.
        view = self._mesh.peer(message.source)
        cause = (*self._lineages.of(source), (view and view.next_hop) or "")
        if message.channel == RING_CHANNEL and message.unicast:
            self._pool.feed(ipam_crdt.MessageReceived(source, message.payload), cause)
        elif message.payload:
            if not self._pool.allocator.ready:
                # This host has no ring yet, and the allocator accepts its first ring only from the peers that this host
                # is joining. Update that set of peers before passing on the message.
                self._update_initial_peers()
            if not (message.payload.startswith(VOTES_FORMAT) and self._is_election_over()):
                self._pool.feed(ipam_crdt.RingReceived(source, message.payload), cause)
        elif self._pool.allocator.ready and self._ring_budget.take(cause, self._clock(), count=len(self._pool.state())):
            self._feed(gossip.SendUnicast(NEWCOMER_CHANNEL, message.source, self._pool.state()))

    def request_ring(self) -> None:
        """Request the ring from the peers that this host is joining.

        The requests are unicast gossip messages, which need no direct control link, because those peers may have no
        room for another link. Retries use exponential backoff, because a peer responds slowly while a hundred hosts are
        joining it.
        """
        if self._pool.allocator.ready:
            return
        now = self._clock()
        for owner in self._initial:
            first_backoff = DoublingDelay(first_s=REQUEST_PAUSE_S, longest_s=REQUEST_PAUSE_S_MAX)
            due_at, backoff = self._requests.get(owner, (now, first_backoff))
            if due_at <= now and self._has_ring(PeerName(owner)):
                self._requests[owner] = (now + backoff.take(), backoff)
                self._feed(gossip.SendUnicast(NEWCOMER_CHANNEL, PeerName(owner), b""))

    def nicknames(self) -> dict[str, str]:
        """Return the nickname of each peer that has published one, keyed by peer name."""
        summaries = ((view.name, summary_of(view)) for view in self._mesh.peers())
        return {str(name): summary.nickname for name, summary in summaries if summary is not None}

    def current_peers(self) -> set[str]:
        """Return the peers that messages count and suggest: those that run, or own addresses and were not removed.

        Gossip remembers other peers for a long time, even after their addresses have been reclaimed.
        """
        allocator = self._pool.allocator
        owners = set[str](allocator.owners()).difference(allocator.gone())
        return owners.union(self._mesh.names()[:1], self._mesh.reachable())

    def _is_election_over(self) -> bool:
        """Return whether this host already has a ring, or can copy one from a peer whose mesh it is joining.

        If so, this host takes no part in the vote that creates a new ring, and drops the votes that it receives.
        Otherwise, hosts that join concurrently would needlessly store and forward each other's votes.
        """
        return self._pool.allocator.ready or any(self._has_ring(PeerName(owner)) for owner in self._initial)

    def _has_ring(self, peer: PeerName) -> bool:
        """Return whether a peer is reachable and holds a copy of the ring, as shown by a statement in its record."""
        view = self._mesh.peer(peer)
        return view is not None and view.reachable and view.hops != 0 and bool(view.addresses)

    def _report_proven(self) -> None:
        """Tell the allocator which peers are proven.

        A direct link also counts as proof, because a new host has no tunnel until it has addresses.
        """
        proven = self._lineages.answered.union(link.peer for link in self._mesh.links() if link.established)
        unheard = (owner for owner in self._pool.allocator.owners() if PeerName(owner) not in self._lineages.placed)
        self._pool.feed(ipam_crdt.PeersProven(frozenset(map(Owner, proven)), frozenset(unheard)), None)

    def _report_reachable(self, names: tuple[PeerName, ...]) -> None:
        """Tell the allocator which peers are reachable, nearest first, and log the changes."""
        self._pool.feed(ipam_crdt.PeersReachable(tuple(Owner(name) for name in names)), None)
        before, self._reachable = self._reachable, set(names)
        for name in sorted(before ^ self._reachable):
            self._log(name, is_reachable=name in self._reachable)

    def _log(self, name: PeerName, *, is_reachable: bool) -> None:
        if self._log_lines.take(self._lineages.of(name), self._clock()):
            view = self._mesh.peer(name)
            summary = None if view is None else summary_of(view)
            event = Event.PEER_REACHABLE if is_reachable else Event.PEER_UNREACHABLE
            log(INFO, event, peer=name, nickname=summary.nickname if summary else None)

    def _update_initial_peers(self) -> bool:
        """Tell the allocator which peers it may copy its first ring from. Return whether those peers have changed."""
        initial = frozenset(Owner(name) for name in self._initial_peers())
        if initial == self._initial:
            return False
        self._initial = initial
        self._pool.feed(ipam_crdt.InitialPeers(tuple(sorted(initial))))
        return True

    def _initial_peers(self) -> set[PeerName]:
        """Return the peers from which this host may copy its first ring.

        These are the peers that answered when a target was dialled, and the peers that this host was told by name to
        join. Only the targets given at startup take part in creating a new ring. While this host has no ring, a peer at
        a target that was added later is therefore included only if that peer already has one. A host without targets
        may copy the ring of any reachable peer.
        """
        targets = self._mesh.targets()
        named = {peer for view in targets for peer in view.peers} | self._named
        if self._pool.allocator.ready:
            return named
        if targets and self._entered is None:
            initial = {peer for view in targets if view.target in self._targets for peer in view.peers} | self._named
            return {peer for peer in named if peer in initial or self._ring_of(peer) is not None}
        rings = {peer: self._ring_of(peer) for peer in self._mesh.reachable()}
        in_ring = {peer for peer, ring in rings.items() if ring is not None and self._entered in (None, ring)}
        return in_ring.intersection(named) or in_ring

    def _ring_of(self, peer: PeerName) -> bytes | None:
        view = self._mesh.peer(peer)
        summary = None if view is None else summary_of(view)
        return summary.ring.ring_id if summary and summary.ring else None
