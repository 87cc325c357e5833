"""Computes routes to all peers over the links of the mesh, and sends unicasts along them.

A unicast uses our direct link to its destination if there is one, and otherwise the next hop of the shortest known
route. Peers may briefly disagree about routes, so a hop limit breaks loops. `topology.py` holds the graph, and
`unicast.py` handles the signatures.

Opening or closing a single link can change the routes to a thousand peers, and we cannot tell which end of the link
caused the change. Route computation is therefore not charged to any peer, but has a CPU budget of its own. When that
budget is exhausted, changes are deferred and processed together.
"""

from __future__ import annotations

from math import inf

import msgspec

from gossip.context import Context
from gossip.errors import LocalMisuse
from gossip.events import Delivered, SendUnicast
from gossip.fair_share import Lineage
from gossip.link import Link
from gossip.record_sync import RecordSync
from gossip.shares import FORWARDED, SIGNED_US
from gossip.token_bucket import TokenBucket
from gossip.topology import Route, RoutingTable, Topology
from gossip.types import PeerName
from gossip.unicast import ReplayWindow, is_authentic_unicast, write_unicast
from gossip.wire import MESH_CHANNEL, PAYLOAD_BYTES_MAX, Unicast

ROUTES_INTERVAL_S = 0.1
"""Minimum interval between full route computations. A full computation visits the whole mesh, and is needed to route
around silent neighbours.
"""

STEPS_BURST, STEPS_PER_SECOND = 4_000_000, 150_000
"""Burst size and sustained rate of the budget for route computation, in steps of about 50 ns (`RoutingTable.steps`).
The sustained rate corresponds to less than 1 % of a CPU core. A full computation for a thousand peers takes 20,000
steps.
"""

STEPS_PER_INPUT_MAX = 50_000
"""Maximum work spent on updating the gossip routes incrementally after one event, in units of about 50 ns of CPU time.
Beyond it, all routes are recomputed from scratch.
"""

REPORTS_BURST, REPORTS_PER_SECOND = 10_000, 200
"""Burst size and sustained rate for notifying the caller about peers whose reachability flaps. Each notification costs
the caller about 30 microseconds.
"""

FEW_PEERS = 8
"""Maximum number of peers that can become reachable or unreachable at once without the notifications to the agent being
rate limited.
"""

UNICAST_BYTE_US = 0.2
"""CPU time that is charged for each byte of a message to a single peer, in microseconds. It is a deliberate
overestimate, so that the limit on CPU time also keeps large messages from saturating the links on their route.
"""


