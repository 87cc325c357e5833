"""Keeps this host's pods connected, by maintaining their interfaces, the packet filter, and the exposed address.

The packet filter depends on the mesh's ranges and on the exposed address. This host is exposed whenever an address is
allocated to EXPOSED_IDENT, so the setting survives restarts without a file of its own.
"""

import asyncio
from collections.abc import Iterable
from contextlib import closing, suppress
from functools import partial
from ipaddress import IPv4Network, ip_interface
from logging import WARNING
from math import inf

from ipam_crdt import Owner
from weavemesh.api.readiness import ReadinessLog
from weavemesh.base import supervision
from weavemesh.base.autosave import warnings
from weavemesh.base.errors import UserError
from weavemesh.base.keyed_lock import KeyedLock
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.request import Changed, Nothing
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import DEVICE_IDENT, EXPOSED_IDENT, HOST_IDENT, IPNetwork
from weavemesh.config.agent_config import AgentConfig
from weavemesh.containers.pods import codes, exposed_address, model, packet_filter, requests
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.delegated import stored_gateways
from weavemesh.containers.pods.ipv6_presence import Ipv6Presence
from weavemesh.containers.pods.model import (
    IPAM_PREFIX,
    AttachmentSpec,
    PodAddress,
    PodLink,
    WiredPod,
    WiringFailed,
    host_ifname,
)
from weavemesh.containers.pods.recovery import PodRecovery
from weavemesh.containers.pods.spared_addresses import SparedAddresses
from weavemesh.containers.pods.wiring import PodWiring
from weavemesh.linux import claims
from weavemesh.linux.codes import NFTABLES_FAILED
from weavemesh.linux.firewalls.other_firewalls import OtherFilters
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.host_view import HostViewer
from weavemesh.linux.netlink.host_monitor import HostWatch
from weavemesh.linux.nftables import kernel_features as features
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.linux.repair_counter import Repairs
from weavemesh.linux.tcp_sockets import SSH_PORT
from weavemesh.mesh.control.address_pool import AddressPool, AllocationRefused, NotDurable
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.guard.service import Guard
from weavemesh.mesh.peers.ipv6 import embedded_network
from weavemesh.mesh.peers.routes import RouteTable
from weavemesh.policy.enforce.enforcer import Enforcer, NotEnforced

CHECK_INTERVAL_S = 30.0
"""Interval of the periodic resync, which catches changes that the kernel did not report."""
ALLOCATION_DEADLINE_S = 20.0
FILTER_DEADLINE_S = 1.0
PROTECT_DEADLINE_S = 20.0
"""Maximum time that a new pod waits for the kernel to accept or reject the packet filter."""


