"""The peer table, which holds what this host knows about itself and each peer, shared by all parts of the agent.

Services write what they learn into the table, and services that depend on it watch the table. An entry is recomputed
only when its peer has changed, because otherwise every gossip update would cost a pass over the whole mesh.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_address

from msgspec import Struct
from msgspec.structs import replace

from gossip import NO_ADDRESSES, UNPROVEN_MAX, Lineage, Mesh, PeerName, PeerView, Target
from weavemesh.base.debounce import Debounce
from weavemesh.base.host_port import split_address
from weavemesh.base.notifier import Notifier
from weavemesh.base.types import Endpoint, PublicKey
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.identity import Identity, wireguard_key_of
from weavemesh.mesh.limits.excess import Excess
from weavemesh.mesh.limits.lineages import Lineages
from weavemesh.mesh.limits.pass_budget import PassBudget
from weavemesh.mesh.peers.clones import Clones
from weavemesh.mesh.peers.peer import PathPeer, PlannedPeer, is_stream_address
from weavemesh.mesh.peers.routes import RouteTable
from weavemesh.mesh.peers.summary import Summary, forget_summary, summary_in, summary_of

NOTIFY_INTERVAL_S = 0.1
"""Minimum interval between notifications of the table's watchers. Peers change constantly while a mesh is forming."""


class _Entry(Struct, frozen=True):
    summary: Summary
    planned: PlannedPeer
    path: PathPeer
    address: IPv4Address | None
    """The last mesh address that the peer has published, or None if it has had none since it became known. A peer does
    not answer connectivity checks until it has an address.
    """
    inputs: object


