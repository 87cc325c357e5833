"""Decides what this host does with each of its routes, and writes that to the table of routed networks."""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from functools import partial
from logging import INFO
from typing import Final

from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.types import IPNetwork, overlap
from weavemesh.host import Host
from weavemesh.linux.netlink.host_monitor import HostWatch
from weavemesh.peers.routes import RoutedNetwork
from weavemesh.routes import codes, dependencies, saved
from weavemesh.routes.gateways import Gateways
from weavemesh.routes.host_routes import HostRoutes
from weavemesh.routes.requests import RouteStatus, Source
from weavemesh.routes.saved import Route
from weavemesh.tunnel.apply import Kernel

GATEWAYS_S: Final = 3.0
"""How long a new route waits for its preferred gateway. With `--on all`, that gets the route at about the same time."""
INTERVAL_S: Final = 0.1
RESYNC_S: Final = 5.0
"""Nothing reports a change of the nodes, or of what makes a route unsafe."""


class Router:
    """Its first decision is made when it is built, because the first plan of the tunnels must keep the routes."""

    def __init__(self, host: Host, *, gateways: Gateways, kernel: Kernel) -> None:
        self._host, self._gateways, self._kernel = host, gateways, kernel
        self.local = saved.read(host.folder, options=host.config.routes)
        self.signed = saved.read_file(host.folder, name=saved.SIGNED_FILE)
        self.routes: dict[IPNetwork, Route] = {}
        """The routes in effect: those of the mesh file, and the local ones that overlap none of them."""
        self._local_file = saved.RouteFile(host.folder, name=saved.FILE)
        self._signed_file = saved.RouteFile(host.folder, name=saved.SIGNED_FILE)
        self._host_routes = HostRoutes.read() if self.local or self.signed else HostRoutes()
        self._hazards: dict[IPNetwork, Problem | None] = {}
        self.statuses: dict[IPNetwork, RouteStatus] = {}
        self.problems: list[Problem] = []
        self._reconciler = Reconciler(self._reconcile, interval_s=INTERVAL_S, resync_s=RESYNC_S)
        self._decide()
        gateways.changed.watch(self._reconciler.wake)
        host.peers.watch(self._reconciler.wake)

    async def run(self) -> None:
        """Follow the gateways and the host's own routes until cancelled. Idle until there is a route."""
        local, signed = self._local_file.autosave, self._signed_file.autosave
        await local.save_now()
        await self._host.peers.routes.changed.wait_until(lambda: self.routes)
        try:
            await supervision.supervise(
                self._reconciler.run, self._gateways.run, self._watch_host, self._check_safety, local.run, signed.run
            )
        finally:
            await asyncio.gather(local.save_now(), signed.save_now())

    async def add(self, network: IPNetwork, route: Route, *, ssh_connection: str) -> None:
        """Add or replace a route. Raises UserError if it would cut this host off, or cannot be stored."""
        self._host_routes = await asyncio.to_thread(HostRoutes.read)
        if before := self.routes.get(network):
            route.continue_from(before)
        if self._needs_check(network, route):
            needed = await dependencies.find(self._host, kernel=self._kernel, ssh_connection=ssh_connection)
            if hazard := dependencies.hazard(network, needed):
                raise UserError.of(hazard)
            route.is_safe = True
        await self._wait_for_gateways({network: route})
        await self._replace(self.local | {network: route})

    async def remove(self, network: IPNetwork) -> None:
        """Remove a route. Raises UserError if that cannot be stored."""
        await self._replace({other: route for other, route in self.local.items() if other != network})

    async def set_signed(self, routes: dict[IPNetwork, Route]) -> None:
        """Replace the routes of the mesh file. One that would cut this host off is skipped, and reported."""
        self._host_routes = await asyncio.to_thread(HostRoutes.read)
        for network in routes.keys() & self.routes:
            routes[network].continue_from(self.routes[network])
        with suppress(UserError):  # `_check_safety` tries again
            await self._check(routes)
        # A gateway serves at once. Otherwise two hosts that are each other's gateways would wait for each other.
        served = {network: route for network, route in routes.items() if self._is_gateway(route)}
        self.signed = served | _apart(self.signed, served)
        self._decide()
        await self._wait_for_gateways({network: route for network, route in routes.items() if route.active is None})
        for network in self.local.keys() & self.signed.keys() - routes.keys():
            self.local[network].continue_from(self.signed[network])
        self.signed = routes
        self._decide()
        await self._signed_file.autosave.save_now()

    async def _wait_for_gateways(self, routes: Mapping[IPNetwork, Route]) -> None:
        """Give the preferred gateways time to serve their new routes, because a client does not switch back to them."""
        preferred = {
            network: next(iter(route.gateways.values()))
            for network, route in routes.items()
            if not (self._is_gateway(route) or self._conflict(network))
        }
        await self._gateways.changed.wait_until(
            lambda: not any(self._gateways.fault(peer, network) for network, peer in preferred.items()),
            timeout_s=GATEWAYS_S,
        )

    async def _replace(self, routes: dict[IPNetwork, Route]) -> None:
        before, self.local = self.local, routes
        self._decide()
        await self._local_file.autosave.save_now()
        if error := self._local_file.autosave.problem:
            self.local = before
            self._decide()
            raise error

    async def _watch_host(self) -> None:
        with closing(HostWatch.open(self._host.config.interface, "routes")) as watch:
            while True:
                self._host_routes = await asyncio.to_thread(HostRoutes.read)
                self._reconciler.wake()
                await watch.changed()

    async def _check_safety(self) -> None:
        """Check the routes of the options, and those that were skipped, once this host has joined the mesh."""
        while True:
            await self._reconciler.passes.wait_until(
                lambda: self._host.peers.own_address and self._unchecked(self.routes)
            )
            with suppress(UserError):  # the tunnel service reports a device that cannot be read
                await self._check(self.routes)
            self._reconciler.wake()
            await asyncio.sleep(RESYNC_S)

    def _unchecked(self, routes: Mapping[IPNetwork, Route]) -> dict[IPNetwork, Route]:
        return {network: route for network, route in routes.items() if self._needs_check(network, route)}

    async def _check(self, routes: Mapping[IPNetwork, Route]) -> None:
        """Find out which of these routes would cut this host off. Raises UserError if the tunnels cannot be read."""
        needed = await dependencies.find(self._host, kernel=self._kernel) if self._unchecked(routes) else {}
        for network, route in self._unchecked(routes).items():
            self._hazards[network] = dependencies.hazard(network, needed)
            route.is_safe = self._hazards[network] is None

    async def _reconcile(self) -> None:
        self._decide()

    def _decide(self) -> None:
        self.routes = _apart(self.local, self.signed) | self.signed
        for route in self.local.values():
            route.gateways = {name: self._gateways.find(name, before=peer) for name, peer in route.gateways.items()}
        for network, route in self.routes.items():
            route.had_own_route |= self._is_gateway(route) and bool(self._host_routes.interfaces(network))
        decisions = [self._decide_route(network, route) for network, route in self.routes.items()]
        table = tuple(routed for routed, _ in decisions)
        for routed, status in decisions:
            if status != self.statuses.get(routed.network):
                log(INFO, Event.ROUTE_CHANGED, reason=str(status))
        self.statuses = {routed.network: status for routed, status in decisions}
        self.problems = [problem for network in self.routes for problem in self._problems_of(network)]
        self.problems += self._shadowed()
        self._host.peers.routes.set(table)
        self._gateways.publish([routed.network for routed in table if routed.role == "gateway"])
        used = (self.routes[routed.network] for routed in table if routed.role == "client")
        peers = frozenset(peer for route in used for peer in route.gateways.values() if peer)
        self._gateways.watch(peers - {self._host.identity.name})
        self._local_file.update(self.local)
        self._signed_file.update(self.signed)

    def _shadowed(self) -> Iterable[Problem]:
        """Report the local routes that have no effect because of the mesh file, unless they say the same."""
        for network in self.local.keys() - _apart(self.local, self.signed).keys():
            if not (network in self.signed and self.local[network].has_gateways_of(self.signed[network])):
                signed = next(other for other in self.signed if overlap(network, other))
                how = (
                    "start without its --route"
                    if self.local[network].is_option
                    else f"run `weavemesh route remove {network}`"
                )
                sentence = f"this host's own route to {network} has no effect, because the mesh file routes {signed}"
                yield codes.ROUTE_SHADOWED(sentence, remedy=f"{how}, or change the mesh file", subject=str(network))

    def _sources(self, network: IPNetwork) -> tuple[Source, ...]:
        local = self.local.get(network)
        sources: list[Source] = ["mesh file"] if network in self.signed else []
        if local is not None and local.has_gateways_of(self.routes[network]):
            sources.append("option" if local.is_option else "local")
        return tuple(sources)

    def _decide_route(self, network: IPNetwork, route: Route) -> tuple[RoutedNetwork, RouteStatus]:
        gateways = {self._gateways.title(name): peer for name, peer in route.gateways.items()}
        names, peers = tuple(gateways), tuple(gateways.values())
        sources = self._sources(network)
        status = partial(
            RouteStatus,
            network=str(network),
            gateways=names,
            peers=peers,
            is_option="option" in sources,
            sources=sources,
        )
        if self._serves(network, route):
            interfaces = self._host_routes.interfaces(network)
            return RoutedNetwork(network, "gateway", interfaces=interfaces), status(state="serving")
        if (conflict := self._conflict(network)) or not route.is_safe:
            hazard = self._hazards.get(network)
            reason = conflict or (hazard.sentence if hazard else "it is not checked yet")
            return RoutedNetwork(network, "skipped"), status(state="skipped", reason=reason)
        others = {name: peer for name, peer in gateways.items() if peer != self._host.identity.name}
        faults = {name: self._gateways.fault(peer, network) for name, peer in others.items()}
        usable = {others[name]: name for name, fault in faults.items() if fault is None}
        # A change resets open connections. So a gateway stays until it fails and another one works.
        if route.active not in usable and (usable or route.active not in peers):
            route.active = next(iter(usable), None)
        return RoutedNetwork(network, "client", route.active), status(
            state="active" if usable else "no-gateway",
            gateway=usable.get(route.active),
            reason=", ".join(f"{name} {fault}" for name, fault in faults.items() if fault),
        )

    def _problems_of(self, network: IPNetwork) -> Iterable[Problem]:
        route, status = self.routes[network], self.statuses[network]
        if self._is_gateway(route) and (outage := self._outage(network, route)):
            sentence = f"this host cannot be a gateway to {network}: {outage}"
            yield codes.GATEWAY_WITHDRAWN(sentence, remedy="restore its link and its route", subject=str(network))
        elif status.state == "no-gateway":
            remedy = "check that a gateway runs, and see `weavemesh route list` there"
            yield codes.NO_GATEWAY(str(status), remedy=remedy, subject=str(network))
        elif self._needs_check(network, route) and (hazard := self._hazards.get(network)):
            yield hazard

    def _is_gateway(self, route: Route) -> bool:
        return self._host.identity.name in route.gateways.values()

    def _outage(self, network: IPNetwork, route: Route) -> str | None:
        return self._host_routes.outage(network, needs_own_route=route.had_own_route)

    def _serves(self, network: IPNetwork, route: Route) -> bool:
        return self._is_gateway(route) and self._outage(network, route) is None

    def _needs_check(self, network: IPNetwork, route: Route) -> bool:
        return not (route.is_safe or self._serves(network, route) or self._conflict(network))

    def _conflict(self, network: IPNetwork) -> str | None:
        if any(overlap(network, mesh) for mesh in self._host.pool.networks()):
            return "it overlaps the mesh's range"
        if self._host.config.node and (service := dependencies.api_service()) and service in network:
            return f"its API server is at {service}"
        return self._host_routes.conflict(network)


def _apart(routes: Mapping[IPNetwork, Route], others: Mapping[IPNetwork, Route]) -> dict[IPNetwork, Route]:
    """Return the routes that overlap none of the others."""
    return {network: route for network, route in routes.items() if not any(overlap(network, other) for other in others)}