class PodService(Service):
    """The agent's service for pods.

    It is ready once the existing pods have their addresses and filter. Pods stay connected when the service stops.
    """

    def __init__(
        self,
        config: AgentConfig,
        *,
        pool: AddressPool,
        directory: Directory,
        kernel: HostKernel,
        viewer: HostViewer,
        enforcer: Enforcer,
        routes: RouteTable,
        guard: Guard,
        readiness: ReadinessLog,
        mtu: int,
    ) -> None:
        self._config, self._pool, self._directory = config, pool, directory
        self._interface, self._owner = config.interface, Owner(directory.own_name)
        self._kernel, self._viewer, self._routes = kernel, viewer, routes
        self._guard, self._enforcer, self._readiness = guard, enforcer, readiness
        self.mtu = mtu
        self.wiring = PodWiring(kernel)
        self.addresses = PodAddresses(pool, directory, enforcer, protect=self._protect)
        self.lock = KeyedLock()
        """Holds one lock for each pod interface. All code must take that lock while it adds or deletes the interface.
        """
        self.stopped: dict[str, str] = {}
        """Names of the stopped containers that keep their address, by ident. The Docker service maintains them."""
        # In Kubernetes, pods keep using the cluster's own DNS.
        self.dns_domain = config.dns_domain if config.node is None else None
        """The search domain for containers that use this host's DNS server, or None if containers do not use it."""
        self._recovery = PodRecovery(self.addresses, self.wiring, repair=self._repair)
        self._is_recovered, self._is_reconnected = asyncio.Event(), asyncio.Event()
        self._ipv6 = Ipv6Presence(directory, self.addresses, kernel=kernel, interface=self._interface)
        self._has_fib = features.has(features.FIB)
        # The table is updated in place, because packets can miss rules while a whole table is being replaced.
        self._table = NftTableGuard(claims.PODS, kernel=kernel)
        self._filtered: tuple[IPNetwork, ...] = ()
        """The mesh ranges for which the pods' nftables table was last built."""
        self._reconciler = Reconciler(self._reconcile, resync_s=CHECK_INTERVAL_S)
        self._nat_problem = features.problem_without(features.NAT, features.MASQUERADE, effect=features.NAT.cost)
        self.other_filters = OtherFilters(self._interface, kernel=kernel)
        self._bridges: tuple[str, ...] = ()
        self._expose_problems: tuple[Problem, ...] = ()
        self._is_hiding = False
        """True while `hide` closes the host, which still holds the exposed address."""
        self._repairs = Repairs()
        self._spared = SparedAddresses(directory, on_change=self._reconciler.wake)
        self._own_blocks: tuple[IPv4Network, ...] = ()
        """The blocks in which connections to addresses without a route are reset."""
        pool.changed.watch(self._follow_own_blocks)
        readiness.changed.watch(self._follow_own_blocks)
        routes.changed.watch(self._reconciler.wake)
        guard.bypass_changed.watch(self._reconciler.wake)
        directory.own_changed.watch(self._on_pods_changed)
        self._policy_failure_changed = asyncio.Event()
        enforcer.failure_changed.watch(self._policy_failure_changed.set)

    async def open(self) -> None:
        await self._read_bridges()

    async def run(self) -> None:
        with supervision.contained("the recovery of pods"):
            await self._recovery.begin()
        self._is_recovered.set()
        await supervision.supervise(
            self._recovery.run,
            self._reconciler.run,
            self._table.run,
            self.other_filters.run,
            self._ipv6.run,
            self._spared.run,
            self._repair_pods,
            self._follow_lease,
            self._follow_policy_failures,
            self._follow_host,
            self._follow_ring,
        )

    async def ready(self) -> None:
        await self._is_recovered.wait()
        if await self._declare():
            await self._guard.table.wait_attempted()
            await self._table.wait_attempted()

    async def serving(self) -> None:
        await self._is_reconnected.wait()

    async def wait_filtered(self) -> None:
        """Wait until the kernel has the guard and the pods' table, whose rules start connection tracking."""
        await self._guard.table.wait_applied()
        await self._table.wait_applied()

    async def finish_pod(self, _spec: AttachmentSpec, _wired: WiredPod | None) -> None:
        """Allow a new pod's source addresses in the pods' nftables table. Raises NotEnforced if the update fails.

        This does nothing if the kernel can verify source addresses by itself, with the nftables `fib` expression.
        """
        if not self._has_fib:
            await self._protect()

    def _on_pods_changed(self) -> None:
        if self.addresses.address_of(EXPOSED_IDENT) is not None:
            self._reconciler.wake()

    def _follow_own_blocks(self) -> None:
        """Nothing is reset until the agent is ready, because only then does it know all running pods."""
        blocks = self._pool.allocator.owned(self._owner) if self._readiness.ready else ()
        if blocks != self._own_blocks:
            self._own_blocks = blocks
            self._reconciler.wake()

    def _without_default_route(self) -> tuple[PodAddress, ...]:
        allocations = self._pool.allocator.allocations().items()
        return tuple(
            self.addresses.with_ipv6(ipv4)
            for ident, ipv4 in allocations
            if ident.startswith(model.WITHOUT_DEFAULT_ROUTE) and ident not in self._directory.lost
        )

    async def close(self) -> None:
        """Wait for the interface operations that are in progress."""
        await self.wiring.close()

    def answers(self) -> Answers:
        return {requests.EXPOSE: self._expose, requests.HIDE: self._hide}

    async def problems(self) -> Iterable[Problem]:
        return (
            *await self.other_filters.problems(),
            *self._expose_problems,
            *self._recovery.problems,
            *self._filter_problems(),
            *([self._nat_problem] if self._nat_problem and self._config.masquerade else []),
            *self._repairs.problems,
            *self.addresses.unstored(),
        )

    async def links(self) -> dict[str, PodLink]:
        """Return the host interfaces of this host's pods, by ident. Raises WiringFailed if they cannot be read."""
        return {link.ident: link for link in await self.wiring.list_pod_links() if link.ident}

    def _filter_problems(self) -> tuple[Problem, ...]:
        lack = features.problem_without(features.NF_TABLES, features.CT, effect=features.CT.cost)
        return (lack,) if lack and self._table.problems else (*self._reconciler.problems, *self._table.problems)

    def unprotected(self) -> tuple[Problem, ...]:
        """Return why the kernel lacks the guard or the packet filter, without which no pod is attached."""
        return *self._filter_problems(), *self._guard.table.problems

    async def _protect(self) -> None:
        """Wait until the kernel has the current guard and packet filter.

        Raises NotEnforced if the kernel rejects the rules or does not apply them in time.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(PROTECT_DEADLINE_S):
                is_current = self._has_fib and self._filtered == self.addresses.mesh()
                if (is_current or await self._declare()) and await self._has_tables():
                    return
        for problem in self.unprotected():
            raise NotEnforced(problem.sentence, remedy=problem.remedy)
        raise NotEnforced("the kernel has not applied the packet filter yet", remedy="try again")

    async def _has_tables(self) -> bool:
        return await self._guard.table.wait_attempted() and await self._table.wait_attempted()

    async def _follow_host(self) -> None:
        """Trigger a reconcile pass whenever the addresses of the host's interfaces change."""
        await self._viewer.follow_addresses(self._reconciler.wake)

    async def _follow_ring(self) -> None:
        """Trigger a reconcile pass once the address ring exists, because the IPv6 prefix is unknown until then."""
        await self._pool.wait_until(lambda: self._pool.allocator.ready, deadline_s=inf)
        self._reconciler.wake()

    async def _repair_pods(self) -> None:
        """Reconnect the existing pods, and restore their interfaces and routes after outside changes."""
        with suppress(WiringFailed):
            await self._repair()
        self._is_reconnected.set()
        await self.addresses.wait_for_pods()
        with closing(self._kernel.watch(self._interface, "pods", networks=self._pool.networks)) as watch:
            while True:
                await self._repair_and_wait(watch)

    async def _follow_lease(self) -> None:
        """On an ephemeral host, disconnect the pods while they may not use their addresses."""
        while self._config.is_ephemeral:
            unusable = self._pool.allocator.unusable()
            self._reconciler.wake()
            # `_repair_pods` tries again after a failure.
            with suppress(WiringFailed):
                await self._repair()
            await self._pool.changed.wait_until(partial(self._differs_from, unusable))

    async def _follow_policy_failures(self) -> None:
        """Disconnect the pods whose policies the kernel refuses, and reconnect them once it has accepted them."""
        while True:
            await self._policy_failure_changed.wait()
            self._policy_failure_changed.clear()
            # `_repair_pods` tries again after a failure.
            with suppress(WiringFailed):
                await self._repair()

    def _differs_from(self, unusable: frozenset[str]) -> bool:
        return self._pool.allocator.unusable() != unusable

    async def _repair(self) -> bool:
        """Connect the pods whose rules the kernel has, and return whether any needed it. Raises WiringFailed.

        Pods that may not use their addresses, or whose policies the kernel refuses, are disconnected instead.
        """
        is_expired = self._pool.allocator.is_expired
        unusable = self._pool.allocator.unusable()
        if closed := unusable | self._enforcer.unprotected:
            await self.wiring.disconnect(closed)
        if not is_expired:
            # Devices and the containers of other CNI plugins have no interface to take down, so they keep their rules.
            kept = (DEVICE_IDENT, IPAM_PREFIX)
            self._directory.set_lost(frozenset(ident for ident in unusable if not ident.startswith(kept)))
        try:
            await self._protect()
            # Until the policies are compiled, the kernel has those of the previous agent.
            if self._enforcer.compiled is not None:
                await self._enforcer.wait_applied()
        except NotEnforced:
            return False
        except UserError:
            may_restrict = self._enforcer.may_restrict
            return await self.wiring.repair(lambda ident: None if may_restrict(ident) else self._usable_address(ident))
        return await self.wiring.repair(self._usable_address)

    def _usable_address(self, ident: str) -> PodAddress | None:
        is_closed = ident in self._pool.allocator.unusable() or ident in self._enforcer.unprotected
        return None if is_closed else self.addresses.address_of(ident)

    async def _repair_and_wait(self, watch: HostWatch) -> None:
        # A failed repair is retried on the next iteration.
        with suppress(WiringFailed):
            if await self._repair():
                self._repairs.note("the routes to the pods of this host", by=watch.by)
        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_INTERVAL_S):
                await watch.changed()
        await asyncio.sleep(self._repairs.pause_s)

    async def _expose(self, request: requests.ExposeRequest) -> requests.Exposed:
        """Handle `weavemesh expose`: allocate an extra mesh address for this host, or return the one it already has."""
        try:
            wanted = () if request.address is None else (ip_interface(request.address).ip,)
        except ValueError as error:
            raise UserError(str(error), remedy="write an address like 10.32.0.7", exit_status=2) from error
        is_new = self.addresses.address_of(EXPOSED_IDENT) is None
        try:
            address = await self.addresses.allocate(EXPOSED_IDENT, wanted, deadline_s=ALLOCATION_DEADLINE_S)
            await self.addresses.durable()
        except (AllocationRefused, NotDurable) as error:
            # Release the address if this request allocated it. Otherwise, although `weavemesh expose` failed, the
            # address would take effect as soon as the disk is writable again.
            if is_new:
                self.addresses.forget(EXPOSED_IDENT)
            raise UserError.of(error.problem) from error
        await self.update_filter()
        if is_new:
            # A flow from outside that began while the table was missing has no NAT, and would never get it.
            await self._table.delete_stale()
        return requests.Exposed(addresses=tuple(map(str, address.all())))

    async def _hide(self, _: Nothing) -> Changed:
        """Handle `weavemesh hide`: release the extra mesh address that `weavemesh expose` gave this host.

        If writing the change to disk fails, the request still succeeds, with a warning.
        """
        unstored: tuple[Problem, ...] = ()
        address = self.addresses.address_of(EXPOSED_IDENT)
        if address is None:
            return Changed()
        self._is_hiding = True
        try:
            await self.update_filter()
            await asyncio.to_thread(exposed_address.end_flows, self._kernel, address)
            await asyncio.to_thread(exposed_address.hide, self._kernel, address)
            # This comes last, so that `hide` can be repeated after a crash.
            await self.addresses.release(EXPOSED_IDENT)
        except WiringFailed as error:
            raise UserError(f"the address cannot be released now: {error}", remedy="try again") from error
        except NotDurable as error:
            # If writing the ring to disk failed with an error, only warn. If there is no such error, the disk is
            # hanging or the agent is stopping, so fail the request.
            if not (unstored := self.addresses.unstored()):
                raise error.user_error() from error
        finally:
            self._is_hiding = False
            self._reconciler.wake()
        done = f"this host no longer has {' and '.join(map(str, address.all()))}"
        return Changed(sentences=(done, *warnings(unstored)))

    async def _declare(self) -> bool:
        """Rebuild the pods' nftables table and queue it for the kernel. Return whether the table could be built."""
        self._reconciler.wake()
        return not await self._reconciler.wait_attempted()

    async def update_filter(self) -> None:
        """Update the packet filter, and wait briefly until the kernel has applied it. Failures appear in the status."""
        await self._declare()
        with suppress(TimeoutError):
            async with asyncio.timeout(FILTER_DEADLINE_S):
                await self.wait_filtered()

    async def _read_bridges(self) -> None:
        # Listing the bridges fails if an interface has just disappeared. That change causes another pass.
        with suppress(OSError):
            gateways = await asyncio.to_thread(stored_gateways, self._config.state_dir)
            self._bridges = await asyncio.to_thread(self._viewer.cni_bridges, self.addresses.mesh(), gateways=gateways)
        self._guard.set_ranges(self.addresses.mesh(), bridges=self._bridges)

    async def _reconcile(self) -> Iterable[Problem]:
        """Update the pods' nftables table, and the local route for the address from `weavemesh expose`."""
        self._ipv6.check_host()
        await self._read_bridges()
        try:
            sources = None if self._has_fib else await self._sources()
        except WiringFailed as error:
            sentence = f"the packet filter cannot be updated: {error.reason}"
            return (NFTABLES_FAILED(sentence, remedy="the agent tries again", subject=claims.PODS.name),)
        await self._hide_if_unusable()
        await self._spared.update()
        exposed = None if self._is_hiding else self._usable_address(EXPOSED_IDENT)
        mesh, ula = self.addresses.mesh(), self._pool.ula
        wanted = packet_filter.PodFilter(
            mesh=mesh,
            interface=self._interface,
            bridges=self._bridges,
            control_port=self._config.port,
            exposed=exposed,
            without_default_route=self._without_default_route() if exposed else (),
            masquerade=self._config.masquerade and self._nat_problem is None,
            routes=tuple(self._routes),
            has_devices=any(ident.startswith(DEVICE_IDENT) for ident in self.addresses.idents()),
            has_node_networks=bool(self._config.node and self._config.node_networks),
            has_nat=self._nat_problem is None,
            sources=sources,
            can_reject=features.has(features.REJECT),
            resets_unrouted=self._has_fib and features.rejects_before_routing(),
            own_blocks=(*self._own_blocks, *(embedded_network(ula, block) for block in self._own_blocks if ula)),
            running=tuple(map(self.addresses.with_ipv6, self._spared.running)),
            just_removed=tuple(map(self.addresses.with_ipv6, self._spared.removed)),
            spares_bridged=features.tells_bridged_from_routed(),
            bypass=self._guard.bypass,
        )
        self._table.declare(wanted.table(), is_stale=wanted.missed_nat)
        self._filtered = mesh
        host, has_dns = self._pool.address_of(HOST_IDENT), self.dns_domain is not None
        self.other_filters.declare(mesh, host=host, has_dns=has_dns, host_ports=self._host_ports())
        self._expose_problems = () if exposed is None else await self._route_exposed(exposed)
        return ()

    def _host_ports(self) -> tuple[int, ...] | None:
        """Return `Traffic.host_ports`. The pods of a node need its kubelet, and any port of its hostNetwork pods."""
        if self._config.node is not None:
            return None
        metrics = self._config.metrics_addr
        return *(self._guard.bypass.ssh_ports or (SSH_PORT,)), *([metrics.port] if metrics else [])

    async def _sources(self) -> packet_filter.Sources:
        """Return the source addresses that pods may use. Raises WiringFailed if the interfaces cannot be read.

        A pod's address is known from two places: the address allocator, and the interface alias of the pod's veth. The
        alias takes precedence, because it survives the loss of the state directory.
        """
        links = await self.wiring.list_pod_links()
        allocated = self._pool.allocator.allocations()
        by_name = {host_ifname(ident): ipv4 for ident, ipv4 in allocated.items()}
        by_interface = {
            link.host_ifname: self.addresses.with_ipv6(ipv4)
            for link in links
            if (ipv4 := link.ipv4 or by_name.get(link.host_ifname))
        }
        delegated = (ipv4 for ident, ipv4 in allocated.items() if ident.startswith(IPAM_PREFIX))
        return packet_filter.Sources(
            by_interface=by_interface, delegated=tuple(map(self.addresses.with_ipv6, delegated))
        )

    async def _hide_if_unusable(self) -> None:
        """Remove the local routes of the exposed address while this ephemeral host may not use it."""
        address = self.addresses.address_of(EXPOSED_IDENT)
        if address is not None and EXPOSED_IDENT in self._pool.allocator.unusable():
            # The reconciler's next pass tries again.
            with suppress(WiringFailed):
                await asyncio.to_thread(exposed_address.hide, self._kernel, address)

    async def _route_exposed(self, address: PodAddress) -> tuple[Problem, ...]:
        try:
            await asyncio.to_thread(exposed_address.expose, self._kernel, address)
        except WiringFailed as error:
            sentence = f"this host cannot use its exposed address {address.ipv4}: {error.reason}"
            problem = codes.EXPOSE_FAILED(sentence, remedy="check that the interface lo is up, or run `weavemesh hide`")
            if problem not in self._expose_problems:
                log(WARNING, Event.KERNEL_FAILED, reason=sentence, code=problem.code)
            return (problem,)
        return ()
