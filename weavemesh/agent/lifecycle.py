"""Manages how this host joins and leaves the mesh.

Startup waits indefinitely only for an address and for the tunnel device. It waits briefly for the records of previously
known peers, for a first control link and for the first tunnels; if one of these waits times out, the agent becomes
ready anyway. The host repeats these steps when it moves to another ring (`weavemesh.mesh.control.mesh_merge`), when
other hosts have reclaimed its address, and when it is ephemeral and its lease has expired.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address
from logging import INFO, WARNING

from msgspec.structs import replace

import ipam_crdt
from ipam_crdt import Allocator, Owner
from weavemesh.agent import startup
from weavemesh.agent.lost_ring import LostRing
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.base.types import HOST_IDENT
from weavemesh.mesh.connectivity.events import TunnelAlive
from weavemesh.mesh.connectivity.probing.probe_service import TunnelEvent, TunnelProbes
from weavemesh.mesh.control.address_pool import AllocationRefused
from weavemesh.mesh.control.codes import INITIAL_PEERS_DIFFER, LEASE_EXPIRED, LEFT, NO_RING
from weavemesh.mesh.control.mesh_merge import MeshMerge
from weavemesh.mesh.host import Host
from weavemesh.mesh.peers import clones
from weavemesh.mesh.peers.summary import RingMembership, summary_of
from weavemesh.mesh.tunnel.service import TunnelService

ADDRESS_TIMEOUT_S = 2.0
"""Timeout for one attempt to allocate the host's own address. After each failure, the agent reports the reason."""
ADDRESS_RETRY_S = 0.2
"""Delay between attempts to allocate the host's address. It prevents a busy loop when attempts fail immediately."""
FORMER_PEERS_S = 5.0
"""Maximum time that startup waits for the records of previously known peers."""
FIRST_LINK_S = 1.0
"""Maximum time that startup waits for a first control link. The link may bring important updates, for example that this
host was removed from the mesh.
"""
FIRST_TUNNELS_S = 2.0
"""Maximum time that startup waits for the tunnels to reachable peers to answer."""
FIRST_RECORD_S = 0.5
"""Maximum time that startup waits until this host's record has its address."""
SERVING_S = 5.0
"""Maximum time that startup waits until pods can use all services. A busy dockerd takes seconds to create a network."""
ADDRESS_CHECK_S = 0.3
_RING_NOT_SENT = NO_RING(
    "the mesh exists, but its address ring has not arrived yet",
    remedy="this host keeps asking; if this persists, see `weavemesh status targets`, or name another host of "
    "the mesh with `weavemesh connect HOST`",
)


