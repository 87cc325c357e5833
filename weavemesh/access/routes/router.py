"""Keeps the routed networks that are configured on this host, and decides for each whether the host is a gateway, uses
a gateway, or does neither. Other services read the result from the table of routed networks.
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from ipaddress import ip_address, ip_network
from logging import INFO
from typing import Final

import msgspec
from msgspec.structs import replace

from weavemesh.access.routes import codes, host_routes, report, saved
from weavemesh.access.routes.cluster import LEFT_OUT_MAX, STORED_AS, ClusterAddresses
from weavemesh.access.routes.decision import Decision, Facts, HostNetworks, choose_gateway, decide
from weavemesh.access.routes.gateways import Gateways
from weavemesh.access.routes.requests import RouteStatus, Source, State
from weavemesh.access.routes.saved import Route, non_overlapping
from weavemesh.base import state_files, supervision
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.types import IPAddress, IPNetwork, overlap, within
from weavemesh.linux.firewalls.other_firewalls import OtherFilters
from weavemesh.linux.resolv_conf import host_resolvers
from weavemesh.mesh import dependencies
from weavemesh.mesh.host import Host
from weavemesh.mesh.peers.routes import WORKING_ROUTES, Role
from weavemesh.mesh.tunnel.apply import Kernel

GATEWAY_WAIT_S: Final = 3.0
"""Maximum time to wait for the preferred gateway to start serving a new route.