class PeerTable:
    """Holds the keys, endpoints and blocks of the other peers, and notifies services when they change.

    A peer gets an entry once it owns addresses, has published a valid record and has proved that it knows the secret.
    """

    def __init__(
        self, mesh: Mesh, identity: Identity, secrets: AcceptedSecrets, *, answered: Iterable[PeerName] = ()
    ) -> None:
        """Create a table of the peers that `mesh` knows.

        Each tunnel's preshared key is derived from one of the `secrets` and the two hosts' WireGuard keys; `identity`
        holds this host's key. `answered` lists the peers that answered probes during earlier runs of the agent.
        """
        self._mesh, self._identity, self._secrets = mesh, identity, secrets
        self.own_name = identity.name
        self.own_address: IPv4Address | None = None
        """This host's mesh address, or None while the agent is starting or is switching to another mesh. Tunnels are
        not set up while it is None.
        """
        self.has_left = False
        """True if this host has left the mesh or has turned out to be a clone of another machine."""
        self.is_expired = False
        """True while this host is ephemeral, and has no tunnels because its lease has expired."""
        self.routes = RouteTable()
        self.clones = Clones()
        self.lineages = Lineages(answered)
        """The lineage of each peer. Shared limits count a peer's usage together with that of its lineage."""
        self.excess = Excess(self.lineages, self._nickname, review=self._report_unadmitted_owners)
        """Records the peers that use too much of a resource that all peers share, so that the status can report them.
        """
        self._all_ranges: Mapping[PeerName, tuple[IPv4Network, ...]] = {}
        self._ranges: Mapping[PeerName, tuple[IPv4Network, ...]] = {}
        """Maps each peer to the blocks that it owns. If there are too many unproven peers, some of them are omitted."""
        self._chosen: dict[PeerName, Endpoint] = {}
        self._paused: frozenset[PeerName] = frozenset()
        self._entries: dict[PeerName, _Entry] = {}
        self._stale: set[PeerName] = {view.name for view in mesh.peers()}
        self._linked: set[PeerName] = set()
        self._watched: dict[PeerName, object] = {}
        """For each peer, the fields that matter to watchers as of its last update. Watchers are not woken by an update
        that leaves these fields unchanged.
        """
        self._depends_on: object = None
        self._planned: tuple[PlannedPeer, ...] | None = None
        self._peer_changes = Notifier[PeerName]("a change of a host")
        self._changes = Notifier[()]("a change of a host")
        self._watchers_call = Debounce(self._call_watchers, interval_s=NOTIFY_INTERVAL_S)
        self._passes = PassBudget()
        self._pass_timer: asyncio.TimerHandle | None = None

    # Updates

    def changed(self, peer: PeerName) -> None:
        """Record that the gossip core has new information about `peer`.

        Most new records change only the peer's control links or its statement. Such updates do not wake the watchers
        that process the whole table. If a statement moves a block, `set_ranges` wakes them.
        """
        self._stale.add(peer)
        self._peer_changes.notify(peer)
        before, view = self._watched.pop(peer, None), self._mesh.peer(peer)
        if view is not None and view.hops != 0:
            has_ring = bool(view.addresses)
            self._watched[peer] = view.epoch, view.reachable, view.is_member, view.summary, view.proofs, has_ring
        if before is None or before != self._watched.get(peer):
            self.notify(self.lineages.of(peer))

    def notify(self, cause: Lineage | None = ()) -> None:
        """Schedule a call to the functions that watch the peer table.

        Their CPU time is rate-limited per lineage, and is charged to `cause`. Pass an empty lineage if this host caused
        the change, and None if the cause is unknown.
        """
        loop = asyncio.get_running_loop()
        if not self._passes.request(cause, loop.time()):
            return
        if self._pass_timer is not None:
            self._pass_timer.cancel()
        if self._passes.due_at > loop.time():
            self._pass_timer = loop.call_at(self._passes.due_at, self._watchers_call.trigger)
        else:
            self._watchers_call.trigger()

    def note_link_excess(self, peer: PeerName, network: str) -> None:
        """Record that a control link from `peer` is delivering frames faster than its rate limit allows."""
        self.excess.note(self.lineages.placed.get(peer, (NO_ADDRESSES, network, peer)), "frames")

    def set_ranges(
        self, ranges: Mapping[PeerName, tuple[IPv4Network, ...]], donors: Mapping[PeerName, Lineage] | None = None
    ) -> None:
        """Record who owns which addresses, and update the lineages accordingly.

        `ranges` maps each peer to its blocks. `donors` maps each peer to the chain of peers through which it got them.
        """
        self._all_ranges = ranges
        self.lineages.set_donors(donors or dict.fromkeys(ranges, ()), own=self.own_name)
        self._update_admitted_ranges(None)

    def answered(self, peer: PeerName) -> bool:
        """Record that a peer has answered a tunnel probe, and return whether this was its first response ever."""
        is_new = self.lineages.note_answer(peer)
        if is_new:
            self._update_admitted_ranges(self.lineages.of(peer))
        return is_new

    def _report_unadmitted_owners(self) -> None:
        """Report a problem if some peers are being ignored because there are too many unproven peers.

        The problem blames the lineage with the most unproven peers, and is reported only while one of them is
        reachable.
        """
        if len(self.lineages.placed) < len(self._all_ranges):
            largest = self.lineages.largest()
            if any(self.lineages.of(peer)[: len(largest)] == largest for peer in self._mesh.reachable()):
                self.excess.note(largest, "hosts")

    def _update_admitted_ranges(self, cause: Lineage | None) -> None:
        placed = self.lineages.placed
        self._report_unadmitted_owners()
        ranges = {owner: blocks for owner, blocks in self._all_ranges.items() if owner in placed}
        self._stale |= ranges.keys() ^ self._ranges.keys()
        self._ranges = ranges
        self.notify(cause)

    def pause(self, peers: frozenset[PeerName]) -> None:
        """Replace the set of absent peers that get neither checks nor probes. Their tunnels stay configured."""
        if peers != self._paused:
            self._paused = peers
            self.notify()

    def choose(self, peer: PeerName, endpoint: Endpoint) -> None:
        """Record the endpoint of the path chosen for a peer, so that it is preferred when the tunnel is configured."""
        if self._chosen.get(peer) != endpoint:
            self._chosen[peer] = endpoint
            self._stale.add(peer)

    def chosen(self, peer: PeerName) -> Endpoint | None:
        """Return the endpoint of the path chosen for a peer, or None if none has been chosen."""
        return self._chosen.get(peer)

    # Subscriptions

    def watch(self, act: Callable[[], None]) -> None:
        """Register `act` to be called shortly after the table changes, once per burst of changes."""
        self._changes.watch(act)

    def watch_each(self, act: Callable[[PeerName], None]) -> None:
        """Register `act` to be called with a peer's name as soon as gossip brings news of that peer."""
        self._peer_changes.watch(act)

    # Queries

    def owned(self, peer: PeerName) -> tuple[IPv4Network, ...]:
        """Return the blocks that a peer owns."""
        return self._ranges.get(peer, ())

    @property
    def ranges(self) -> Mapping[PeerName, tuple[IPv4Network, ...]]:
        """Maps each peer to the blocks that it owns. If there are too many unproven peers, some of them are omitted."""
        return self._ranges

    def known(self) -> tuple[PlannedPeer, ...]:
        """Return all peers with their keys and endpoints, sorted by name. The tuple is reused until a peer changes."""
        self._refresh()
        if self._planned is None:
            self._planned = tuple(self._entries[name].planned for name in sorted(self._entries))
        return self._planned

    def planned(self) -> tuple[PlannedPeer, ...]:
        """Return the peers that should have a tunnel, which are those that are reachable or still own addresses."""
        reachable = frozenset(self._mesh.reachable())
        return tuple(peer for peer in self.known() if peer.name in reachable or self.owned(peer.name))

    def path_peers(self) -> dict[PeerName, PathPeer]:
        """Return the peers that need a path: those that have had a mesh address, even if they are now restarting.

        Peers that own no blocks are excluded, because no traffic goes to them and they could be Sybil hosts.
        """
        self._refresh()
        return {
            name: entry.path
            for name, entry in sorted(self._entries.items())
            if entry.address and self.owned(name) and name not in self._paused
        }

    def probe_addresses(self) -> dict[PeerName, IPv4Address]:
        """Map each peer to the mesh address at which to probe it.

        Peers that never published an address are omitted, because they may not have set up their tunnels yet. So are
        peers that do not own their published address in the ring. A probe to such an address would not enter the peer's
        tunnel, and might even be answered by this host.
        """
        self._refresh()
        return {
            name: entry.address
            for name, entry in self._entries.items()
            if name not in self._paused
            if entry.address is not None and any(entry.address in network for network in self.owned(name))
        }

    def _nickname(self, peer: PeerName) -> str | None:
        view = self._mesh.peer(peer)
        summary = None if view is None else summary_of(view)
        return None if summary is None else summary.nickname

    def _call_watchers(self) -> None:
        with self._passes.running(asyncio.get_running_loop().time(), proven=len(self.lineages.answered)):
            self._changes.notify()

    def _refresh(self) -> None:
        depends_on = (self._identity.wireguard_public_key, self._secrets.fingerprints())
        if depends_on != self._depends_on:
            self._depends_on = depends_on
            self._stale |= {view.name for view in self._mesh.peers()}
        # The gossip core does not report a link opening or closing if the peer stays reachable either way.
        linked = {link.peer for link in self._mesh.links() if link.established}
        self._stale |= linked ^ self._linked
        self._linked = linked
        for name in self._stale:
            before = self._entries.pop(name, None)
            after = self._make_entry(name, before)
            if after is not None:
                if before is not None and before.planned == after.planned:
                    after = replace(after, planned=before.planned)
                self._entries[name] = after
            if (before and before.planned) != (after and after.planned):
                self._planned = None
        if self._stale and len(self._entries) >= self.lineages.scale() * UNPROVEN_MAX:
            # The peer table is full. Evict the peers that no longer own a block, and those that are ignored because
            # there are too many unproven peers.
            for name in [name for name in self._entries if not self.owned(name)]:
                del self._entries[name]
                self._planned = None
        self._stale = set()

    def _make_entry(self, name: PeerName, before: _Entry | None) -> _Entry | None:
        """Build a peer's entry in the peer table.

        Return None for this host, and for a peer that is unknown, is gone, is waiting for its first block or has not
        proved its membership. If the data that the peer publishes about itself is invalid, as happens while its agent
        is starting or if it runs an incompatible release, the last valid data is used.
        """
        view = self._mesh.peer(name)
        if view is None or view.hops == 0:
            self._chosen.pop(name, None)
            self.clones.forget(name)
            forget_summary(name)
            return None
        summary = summary_of(view)
        if summary is not None and view.last_heard is not None:
            self.clones.update(name, summary, view.last_heard)
        if summary is None and before is not None:
            summary = before.summary
        if summary is None:
            return None
        if not self.owned(name) and not view.reachable:
            # The peer is gone, although gossip keeps its last record for the hosts that were off.
            self._chosen.pop(name, None)
            return None
        if not self.owned(name) and before is None:
            # The peer is still waiting for its first block, possibly along with hundreds of others.
            return None
        inputs = (summary, view.proofs, view.linked and view.linked.address, self._chosen.get(name), self._depends_on)
        # Usually only the peer's control links have changed, so its previous entry in the peer table can be reused.
        if before is not None and before.inputs == inputs:
            return replace(before, path=replace(before.path, reachable=view.reachable))
        address = None if summary.overlay_ipv4 is None else IPv4Address(summary.overlay_ipv4)
        planned = planned_peer(
            view,
            summary,
            own_key=self._identity.wireguard_public_key,
            secrets=self._secrets,
            chosen=self._chosen.get(name),
        )
        if planned is None:
            return None
        # A restarting agent's first record has no address, but its tunnel still works. If the probes stopped, the host
        # would count as down, and its names would not resolve.
        if address is None and before is not None:
            address = before.address
        return _Entry(summary, planned, path_peer(view, summary), address, inputs)


