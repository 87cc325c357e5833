"""Follows the host's networks and what it depends on, and applies the plan for them."""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address, ip_address
from typing import Final

from weavemesh.access.overlap import kernel, report
from weavemesh.access.overlap.plan import Needs, Plan, plan
from weavemesh.access.overlap.requests import OVERLAP, OverlapQuery
from weavemesh.access.overlap.resolvers import Resolvers
from weavemesh.access.overlap.surroundings import Surroundings, surroundings_in
from weavemesh.base import supervision
from weavemesh.base.host_port import split_address
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.containers.pods.delegated import stored_gateways
from weavemesh.containers.pods.model import AttachmentSpec, WiredPod, host_ifname
from weavemesh.linux import tcp_sockets
from weavemesh.linux.codes import ROUTE_FAILED
from weavemesh.linux.failures import problem_of
from weavemesh.linux.netlink.rtnetlink import in_thread
from weavemesh.linux.nftables import kernel_features
from weavemesh.linux.resolv_conf import host_resolvers
from weavemesh.mesh import dependencies
from weavemesh.mesh.control.initial_peers import resolve_all
from weavemesh.mesh.guard.bypass import Server
from weavemesh.mesh.host import Host

INTERVAL_S: Final = 0.2
DELAY_S: Final = 0.05
"""Delay of a pass, which keeps it from competing with the start of a pod."""
RESOLVERS_INTERVAL_S: Final = 5.0
"""Interval at which the host's resolvers are read, and unknown ones are tested."""
SOCKETS_INTERVAL_S: Final = 30.0
"""Interval at which the host's TCP sockets and its other dependencies are read."""