The gateway usually receives the route at about the same time as this host.
"""
INTERVAL_S: Final = 0.1
RESYNC_S: Final = 5.0
"""Interval for polling container addresses and resolvers, which have no change events."""
JOINING_CHECK_S: Final = 1.0
"""Interval at which a new host looks for addresses that it needs in order to join."""
_STATES: Final[Mapping[Role, State]] = {"gateway": "serving", "inside": "skipped", "skipped": "skipped"}


class Router:
    """Decides for each routed network whether this host is a gateway, uses a gateway, or does neither, and chooses the
    gateway to use.

    The stored routes are evaluated in the constructor, before the tunnel is first configured. Otherwise that first
    configuration would remove the routes from the kernel.
    """

    def __init__(self, host: Host, *, gateways: Gateways, kernel: Kernel, firewalls: OtherFilters) -> None:
        self._host, self._gateways, self._kernel, self._firewalls = host, gateways, kernel, firewalls
        guarded = host.guard.saved.route_files
        self.local = saved.read(host.folder, guarded=guarded, options=host.config.routes)
        self.signed = saved.read_file(host.folder, file=state_files.SIGNED_ROUTES, guarded=guarded)
        self._cluster = ClusterAddresses.decode(guarded.get(STORED_AS, b"") if host.config.node else b"")
        protected = host.guard.saved.destinations.routed
        self._formerly_local = [ip_network(prefix) for network in protected for prefix, _ in network.exceptions]
        """The parts of the routed networks that the last agent left outside the tunnel."""
        self._of_options: dependencies.Dependencies = {}
        self._until_joined: dict[IPAddress, str] = {}
        """What a new host depends on so far. It applies to the routes that are not checked yet."""
        self._awaited: Collection[IPNetwork] = ()
        """The new routes that wait for their preferred gateway."""
        self.routes: dict[IPNetwork, Route] = {}
        """The effective routes: all routes of the mesh file, plus the local routes that do not overlap them."""
        self._local_file = saved.RouteFile(host.folder, file=state_files.ROUTES)
        self._signed_file = saved.RouteFile(host.folder, file=state_files.SIGNED_ROUTES)
        self._followed = networks = frozenset((*self.local, *self.signed))
        """The networks for which the host's routes are read. None is dropped, as a command may be about to add it."""
        self._networks = host_routes.read(host.viewer, networks) if networks else HostNetworks()
        self._resolvers = host_resolvers()
        self.statuses: dict[IPNetwork, RouteStatus] = {}
        self.problems: list[Problem] = []
        self._reconciler = Reconciler(self._reconcile, interval_s=INTERVAL_S)
        self._host_reader = Reconciler(self._follow_host, interval_s=0.0)
        self._decide()
        for notifier in (gateways.changed, host.nodes.changed, host.peers.routes.nodes_changed, firewalls.checked):
            notifier.watch(self._reconciler.wake)
        host.peers.watch(self._reconciler.wake)
        host.nodes.changed.watch(self._follow_cluster)

    def _follow_cluster(self) -> None:
        if self._host.config.admin and (cluster := self._cluster.updated(self._host.nodes)) != self._cluster:
            self._cluster = cluster
            self._decide()

    async def open(self) -> None:
        """Find the addresses that the routes must leave out with the options of this start."""
        if not self.routes:
            return
        config = self._host.config
        self._of_options = await dependencies.of_options(config)
        # A former proxy is protected again, unless the name of the current one cannot be resolved now.
        if not config.proxy or dependencies.PROXY in self._of_options.values():
            for route in (route for route in self.routes.values() if route.kept):
                route.kept = {
                    address: role
                    for address, role in route.kept.items()
                    if role != dependencies.PROXY or ip_address(address) in self._of_options
                }
                route.is_safe = not route.kept
        await self._check(self.routes)
        await self._keep_former_dependencies()
        self._decide()

    async def _keep_former_dependencies(self) -> None:
        """Leave out what the host depends on where the last agent gave way to a route that this one overrides.

        Up to 0.7.0, the host's own routes won, so the stored routes do not list the dependencies behind them.
        """
        for network, route in self.routes.items():
            own = [other.destination for other in self._networks.overridden(network)]
            own += (ip_network(other.router) for other in self._networks.routes if other.router)
            # A host in one subnet skipped the whole network if it depended on another subnet.
            if route.kept and not (self._is_gateway(route) or self._has_moved(network, route)):
                own.append(network)
            if lost := [prefix for prefix in self._formerly_local if prefix in own and within(prefix, network)]:
                for address, role in (await dependencies.find(self._host, kernel=self._kernel)).items():
                    if any(address in prefix for prefix in lost) and not self._networks.keeps(address, against=network):
                        route.kept, route.is_safe = route.kept | {str(address): role}, False

    async def run(self) -> None:
        """Track the gateways and the host's own routes until cancelled. Stay idle until a route is configured."""
        local, signed = self._local_file.autosave, self._signed_file.autosave
        await local.save_now()
        await self._host.peers.routes.changed.wait_until(lambda: self.routes)
        try:
            loops = self._reconciler.run, self._gateways.run, self._watch_host, self._host_reader.run
            await supervision.supervise(*loops, self._check_safety, local.run, signed.run)
        finally:
            await asyncio.gather(local.save_now(), signed.save_now())

    async def add(self, network: IPNetwork, route: Route, *, ssh_connection: str) -> None:
        """Add or replace a local route. Raises UserError if it would cut off this host or cannot be stored."""
        await self._read_host([network])
        if before := self.routes.get(network):
            route.continue_from(before)
        is_new = not route.is_checked
        await self._check({network: route}, ssh_connection=ssh_connection)
        kept = self._unencrypted(self._kept(network, route))
        routed = self._decision(network, route).routed
        if is_new and kept and routed.role != "gateway" and routed.exceptions and not self._networks.touches(network):
            raise UserError.of(report.refusal(network, kept))
        await self._wait_for_gateways({network: route})
        undo = partial(self._set_local, self.local)
        self._set_local(self.local | {network: route})
        try:
            await self._local_file.autosave.save_or_undo(undo)
        finally:
            await self._host.guard.autosave.save_now()

    async def remove(self, network: IPNetwork) -> None:
        """Remove a route that was added on this host, with immediate effect. If the change cannot be written to disk
        now, the write is retried later.
        """
        self._set_local({other: route for other, route in self.local.items() if other != network})
        await self._local_file.autosave.save_now()
        await self._host.guard.autosave.save_now()

    def unstored(self) -> tuple[Problem, ...]:
        """Return a problem if a change to the routes is not yet on disk and would be lost in a restart."""
        return self._local_file.autosave.unstored("the routes") or self._signed_file.autosave.unstored("the routes")

    def _set_local(self, routes: dict[IPNetwork, Route]) -> None:
        self.local = routes
        self._decide()

    async def set_signed(self, routes: dict[IPNetwork, Route]) -> None:
        """Replace the mesh file's routes, excluding from each the addresses that this host depends on."""
        await self._read_host(routes)
        for network in routes.keys() & self.routes:
            routes[network].continue_from(self.routes[network])
        await self._check(routes)
        # New networks are protected at once, and former ones until the wait is over. A gateway serves before it waits,
        # or two hosts that are each other's gateways would wait for each other.
        early = {
            network: route for network, route in routes.items() if network not in self.routes or self._is_gateway(route)
        }
        self._awaited = early.keys() - self.routes.keys()
        self.signed = early | non_overlapping(self.signed, early)
        self._decide()
        await self._wait_for_gateways({network: route for network, route in routes.items() if route.active is None})
        self._awaited = ()
        for network in self.local.keys() & self.signed.keys() - routes.keys():
            self.local[network].continue_from(self.signed[network])
        self.signed = routes
        self._decide()
        self._reconciler.wake()
        await self._signed_file.autosave.save_now()
        await self._host.guard.autosave.save_now()

    async def _wait_for_gateways(self, routes: Mapping[IPNetwork, Route]) -> None:
        """Wait briefly for the preferred gateways to serve the new routes.

        Otherwise this host might choose a backup gateway, and it would keep using the backup until the backup fails.
        """
        preferred = {
            network: next(iter(route.gateways.values()))
            for network, route in routes.items()
            if not self._is_gateway(route) and self._decision(network, route).routed.role == "client"
        }
        await self._gateways.changed.wait_until(
            lambda: not any(self._gateways.fault(peer, network) for network, peer in preferred.items()),
            timeout_s=GATEWAY_WAIT_S,
        )

    async def _read_host(self, new: Collection[IPNetwork] = ()) -> None:
        self._followed = self._followed.union(self.routes, new)
        self._networks = await asyncio.to_thread(host_routes.read, self._host.viewer, self._followed)
        self._resolvers = host_resolvers()

    async def _watch_host(self) -> None:
        await self._host.viewer.follow(self._host_reader.wake, networks=lambda: self._followed)

    async def _follow_host(self) -> None:
        await self._read_host()
        self._reconciler.wake()
        has_overlap = any(problem.code == codes.ROUTE_OVERLAP.name for problem in self.problems)
        has_moved = any(self._has_moved(network, route) for network, route in self.routes.items())
        self._host_reader.resync_s = RESYNC_S if has_overlap or has_moved else None

    async def _check_safety(self) -> None:
        """Keep checking new routes until the host has joined the mesh."""
        while True:
            await self._reconciler.passes.wait_until(
                lambda: not all(route.is_checked for route in self.routes.values())
            )
            await self._check(self.routes)
            self._reconciler.wake()
            await asyncio.sleep(JOINING_CHECK_S)

    async def _check(self, routes: Mapping[IPNetwork, Route], *, ssh_connection: str = "") -> None:
        """Record in each unchecked route the addresses that it would cut off, and that this host depends on.

        Until the host has an address in the mesh, the result is provisional.
        """
        if unchecked := {network: route for network, route in routes.items() if not route.is_checked}:
            found = await dependencies.find(self._host, kernel=self._kernel, ssh_connection=ssh_connection)
            for address, role in found.items():
                # An address that is already reached through a gateway stays encrypted when its route is replaced.
                routed = self._host.peers.routes.tunnelled(address)
                if not (routed and self.routes[routed.network].is_checked):
                    self._until_joined[address] = role
            if self._host.peers.own_address:
                for network, route in unchecked.items():
                    route.kept = self._kept(network, route)
                    route.is_safe = not route.kept
                if all(route.is_checked for route in self.routes.values()):
                    self._until_joined = {}

    def _kept(self, network: IPNetwork, route: Route) -> dict[str, str]:
        """Return the addresses that the route leaves out, each with the reason."""
        needed = {**self._of_options, **({} if route.is_checked else self._until_joined)}
        return self._still_kept(network, route) | {
            str(address): role
            for address, role in needed.items()
            if address in network and not self._networks.keeps(address, against=network)
        }

    def _still_kept(self, network: IPNetwork, route: Route) -> dict[str, str]:
        """Return the stored addresses whose reason holds where the host is now. All apply again if it returns."""
        if not self._has_moved(network, route):
            return route.kept
        was_inside = any(overlap(ip_network(subnet), network) for subnet in route.subnets)
        if was_inside and not any(overlap(subnet, network) for subnet in self._networks.subnets(network)):
            return {}
        return {
            address: role
            for address, role in route.kept.items()
            if role not in (dependencies.RESOLVER, dependencies.LOGIN) or ip_address(address) in self._resolvers
        }

    def _has_moved(self, network: IPNetwork, route: Route) -> bool:
        """Return whether the host has left all subnets in which it found the addresses that the route leaves out."""
        if not (route.kept and route.subnets):
            return False
        return self._networks.subnets(network).isdisjoint(map(ip_network, route.subnets))

    def _of_cluster(self, network: IPNetwork) -> dict[str, str]:
        """Return the nodes and API servers that a route of the mesh file leaves out, each with the reason."""
        return {
            str(address): role
            for address, role in (self._cluster.roles.items() if network in self.signed else ())
            if address in network and not self._networks.keeps(address, against=network)
        }

    def _unencrypted(self, kept: Mapping[str, str]) -> dict[str, str]:
        """Return those of the addresses outside a route that `--node-network` does not send into a tunnel either."""
        nodes = self._host.peers.routes.nodes
        return {address: role for address, role in kept.items() if ip_address(address) not in nodes}

    async def _reconcile(self) -> None:
        self._decide()

    def _decide(self) -> None:
        self.routes = non_overlapping(self.local, self.signed) | self.signed
        for route in self.local.values():
            route.gateways = {name: self._gateways.find(name, before=peer) for name, peer in route.gateways.items()}
        table, statuses, decisions = [], {}, {}
        for network, route in self.routes.items():
            route.had_own_route |= self._is_gateway(route) and bool(self._networks.paths(network))
            if route.kept and not route.subnets:
                route.subnets = tuple(sorted(map(str, self._networks.subnets(network))))
            decision = decisions[network] = self._decision(network, route)
            status = statuses[network] = self._status(decision, route)
            if status != self.statuses.get(network):
                log(INFO, Event.ROUTE_CHANGED, reason=str(status))
            table.append(replace(decision.routed, gateway=route.active if decision.routed.role == "client" else None))
        self.statuses = statuses
        self._host.peers.routes.set(tuple(table))
        whole = (routed.network for routed in table if routed.role != "skipped" and not routed.exceptions)
        clear = (statuses[network] for network in whole if decisions[network].collision is None)
        working = " ".join(status.network for status in clear if status.state != "no-gateway")
        self._host.directory.attach(WORKING_ROUTES, working.encode())
        served = [routed for routed in table if routed.role == "gateway"]
        self._firewalls.declare_routes({routed.network: self._egress_interfaces(routed.network) for routed in served})
        self._gateways.publish([routed.network for routed in served if routed.network not in self._firewalls.blocked])
        used = (self.routes[routed.network] for routed in table if routed.role == "client")
        names = {peer: name for route in used for name, peer in route.gateways.items() if peer}
        names.pop(self._host.identity.name, None)
        self._gateways.watch(names)
        self.problems = [*self._shadowed(), *self._skipped_on_node(decisions)]
        for network, route in self.routes.items():
            is_any_up = any(map(self._gateways.is_up, route.gateways.values()))
            kept = self._unencrypted(self._kept(network, route) | self._of_cluster(network))
            is_any_replaced = any(map(self._gateways.is_replaced, route.gateways.values()))
            self.problems += report.problems_of(
                decisions[network], statuses[network], kept=kept, is_any_up=is_any_up, is_any_replaced=is_any_replaced
            )
        self._local_file.update(self.local)
        self._signed_file.update(self.signed)
        files = {
            state_files.ROUTES.name: self._local_file.content,
            state_files.SIGNED_ROUTES.name: self._signed_file.content,
        }
        if self._cluster.nodes:
            files[STORED_AS] = msgspec.json.encode(self._cluster)
        self._host.guard.set_routes(table, files=files, exits_to=self._networks.exits)

    def _decision(self, network: IPNetwork, route: Route) -> Decision:
        of_cluster = self._of_cluster(network)
        services = self._cluster.services_in(network) if network in self.signed else ()
        facts = Facts(
            network=network,
            is_gateway=self._is_gateway(route),
            is_node=self._host.config.node is not None,
            had_own_route=route.had_own_route,
            needed=tuple(map(ip_address, self._kept(network, route) | of_cluster)),
            services=services,
            conflict=self._conflict(network, services=services, left_out=len(of_cluster)),
        )
        return decide(facts, self._networks)

    def _status(self, decision: Decision, route: Route) -> RouteStatus:
        """Return the route's status. If this host reaches the routed network through a gateway, also choose which
        gateway to use.
        """
        routed = decision.routed
        gateways = {self._gateways.display_name(name): peer for name, peer in route.gateways.items()}
        sources, reasons, in_use = self._sources(routed.network), [decision.reason], None
        if routed.role == "client":
            others = {name: peer for name, peer in gateways.items() if peer != self._host.identity.name}
            faults = {name: self._gateways.fault(peer, routed.network) for name, peer in others.items()}
            usable = {peer: name for name, peer in others.items() if peer and faults[name] is None}
            named = [peer for peer in others.values() if peer]
            candidates = [peer for peer in usable if routed.network not in self._awaited or peer == named[0]]
            route.active = choose_gateway(route.active, named=named, usable=candidates)
            in_use = usable.get(route.active) if route.active else None
            reasons += (f"{name} {fault}" for name, fault in faults.items() if fault)
        elif routed.network in self._firewalls.blocked:
            reasons.append("its firewall drops forwarded packets, so other hosts do not use it")
        nodes = self._host.peers.routes.nodes
        exceptions = [
            part for part in routed.exceptions if part.prefix.num_addresses > 1 or part.prefix[0] not in nodes
        ]
        local = report.exceptions_of(exceptions), report.overrides(decision.overridden)
        return RouteStatus(
            network=str(routed.network),
            gateways=tuple(gateways),
            peers=tuple(gateways.values()),
            state=_STATES.get(routed.role, "active" if in_use else "no-gateway"),
            gateway=in_use,
            reason="; ".join(filter(None, (", ".join(filter(None, reasons)), *local))),
            is_option="option" in sources,
            sources=sources,
            exceptions=tuple(str(exception.prefix) for exception in exceptions),
        )

    def _egress_interfaces(self, network: IPNetwork) -> tuple[str, ...]:
        """Return the interfaces through which this gateway forwards to the network."""
        routes = self._networks.paths(network) or self._networks.defaults(network)
        return tuple(sorted({route.interface for route in routes}))

    def _shadowed(self) -> Iterable[Problem]:
        """Yield a problem for each route that was added on this host but has no effect, because the mesh file has a
        different route to an overlapping network.
        """
        for network in self.local.keys() - non_overlapping(self.local, self.signed).keys():
            if not (network in self.signed and self.local[network].has_gateways_of(self.signed[network])):
                signed = next(other for other in self.signed if overlap(network, other))
                how = (
                    "start without its --route"
                    if self.local[network].is_option
                    else f"run `weavemesh route remove {network}`"
                )
                sentence = f"this host's own route to {network} has no effect, because the mesh file routes {signed}"
                yield codes.ROUTE_SHADOWED(sentence, remedy=f"{how}, or change the mesh file", subject=str(network))

    def _skipped_on_node(self, decisions: Mapping[IPNetwork, Decision]) -> Iterable[Problem]:
        """Yield a problem for each route of the mesh file that a node skips, unless it leads to its own Services."""
        nodes = {node.peer for node in (self._host.nodes.nodes or {}).values()}
        for network, route in self.signed.items() if nodes else ():
            decision = decisions[network]
            is_skipped = decision.routed.role == "skipped" and decision.reason and not decision.collision
            if is_skipped and (nodes.isdisjoint(route.gateways.values()) or self._of_cluster(network)):
                sentence = f"this node skips the route to {network}, whose packets stay unencrypted: {decision.reason}"
                remedy = "route smaller networks that leave out the cluster's addresses"
                yield codes.ROUTE_UNSAFE(sentence, remedy=remedy, subject=str(network))

    def _sources(self, network: IPNetwork) -> tuple[Source, ...]:
        local = self.local.get(network)
        sources: list[Source] = ["mesh file"] if network in self.signed else []
        if local is not None and local.has_gateways_of(self.routes[network]):
            sources.append("option" if local.is_option else "local")
        return tuple(sources)

    def _is_gateway(self, route: Route) -> bool:
        return self._host.identity.name in route.gateways.values()

    def _conflict(self, network: IPNetwork, *, services: Collection[IPNetwork], left_out: int) -> str | None:
        if any(overlap(network, mesh) for mesh in self._host.pool.networks()):
            return "it overlaps the mesh's range"
        if any(within(network, service_range) for service_range in services):
            return "its cluster's Services have these addresses"
        if left_out > LEFT_OUT_MAX and not any(own in network for own in self._networks.addresses):
            return f"its cluster has more than {LEFT_OUT_MAX} addresses there"
        if self._host.config.node and not services and (service := dependencies.api_service()) and service in network:
            return f"its API server is at {service}"
        return None