DIAL_ADDRESSES_MAX = 4
"""Maximum number of addresses to dial per peer. The addresses most likely to work come first, and the rest often belong
to the peer's local bridges.
"""
ENDPOINTS_USED_MAX = 12
"""Maximum number of endpoints kept per peer, slightly more than connectivity checks ever try. A peer can publish about
a hundred.
"""


def planned_peer(
    view: PeerView, summary: Summary, *, own_key: PublicKey, secrets: AcceptedSecrets, chosen: Endpoint | None
) -> PlannedPeer | None:
    """Return a peer's keys and endpoints. `chosen` is an endpoint that is known to work, and is listed first.

    Return None unless the peer proves both that it holds an accepted secret and that it owns its WireGuard key.
    """
    secret = secrets.tunnel_secret(view.name, view.proofs)
    key = wireguard_key_of(view.name, summary.wireguard_proof)
    if secret is None or key is None:
        return None
    first = () if chosen is None else (chosen,)
    return PlannedPeer(
        view.name,
        key,
        secret.preshared_key(own_key, key),
        tuple(dict.fromkeys((*first, *_endpoints(view, summary)))),
    )


def path_peer(view: PeerView, summary: Summary) -> PathPeer:
    """Return the information about a peer that the path finder needs."""
    endpoints, own = _endpoints(view, summary), summary.own_endpoints()[:ENDPOINTS_USED_MAX]
    return PathPeer(
        endpoints,
        summary.relaying(),
        reachable=view.reachable,
        own=own,
        is_dialled=view.linked is not None and view.linked.outbound,
        advertised=summary.advertised_endpoints()[:ENDPOINTS_USED_MAX],
        on_vpns=summary.vpn_endpoints(),
    )