class OverlapService(Service):
    """Keeps the host's router, resolvers and ssh server working. Its rules stay in the kernel while no agent runs."""

    def __init__(self, host: Host) -> None:
        self._host, self._guard = host, host.guard
        self._range = host.config.ipalloc_range
        self._planned = Plan(), Surroundings()
        self._resolvers = Resolvers(host.guard.saved.resolvers)
        self._listeners: Mapping[str, int] | None = None
        self._ssh_ports = host.guard.bypass.ssh_ports
        self._connected: set[IPAddress] = set()
        """The addresses in the range with which the host has a TCP connection."""
        self._needed: dependencies.Dependencies = {}
        self._targets: tuple[Server, ...] = ()
        self._is_ready = asyncio.Event()
        self._ranges = host.pool.networks()
        self._reconciler = Reconciler(self._reconcile, interval_s=INTERVAL_S, delay=self._delay)
        host.directory.own_changed.watch(self._reconciler.wake)
        host.peers.routes.changed.watch(self._reconciler.wake)
        host.pool.changed.watch(self._follow_ring)

    async def open(self) -> None:
        """Plan before the guard is installed and before the first address is assigned."""
        self._read_resolvers()
        await self._read_sockets()
        # The first pass reports a failure.
        with suppress(OSError):
            await self._plan()

    async def run(self) -> None:
        await supervision.supervise(
            self._reconciler.run, self._watch_host, self._follow_resolvers, self._follow_sockets
        )

    async def ready(self) -> None:
        await self._is_ready.wait()

    async def close(self) -> None:
        self._resolvers.close()

    async def finish_pod(self, spec: AttachmentSpec, _wired: WiredPod | None) -> None:
        """Let a new pod reach the host's own addresses at once. If that fails, the next pass makes up for it."""
        if (address := self._host.pool.address_of(spec.ident)) is not None:
            with suppress(OSError):
                await in_thread(partial(kernel.add_container, address=address, interface=host_ifname(spec.ident)))

    def answers(self) -> Answers:
        return {OVERLAP: self._explain}

    async def _explain(self, query: OverlapQuery) -> list[str]:
        with suppress(ValueError):
            if (address := ip_address(query.address)) in self._range:
                return list(report.explanation(address, *self._planned))
        return []

    def status_lines(self) -> Iterable[tuple[str, str]]:
        return (("Overlap", line) for line in report.lines(self._host, *self._planned))

    async def problems(self) -> Iterable[Problem]:
        return *self._reconciler.problems, *report.problems(self._host, *self._planned, self._needed)

    async def _delay(self) -> None:
        if self._is_ready.is_set():
            await asyncio.sleep(DELAY_S)

    async def _settle(self) -> None:
        self._reconciler.wake()
        await self._reconciler.wait_attempted()

    def _follow_ring(self) -> None:
        if self._ranges != self._host.pool.networks():
            self._ranges = self._host.pool.networks()
            self._reconciler.wake()

    async def _watch_host(self) -> None:
        await self._host.viewer.follow(self._reconciler.wake, networks=self._networks)

    def _networks(self) -> tuple[IPNetwork, ...]:
        return *self._ranges, *(route.network for route in self._host.peers.routes)

    async def _follow_resolvers(self) -> None:
        while True:
            if self._read_resolvers() or self._resolvers.unknown or not self._is_ready.is_set():
                await self._settle()
                # A host that is itself inside an overlapping network most likely has its resolver there.
                _, around = self._planned
                await self._resolvers.test(outside_first=any(own in self._range for own in around.addresses))
                await self._settle()
            self._is_ready.set()
            await asyncio.sleep(RESOLVERS_INTERVAL_S)

    def _read_resolvers(self) -> bool:
        """Read the resolvers, and return whether those in the range have changed."""
        before = self._resolvers.listed
        self._resolvers.set_listed([resolver for resolver in host_resolvers() if resolver in self._range])
        return self._resolvers.listed != before

    async def _follow_sockets(self) -> None:
        await self._is_ready.wait()
        while True:
            before = self._ssh_ports, self._connected, self._needed, self._targets
            self._targets = () if self._host.pool.allocator.ready else await self._targets_in_range()
            await self._read_needed()
            await self._read_sockets()
            if before != (self._ssh_ports, self._connected, self._needed, self._targets):
                self._reconciler.wake()
            await asyncio.sleep(SOCKETS_INTERVAL_S)

    async def _read_needed(self) -> None:
        planned, _ = self._planned
        targets = [view.target for view in self._host.mesh.core.targets()]
        # A host without any sign of an overlap is spared the queries.
        config = self._host.config
        needed = await dependencies.of_configuration(config, targets=targets, resolves_names=planned.has_overlap)
        self._needed = {address: role for address, role in needed.items() if address in self._range}

    async def _targets_in_range(self) -> tuple[Server, ...]:
        """Return the targets that a new host must reach in order to learn that their mesh has another range."""
        resolved = await resolve_all(self._host.config.targets)
        return tuple(
            Server(str(address), "tcp", split_address(target)[1] or self._host.config.port)
            for target, addresses in resolved.items()
            for address in addresses
            if address in self._range
        )

    async def _read_sockets(self) -> None:
        sockets = await asyncio.to_thread(tcp_sockets.read, remote_in=self._range)
        self._connected, listeners = sockets.remote_addresses, sockets.listeners
        if listeners != self._listeners:
            self._listeners = listeners
            # A port that only an earlier session has revealed stays for as long as something listens there.
            earlier = set(self._ssh_ports).intersection(listeners.values())
            self._ssh_ports = tuple(sorted(earlier | await dependencies.ssh_ports(listeners)))

    async def _plan(self) -> Plan:
        """Make a plan, and hand its parts to the guard, the tunnels and the allocator."""
        host = self._host
        gateways = await asyncio.to_thread(stored_gateways, host.config.state_dir)
        # The plan must be for the networks whose routes were read. If they change meanwhile, another pass follows.
        ranges, routed = self._ranges, tuple(host.peers.routes)
        networks = *ranges, *(route.network for route in routed)
        around = await host.viewer.ask(partial(surroundings_in, ranges=ranges, gateways=gateways), routes=networks)
        needs = Needs(
            ranges=ranges,
            routed=routed,
            resolvers=self._resolvers.outside,
            servers=(*self._resolvers.tests(), *(() if host.pool.allocator.ready else self._targets)),
            ssh_ports=self._ssh_ports,
            is_node=host.config.node is not None,
            node_networks=host.config.node_networks if host.config.node else (),
            can_track=kernel_features.has(kernel_features.CT, kernel_features.CT_MARK),
        )
        planned = plan(needs, around)
        self._planned = planned, around
        self._guard.set_bypass(planned.bypass, resolvers=dict(self._resolvers.known))
        host.peers.routes.set_shadowed(planned.shadowed)
        avoided = (*self._resolvers.listed, *self._connected, *self._needed)
        host.pool.set_colliding(planned.colliding, avoided=[own for own in avoided if isinstance(own, IPv4Address)])
        return planned

    async def _reconcile(self) -> Iterable[Problem]:
        try:
            planned = await self._plan()
            # The guard comes first, because it narrows the routing rules. Even if it fails, ssh must answer.
            await self._guard.table.wait_attempted()
            await in_thread(partial(kernel.apply, plan=planned))
        except OSError as error:
            return [problem_of(ROUTE_FAILED, "routing this host's own traffic outside the tunnel", error)]
        return ()