class Router:
    """Maintains the routes from this peer to all others, and sends, forwards and delivers unicasts."""

    def __init__(self, context: Context, *, record_sync: RecordSync, now: float) -> None:
        self._me = context.me
        self._signer = context.signer
        self._verify = context.verify
        self._store = context.store
        self._links = context.links
        self._own_record = context.own_record
        self._record_sync = record_sync
        self._shares = context.shares
        self._outbox = context.outbox
        self._counters = context.counters
        self._topology = Topology()
        self._routes = RoutingTable(self._topology, self._me)
        self._avoided: tuple[PeerName, ...] = ()
        self._is_stale = False
        """True if all gossip routes must be recomputed from scratch. Routes are normally updated incrementally, except
        while we route around a silent neighbour or when there are too many changes.
        """
        self._search_at = self._started_at = now
        self._steps = TokenBucket(capacity=STEPS_BURST, per_second=STEPS_PER_SECOND)
        self._has_steps = True
        self._reached: list[PeerName] = []
        self._lost: dict[PeerName, None] = {}
        self._reports = TokenBucket(capacity=REPORTS_BURST, per_second=REPORTS_PER_SECOND)
        self._unreported: dict[PeerName, None] = {}
        self._report_at = now
        self._reachable_until: dict[PeerName, float] = {}
        self._windows: dict[PeerName, ReplayWindow] = {}
        self._sequence = 0

    def set_links(self, peer: PeerName, neighbours: tuple[PeerName, ...]) -> None:
        """Set the neighbours that `peer` lists in its record, and update the routes."""
        edges = self._topology.set_links(peer, neighbours)
        if self._avoided or self._is_stale or not self._has_steps:
            self._is_stale |= bool(edges.lost or edges.gained)
            return
        for number, neighbour in enumerate((*edges.gained, *edges.lost)):
            if self._routes.steps > STEPS_PER_INPUT_MAX:
                self._search_all()
                self._has_steps = False
                return
            if number < len(edges.gained):
                self._reached += self._routes.gained(peer, neighbour)
            else:
                self._lost.update(dict.fromkeys(self._routes.lost(peer, neighbour)))

    def avoid(self, neighbours: tuple[PeerName, ...]) -> None:
        """Route around `neighbours`, except for peers that cannot be reached any other way."""
        if neighbours != self._avoided:
            self._avoided = neighbours
            self._is_stale = True
            self._search_at = -inf if self._has_steps else self._search_at

    def forget(self, peer: PeerName) -> None:
        """Remove the links, replay window and reachability history of `peer`."""
        self.set_links(peer, ())
        self._reachable_until.pop(peer, None)
        self._windows.pop(peer, None)
        self._unreported.pop(peer, None)

    def search(self, now: float) -> tuple[PeerName, ...]:
        """Recompute the routes if necessary. Return the peers that have become unreachable since the last call."""
        if self._is_stale and now >= self._search_at:
            self._is_stale = False
            self._search_at = now + ROUTES_INTERVAL_S
            self._search_all()
        self._steps.spend(now, count=self._routes.steps)
        self._routes.steps = 0
        ready_at = self._steps.ready_at(now, count=0)
        self._has_steps, self._search_at = ready_at <= now, max(self._search_at, ready_at)
        lost = tuple(peer for peer in self._lost if peer not in self._routes)
        self._report([*self._reached, *lost], now)
        self._reachable_until.update((peer, now) for peer in lost if peer in self._store)
        self._reached, self._lost = [], {}
        return lost

    def _search_all(self) -> None:
        known = set(self._routes.reached())
        self._lost.update(dict.fromkeys(self._routes.search(self._avoided)))
        self._reached += (peer for peer in self._routes.reached() if peer not in known)

    def _report(self, changed: list[PeerName], now: float) -> None:
        """Notify the agent that the peers in `changed` have become reachable or unreachable.

        If many peers change at once, notifications are rate limited for any peer that has become unreachable before.
        """
        if len(changed) > FEW_PEERS:
            self._unreported.update((peer, None) for peer in changed if peer in self._reachable_until)
            changed = [peer for peer in changed if peer not in self._reachable_until]
        if self._unreported and now >= self._report_at:
            self._reports.spend(now, count=len(self._unreported))
            self._report_at = self._reports.ready_at(now, count=0)
            changed, self._unreported = [*changed, *self._unreported], {}
        for peer in changed:
            self._outbox.changed(peer)

    def deadline(self) -> float | None:
        """Return when the routes must next be recomputed or postponed notifications sent, or None if nothing is
        pending.
        """
        soonest = min(self._search_at if self._is_stale else inf, self._report_at if self._unreported else inf)
        return None if soonest == inf else soonest

    def has_other_route(self, neighbour: PeerName) -> bool:
        """Return whether `neighbour` would be reachable without our direct link to it."""
        return self._topology.has_other_route(self._me, neighbour)

    def route(self, peer: PeerName) -> Route | None:
        """Return the route to `peer`, or None if it is unreachable."""
        return self._routes.route(peer)

    def is_reachable(self, peer: PeerName) -> bool:
        """Return whether there is a route to `peer`."""
        return peer in self._routes

    def reachable(self) -> tuple[PeerName, ...]:
        """Return the names of all other reachable peers."""
        return self._routes.reached()[1:]

    def reachable_until(self, peer: PeerName) -> float | None:
        """Return when `peer` last became unreachable, or None if it never has."""
        return self._reachable_until.get(peer)

    def absent_s(self, peer: PeerName, now: float) -> float:
        """Return the number of seconds for which `peer` has been unreachable, or 0 if it is reachable."""
        return 0.0 if peer in self._routes else now - self._reachable_until.get(peer, self._started_at)

    def unreachable_count(self) -> int:
        """Return the number of known peers to which there is no route."""
        return len(self._store) - len(self._routes)

    def send(self, event: SendUnicast) -> None:
        """Sign and send a unicast. Raises LocalMisuse if its channel is not registered or its payload is too large."""
        if not self._record_sync.is_registered(event.channel) or len(event.payload) > PAYLOAD_BYTES_MAX:
            raise LocalMisuse(f"{len(event.payload)} bytes for channel {event.channel!r}: not registered, or too many")
        if event.destination == self._me:
            self._outbox.deliver(Delivered(event.channel, self._me, event.payload, unicast=True))
            return
        self._write(event.channel, event.destination, event.payload)

    def send_own(self, destination: PeerName, payload: bytes) -> None:
        """Sign and send one of the gossip layer's own messages, such as an indirect ping, to a single peer."""
        self._write(MESH_CHANNEL, destination, payload)

    def unicast_received(self, link: Link, unicast: Unicast, now: float) -> Unicast | None:
        """Handle a message for a single peer: forward it towards its destination or, if it is for us, deliver it to the
        agent at most once.

        A message for our own gossip layer, such as an indirect ping, is returned instead of being delivered. In all
        other cases, return None.
        """
        is_ours, is_known = unicast.destination == self._me, self._store.is_member(unicast.source)
        if is_ours and unicast.channel != MESH_CHANNEL and not self._record_sync.is_registered(unicast.channel):
            self._counters.unregistered += 1
        elif is_ours and not is_known:
            # A member's record always arrives before its unicasts, over the same links. Dropping unicasts from unknown
            # sources bounds the number of replay windows.
            self._counters.strangers += 1
        elif not self._admits(link, unicast, now, is_known=is_known):
            pass
        elif not is_ours:
            self._forward(unicast)
        elif unicast.channel == MESH_CHANNEL:
            return unicast
        else:
            self._outbox.deliver(Delivered(unicast.channel, unicast.source, unicast.payload, unicast=True))
        return None

    def _admits(self, link: Link, unicast: Unicast, now: float, *, is_known: bool) -> bool:
        """Return whether to accept a message for a single peer. It must be authentic and not a replay, and its source
        must not have used up its share of our CPU time.

        The CPU time for a forged or replayed message is charged to the neighbour that delivered it, not to its source.
        """
        source, work_us = self._payer(unicast), SIGNED_US + UNICAST_BYTE_US * len(unicast.payload)
        if not self._shares.has_budget(source, now, work_us=work_us):
            self._counters.hurried += 1
            return False
        window = self._windows.setdefault(unicast.source, ReplayWindow()) if is_known else ReplayWindow()
        is_authentic = is_authentic_unicast(unicast, self._verify)
        is_new = is_authentic and window.take(unicast.epoch, unicast.sequence)
        self._counters.forged += not is_authentic
        self._counters.replayed += is_authentic and not is_new
        self._shares.spend(source if is_new else self._shares.of_link(link), now, work_us=work_us)
        return is_new

    def _payer(self, unicast: Unicast) -> Lineage:
        """Return the lineage whose CPU budget pays for a unicast, normally the lineage of its source.

        A unicast that we only forward may be a response that its destination asked for, so charging the source could be
        unfair. If the source is proven, a forwarded unicast is therefore charged to a separate lineage for that pair of
        source and destination.
        """
        source = self._shares.of(unicast.source)
        if unicast.destination == self._me or self._shares.is_unproven(unicast.source):
            return source
        return (FORWARDED, *source, *self._shares.of(unicast.destination))

    def remembered(self) -> tuple[PeerName, ...]:
        """Return the peers for which we still hold routing state: the sequence numbers of their messages, or the time
        at which they last became unreachable.
        """
        return (*self._reachable_until, *self._windows)

    def check(self) -> bool:
        """Check the invariant that the next hop of every route is a neighbour. Return True if it holds, or if the
        routes are about to be recomputed anyway.
        """
        routes = (self._routes.route(peer) for peer in self.reachable())
        hops = {route.next_hop for route in routes if route is not None}
        return self._is_stale or all(hop is not None and self._links.current(hop) is not None for hop in hops)

    def _write(self, channel: str, destination: PeerName, payload: bytes) -> None:
        self._sequence += 1
        epoch = self._own_record.epoch
        self._forward(write_unicast(self._signer, channel, destination, payload, epoch=epoch, sequence=self._sequence))

    def _forward(self, unicast: Unicast) -> None:
        link = self._link_towards(unicast.destination)
        if link is None or unicast.hops == 0:
            self._counters.unroutable += 1
            return
        # Send the pending records first if the destination may need them. It cannot accept the unicast without the
        # source's record, and cannot route a reply to a joining peer without the records that list that peer's links.
        if unicast.source in link.pending or unicast.source not in self._shares.owners:
            self._record_sync.push_now(link)
        self._outbox.send(link.ident, msgspec.structs.replace(unicast, hops=unicast.hops - 1))

    def _link_towards(self, destination: PeerName) -> Link | None:
        direct = self._links.current(destination)
        if direct is not None and not direct.suspicion:
            return direct
        route = self._routes.route(destination)
        on_the_way = None if route is None or route.next_hop is None else self._links.current(route.next_hop)
        return on_the_way or direct