def dial_addresses(_: PeerName, encoded: bytes, *, own: Collection[Endpoint] = ()) -> tuple[Target, ...]:
    """Return the addresses to dial for a peer's encoded summary, or an empty tuple if the summary is invalid.

    This implements `gossip.MeshOptions.dial_addresses`.

    Endpoints that this host also has (`own`) are skipped. Many hosts have the same local address, such as that of a
    Docker bridge, and dialling that address would only reach this host. The peer's first endpoint is kept even if it is
    in `own`. In that case this host has taken over the peer's address, and dialling the endpoint reveals that the peer
    is gone.
    """
    summary = summary_in(encoded)
    if summary is None:
        return ()
    endpoints = [*summary.advertised_endpoints(), *summary.own_endpoints()]
    endpoints[1:] = [endpoint for endpoint in endpoints[1:] if endpoint not in own]
    return tuple(dict.fromkeys(Target(endpoint.text()) for endpoint in endpoints))[:DIAL_ADDRESSES_MAX]


def _endpoints(view: PeerView, summary: Summary) -> tuple[Endpoint, ...]:
    """Return a peer's candidate endpoints, most likely first.

    The order is: endpoints configured by its operator, endpoints observed by other peers, the remote address of the
    control link to it, and finally its own interface addresses.
    """
    linked = (Endpoint(link_host(view), summary.port),) if view.linked is not None else ()
    announced = (*summary.advertised_endpoints(), *summary.seen_endpoints())[: ENDPOINTS_USED_MAX - 2]
    endpoints = dict.fromkeys((*announced, *linked, *summary.own_endpoints()))
    return tuple(endpoint for endpoint in endpoints if not is_stream_address(endpoint.address))[:ENDPOINTS_USED_MAX]


def link_host(view: PeerView) -> IPv4Address | IPv6Address:
    """Return the remote address of the control link to a peer. The peer must have a link."""
    assert view.linked is not None
    return ip_address(split_address(view.linked.address)[0])