class Lifecycle(Service):
    """The service that takes this host into and out of the mesh.

    It enables the tunnels by setting `PeerTable.own_address`, and sets `PeerTable.has_left` when the host has left.
    """

    def __init__(
        self,
        host: Host,
        *,
        tunnels: TunnelService,
        probes: TunnelProbes,
        services: Sequence[Service],
        epoch: int,
        lost_ring: LostRing | None,
        is_member: bool,
        on_ready: Callable[[str], None],
    ) -> None:
        """`epoch` identifies this run of the agent. `on_ready` is called with the message to show to the user."""
        self._config, self._identity, self._folder = host.config, host.identity, host.folder
        self._mesh, self._peers, self._pool, self._membership = host.mesh, host.peers, host.pool, host.membership
        self._secrets, self.readiness = host.mesh.secrets, host.readiness
        self._tunnels, self._kernel = tunnels, tunnels.kernel
        self._probes, self._services = probes, services
        self._epoch, self._lost_ring, self._on_ready = epoch, lost_ring, on_ready
        self._merge = MeshMerge(
            host.mesh.core,
            host.pool,
            Owner(host.identity.name),
            publish=self._publish_ring,
            enter=self._enter_ring,
            go_back=self._return_to_ring,
        )
        self._changed = Notifier[()]("a change of a host or a tunnel")
        self._ring_changed = asyncio.Event()
        host.pool.changed.watch(self._ring_changed.set)
        host.pool.changed.watch(self._follow_lease)
        host.peers.is_expired = host.pool.allocator.is_expired
        self._stored_address = host.pool.address_of(HOST_IDENT)
        """The host's address as it was stored on disk at startup, or None if it had none."""
        self._is_member = is_member
        """True if the host had joined a mesh before this start, or has become ready since."""
        host.peers.watch(self._on_change)
        self._probes.news.watch(self._on_tunnel_event)

    async def run(self) -> None:
        """Join the mesh, get an address, set up the tunnels and report readiness, then keep probing the tunnels."""
        if self._lost_ring is not None:
            await self._recover_ring(self._lost_ring)
        owners = [Owner(owner) for owner in self._peers.ranges]
        while (address := await self._get_address()) is not None:
            await self._wait_for_former_peers(owners)
            await asyncio.to_thread(startup.settle_ipv6_range, self._config, self._folder, self._mesh.core.peers())
            self._peers.own_address = address
            await self._tunnels.wait_for_device()
            self._mesh.publish(
                overlay_ipv4=str(address),
                ipv6_range=startup.chosen_ipv6_range(self._config),
                # Include this host's ring membership in the same record, to avoid publishing another record a moment
                # later.
                ring=self._merge.membership,
            )
            async with asyncio.TaskGroup() as group:
                probing = group.create_task(supervision.supervise(partial(self._probe, address)))
                await self._become_ready(address)
                # If the address is lost, the loop starts over and gets a new address.
                await self._wait_for_lost_address(address)
                probing.cancel()

    def may_refuse(self) -> bool:
        """Return whether a UserError of a running service ends the agent. On a member, the work is retried instead."""
        return not self._is_member

    async def problems(self) -> Iterable[Problem]:
        return () if self._lost_ring is None else self._lost_ring.problems(self._pool)

    async def waits_for(self) -> str | None:
        """Describe what the host is waiting for after startup has completed, or return None if it is not waiting.

        It may be waiting to join another mesh, or for its tunnel device to be recreated.
        """
        if not self.readiness.ready or self.readiness.refusal is not None:
            return None
        if (waits_for := self._merge.waits_for()) is not None:
            return waits_for
        missing = f"the tunnel device {self._config.interface} is missing; the agent creates it again"
        return None if await self._kernel.has_interface() else missing

    # Startup steps

    async def _recover_ring(self, lost: LostRing) -> None:
        """Fetch the lost ring from other hosts, waiting indefinitely, or recreate it if no other host can have it."""
        while not self._pool.allocator.ready and not self._peers.has_left:
            if lost.may_create():
                self._pool.replace_allocator(lost.allocator())
                break
            self._membership.request_ring()
            self._refuse_wrong_secret()
            obstacle = lost.obstacle()
            obstacle = replace(obstacle, sentence=obstacle.sentence + self._link_failures())
            self.readiness.step(str(obstacle), obstacle)
            await self._pool.wait_until(lambda: self._pool.allocator.ready, deadline_s=ADDRESS_CHECK_S)
        lost.end()
        # The host's previous address may belong to another peer by now. If so, release it.
        if (address := self._pool.address_of(HOST_IDENT)) is not None and not any(
            address in network for network in self._pool.allocator.owned(Owner(self._identity.name))
        ):
            self._pool.feed(ipam_crdt.Release(HOST_IDENT))

    async def _get_address(self) -> IPv4Address | None:
        """Allocate this host's address in the mesh, waiting indefinitely. Return None if the host has left the mesh."""
        while not self._peers.has_left:
            if self._pool.address_of(HOST_IDENT) in self._pool.colliding:
                self._pool.feed(ipam_crdt.Release(HOST_IDENT))
            try:
                return await self._pool.allocate(HOST_IDENT, deadline_s=ADDRESS_TIMEOUT_S)
            except AllocationRefused as refusal:
                if self._pool.problem is not None and self._has_stored_address():
                    return self._stored_address
                self._report_delay(refusal.problem)
                await asyncio.sleep(ADDRESS_RETRY_S)
        return None

    def _has_stored_address(self) -> bool:
        """Return whether the host can still use the address that was on disk at startup.

        This lets the agent start while the address pool cannot write to disk and therefore refuses all allocations.
        Reusing the stored address requires no write.
        """
        address = self._pool.address_of(HOST_IDENT)
        if address is None or address != self._stored_address:
            return False
        return any(address in network for network in self._pool.allocator.usable())

    def _report_delay(self, refusal: Problem) -> None:
        """Report why the host has no address yet. Raises UserError if a new host's targets all have another secret."""
        if self._merge.check():
            return
        if refusal.code == LEASE_EXPIRED.name:
            self.readiness.step(str(refusal), refusal)
            return
        failures = self._mesh.links.failures
        if not self._pool.allocator.ready:
            self._membership.request_ring()
            self._refuse_wrong_secret()
        # Without a ring, the allocator reports that the hosts have not agreed on a first ring yet. If another host
        # already has a ring, the real cause of the delay is that this host has not received it.
        if refusal.code in (NO_RING.name, INITIAL_PEERS_DIFFER.name) and self._knows_of_ring():
            refusal = _RING_NOT_SENT
        remedy = refusal.remedy
        # If a connection to a target has failed, prefer that failure's remedy, which is more specific.
        if refusal.code == NO_RING.name:
            remedy = next(filter(None, (failure.reason.remedy for failure in failures.values())), remedy)
        links = self._link_failures()
        obstacle = replace(refusal, sentence=f"waiting for an address: {refusal.sentence}{links}", remedy=remedy)
        self.readiness.step(f"waiting for an address: {refusal}{links}", obstacle)

    def _link_failures(self) -> str:
        """Return why each target has failed, as text to append to a sentence."""
        failures = self._mesh.links.failures
        return "".join(f"; {target}: {failure.reason.sentence}" for target, failure in failures.items())

    def _refuse_wrong_secret(self) -> None:
        # The targets of a member may have been reinstalled. It keeps running, so that it can be given other targets.
        if self.may_refuse():
            failures = self._mesh.links.failures
            startup.refuse_wrong_secret(self._mesh.core.targets(), failures, self._secrets.newest.fingerprint())

    def _knows_of_ring(self) -> bool:
        """Return whether another member's record shows that it has a ring, even if that member is now unreachable."""
        return any(view.addresses and view.is_member for view in self._mesh.core.peers() if view.hops != 0)

    async def _wait_for_former_peers(self, owners: Collection[Owner]) -> None:
        """Wait briefly for the records of all peers that owned addresses when the agent started.

        The previous run of the agent left tunnels to these peers in place. Configuring the tunnel device before their
        records have arrived would remove those tunnels.
        """
        mesh = self._mesh.core
        await self._changed.wait_until(
            lambda: {Owner(peer.name) for peer in mesh.peers() if peer.summary}.issuperset(owners),
            timeout_s=FORMER_PEERS_S,
        )

    async def _become_ready(self, address: IPv4Address) -> None:
        self._watch_tunnels()
        if self._config.targets or len(self._mesh.core.peers()) > 1:
            await self._changed.wait_until(self._has_link, timeout_s=FIRST_LINK_S)
        self.readiness.step("waiting for the tunnels to answer")
        await self._changed.wait_until(self._has_tunnels, timeout_s=FIRST_TUNNELS_S)
        # Gossip delays a record that follows another closely. Until then, the peers do not know this host's address.
        if self._mesh.core.links():
            await self._changed.wait_until(partial(self._has_published, address), timeout_s=FIRST_RECORD_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(SERVING_S):
                for service in self._services:
                    with supervision.contained("the start of a service"):
                        await service.serving()
        if self._peers.has_left:
            return
        sentence = self._ready_sentence(address)
        log(INFO, Event.AGENT_READY, address=address)
        self._is_member = True
        self.readiness.finish(sentence)
        self._on_ready(sentence)

    def _ready_sentence(self, address: IPv4Address) -> str:
        others = self._membership.current_peers().intersection(self._pool.allocator.owners()) - {self._identity.name}
        reached = others.intersection(self._mesh.core.reachable())
        missing = [peer for peer in others - reached if not self._pool.allocator.is_ephemeral(Owner(peer))]
        return startup.ready_sentence(
            self._identity, address, others=len(reached), missing=len(missing), datapath=self._kernel.datapath
        )

    def _has_published(self, address: IPv4Address) -> bool:
        view = self._mesh.core.peer(self._identity.name)
        summary = summary_of(view) if view else None
        return summary is not None and summary.overlay_ipv4 == str(address)

    def _has_link(self) -> bool:
        """Return whether a control link has been established, or the host has left the mesh and needs none."""
        return self._peers.has_left or any(link.established for link in self._mesh.core.links())

    def _has_tunnels(self) -> bool:
        """Return whether every directly connected peer has answered a probe through its tunnel at least once. Peers
        that are not being probed are ignored.
        """
        return all(
            (health := self._probes.health(link.peer)) is None or health.last_answer is not None
            for link in self._mesh.core.links()
        )

    async def _probe(self, address: IPv4Address) -> None:
        try:
            await self._probes.run(address, interface=self._config.interface)
        except UserError:
            # Probing is expected to fail after the host has left the mesh or lost its lease, because its address is
            # removed.
            if not self._peers.has_left and not self._peers.is_expired:
                raise

    # After startup

    async def _wait_for_lost_address(self, address: IPv4Address) -> None:
        """Wait until this host loses its mesh address.

        It may have switched to the ring of another mesh, or other hosts may have reclaimed the address's block. It also
        gives up an address that its router has, for example, because it could not reach that router otherwise.
        """
        while not self._merge.check():
            if self._peers.is_expired or self._peers.own_address is None:
                self.readiness.start_again("this host's lease has expired")
                return
            is_owned = any(address in network for network in self._peers.owned(self._identity.name))
            if not is_owned or address in self._pool.colliding:
                self._pool.feed(ipam_crdt.Release(HOST_IDENT))
                return
            self._ring_changed.clear()
            await asyncio.sleep(ADDRESS_CHECK_S)
            if self._merge.is_settled:
                await self._ring_changed.wait()

    def _follow_lease(self) -> None:
        """Close the tunnels of an ephemeral host as soon as its lease expires, in whichever step of its start."""
        if self._peers.is_expired == self._pool.allocator.is_expired:
            return
        self._peers.is_expired = self._pool.allocator.is_expired
        if self._peers.is_expired:
            self._peers.own_address = None
            self._probes.watch({})
        self._peers.notify()

    def _publish_ring(self, ring: RingMembership | None) -> None:
        self._mesh.publish(ring=ring)

    def _enter_ring(self, ring_id: bytes) -> None:
        """Abandon this host's own, unused ring and join the ring with the given ID."""
        self._change_ring(ring_id, self._new_allocator(ring_id), reason="our own ring is unused")

    def _return_to_ring(self, allocator: Allocator) -> None:
        """Switch back to this host's own ring, after the host has failed to get an address in another ring."""
        assert allocator.ring_id is not None
        allocator.resume()
        self._change_ring(allocator.ring_id, allocator, reason="we got no address in the other ring")

    def _change_ring(self, ring_id: bytes, allocator: Allocator, *, reason: str) -> None:
        log(INFO, Event.RING_JOINED, ring=ring_id.hex(), reason=reason)
        self._pool.replace_allocator(allocator)
        self._membership.enter_ring(ring_id)
        self._peers.own_address = None
        self.readiness.start_again("joining the mesh")
        self._mesh.publish(overlay_ipv4=None, ipv6_range=None, ring=None)

    def _new_allocator(self, ring_id: bytes | None) -> Allocator:
        """Create an empty allocator. `ring_id` is the ring to join, if any."""
        now = asyncio.get_running_loop().time()
        return startup.open_allocator(self._config, self._identity, None, None, now, ring_id=ring_id)

    def _on_change(self) -> None:
        """Handle a change in the peer table."""
        if not self._peers.has_left:
            self._leave_if_needed()
        self._watch_tunnels()
        self._changed.notify()

    def _leave_if_needed(self) -> None:
        clone = self._mesh.core.clone()
        if clone is not None and clones.is_copy(clone, own=self._mesh.own, epoch=self._epoch):
            # This host is a clone of another machine. It leaves without notifying other peers, because the original has
            # the same peer name and the notification would apply to it too.
            self._mesh.links.close_all("this host is a copy of another machine")
            self._pool.replace_allocator(self._new_allocator(None))
            self._pool.feed(ipam_crdt.Leave())
            self._leave(clones.problem_of_copy(clone))
        elif self._pool.allocator.has_left:
            self._leave(LEFT)

    def _leave(self, refusal: Problem) -> None:
        """Mark this host as having left the mesh. The host sets up no more tunnels, because its addresses now belong to
        other hosts.
        """
        self._peers.has_left = True
        log(WARNING, Event.AGENT_LEFT, code=refusal.code, reason=refusal)
        self.readiness.refuse(refusal)

    def _watch_tunnels(self) -> None:
        if self._peers.own_address is not None:
            self._probes.watch({} if self._peers.has_left else self._peers.probe_addresses())

    def _on_tunnel_event(self, news: TunnelEvent) -> None:
        if not isinstance(news, TunnelAlive) or news.is_first:
            self._changed.notify()
