"""Handles API requests that add, list and remove routes, and reports the routes in the status."""

import asyncio
import socket
from collections.abc import Iterable, Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_network
from math import inf
from typing import Final

from gossip import PeerName
from weavemesh.access.routes import requests
from weavemesh.access.routes.codes import NO_GATEWAY, ROUTE_SHADOWED
from weavemesh.access.routes.gateways import Gateways
from weavemesh.access.routes.report import public_route_warnings
from weavemesh.access.routes.router import Router
from weavemesh.access.routes.saved import Route
from weavemesh.base import node_remedies, supervision
from weavemesh.base.autosave import warnings
from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import with_node_note
from weavemesh.base.problem import Problem, by_severity, without_consequences
from weavemesh.base.request import Changed, Nothing
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import HOST_IDENT, IPNetwork, overlap
from weavemesh.config.routes import check_addition, parse_gateways, parse_network
from weavemesh.containers.pods.service import PodService
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink import conntrack
from weavemesh.linux.resolv_conf import host_resolvers
from weavemesh.mesh.host import Host
from weavemesh.mesh.peers.routes import RoutedNetwork
from weavemesh.mesh.tunnel.service import TunnelService

APPLY_TIMEOUT_S: Final = 15.0
_CHANGE_FILE: Final = with_node_note("change that file, and run `weavemesh apply FILE`", node_remedies.MESH_FILE)


class RouteService(Service):
    """Handles the API requests that add, list and remove routed networks."""

    def __init__(self, host: Host, *, gateways: Gateways, tunnels: TunnelService, pods: PodService) -> None:
        self._pool, self._gateways, self._tunnels, self._pods = host.pool, gateways, tunnels, pods
        self._router = Router(host, gateways=gateways, kernel=tunnels.kernel, firewalls=pods.other_filters)
        self._changing = asyncio.Lock()
        self._kernel, self._peers, self._mesh = host.kernel, host.peers, pods.addresses.mesh

    async def open(self) -> None:
        await self._router.open()

    async def run(self) -> None:
        await supervision.supervise(self._router.run, self._restart_moved_flows)

    async def _restart_moved_flows(self) -> None:
        """Delete the conntrack entries of flows that a route change has moved into or out of a tunnel.

        A flow's source NAT is fixed by its first packet, so an active UDP flow would otherwise stay broken.
        """
        table, before = self._peers.routes, _tunnelled(self._peers.routes)
        while True:
            await table.changed.wait_until(lambda: _tunnelled(table) != before)  # noqa: B023
            now = _tunnelled(table)
            with suppress(UserError):
                await self._wait_applied()
            # Ignore errors, because some kernels cannot delete conntrack entries.
            with suppress(OSError):
                await asyncio.to_thread(_delete_stale, self._kernel, before=before, now=now, mesh=self._mesh())
            before = now

    def answers(self) -> Answers:
        return {requests.LIST_ROUTES: self._list, requests.ADD_ROUTE: self._add, requests.REMOVE_ROUTE: self._remove}

    async def status(self) -> Mapping[str, object]:
        return {"routes": self.statuses()}

    def status_lines(self) -> Iterable[tuple[str, str]]:
        troubled = {problem.subject for problem in self._router.problems if problem.code != ROUTE_SHADOWED.name}
        for status in self._router.statuses.values():
            # The problem of a route that carries nothing already says so, and why.
            if status.state in ("active", "serving") or status.network not in troubled:
                yield "Route", status.summary
        behind: dict[IPNetwork, list[str]] = {}
        for resolver in host_resolvers() if self._router.statuses else ():
            if route := self._peers.routes.tunnelled(resolver):
                behind.setdefault(route.network, []).append(str(resolver))
        for network, resolvers in behind.items():
            which = f"{'resolvers' if resolvers[1:] else 'resolver'} {' and '.join(sorted(resolvers))}"
            yield "Note", f"this host reaches its {which} only through a gateway to {network}"

    async def problems(self) -> Iterable[Problem]:
        return (*self._router.problems, *self._router.unstored())

    async def _list(self, _: Nothing) -> tuple[requests.RouteStatus, ...]:
        return self.statuses()

    def statuses(self) -> tuple[requests.RouteStatus, ...]:
        """Return the status of every route on this host."""
        return tuple(self._router.statuses.values())

    def find_gateway(self, name: str) -> PeerName | None:
        """Resolve a host name or peer ID to a member of the mesh. Return None if it matches no host, or several."""
        peer = self._gateways.find_typed(name)
        return peer if peer in self._peers.ranges else None

    async def set_signed(self, wanted: Mapping[str, Mapping[str, PeerName]]) -> None:
        """Replace the routes that come from the mesh file, and wait until they are installed in the kernel.

        Raises UserError if they cannot be installed in time.
        """

        def as_written(routes: Mapping[IPNetwork, Route]) -> dict[IPNetwork, object]:
            return {network: [*route.gateways.items()] for network, route in routes.items()}

        routes = {ip_network(text): Route(gateways=dict(gateways)) for text, gateways in wanted.items()}
        if as_written(routes) != as_written(self._router.signed):
            # Wait until this host has joined the mesh. Only then does it know which addresses it depends on, and so
            # must leave out of the routes.
            await self._pool.wait_until(lambda: self._pool.address_of(HOST_IDENT) is not None, deadline_s=inf)
            async with self._changing:
                await self._router.set_signed(routes)
                await self._wait_applied()

    async def _add(self, request: requests.AddRouteRequest) -> Changed:
        network = parse_network(request.network)
        gateways = {name: self._gateways.find_typed(name) for name in parse_gateways(request.gateways)}
        for name in (name for name, peer in gateways.items() if peer is None):
            suggestion = "".join(f"did you mean {similar}? " for similar in self._gateways.similar(name)[:1])
            raise UserError(
                f"no host of the mesh is called {name!r}, or several are",
                remedy=f"{suggestion}use a name or an ID from `weavemesh status peers`",
            )
        async with self._changing:
            self._refuse_option(network)
            route = Route(gateways=gateways)
            for other, signed in self._router.signed.items():
                if overlap(network, other) and not (network == other and route.has_gateways_of(signed)):
                    raise UserError(f"the mesh file has a different route to {other}", remedy=_CHANGE_FILE)
            check_addition(network, routes=self._router.local.keys() - {network}, mesh=self._pool.networks())
            await self._router.add(network, route, ssh_connection=request.ssh_connection)
            await self._wait_applied()
            of_route = (problem for problem in self._router.problems if problem.subject == str(network))
            problems = by_severity(without_consequences(of_route))
            # This problem includes the route's status.
            summary = next((problem for problem in problems if problem.code == NO_GATEWAY.name), None)
            others = (str(problem) for problem in problems if problem != summary)
            public = () if self._peers.own_name in gateways.values() else public_route_warnings([network])
            return Changed(sentences=(str(summary or self._router.statuses[network]), *others, *public))

    async def _remove(self, request: requests.RemoveRouteRequest) -> Changed:
        network = parse_network(request.network)
        async with self._changing:
            self._refuse_option(network)
            if network in self._router.signed and network not in self._router.local:
                raise UserError(f"the route to {network} comes from the mesh file", remedy=_CHANGE_FILE)
            if network not in self._router.local:
                raise UserError(
                    f"this host has no route to {network}", remedy="`weavemesh route list` shows its routes"
                )
            await self._router.remove(network)
            await self._wait_applied()
        sentence = f"this host's route to {network} is removed"
        if network in self._router.signed:
            sentence = f"this host's own route to {network} is removed; the mesh file still has one"
        return Changed(sentences=(sentence, *warnings(self._router.unstored())))

    def _refuse_option(self, network: IPNetwork) -> None:
        if (route := self._router.local.get(network)) and route.is_option:
            raise UserError(
                f"the route to {network} comes from --route or WEAVEMESH_ROUTE",
                remedy="run `weavemesh set --unset route`, then `weavemesh stop` and `weavemesh up`; or change the "
                "DaemonSet",
            )

    async def _wait_applied(self) -> None:
        try:
            async with asyncio.timeout(APPLY_TIMEOUT_S):
                await asyncio.gather(self._tunnels.settle(), self._pods.update_filter())
        except TimeoutError:
            raise UserError("the change is stored, but not applied yet", remedy="see `weavemesh status`") from None


def _tunnelled(routes: Iterable[RoutedNetwork]) -> frozenset[IPNetwork]:
    return frozenset(prefix for route in routes for prefix in route.prefixes)


def _delete_stale(
    kernel: HostKernel, *, before: Iterable[IPNetwork], now: Iterable[IPNetwork], mesh: Iterable[IPNetwork]
) -> None:
    """Delete the conntrack entries that a route change has made stale. This call blocks."""
    # A tunnelled prefix may contain addresses of this host, but flows to those take no route.
    own = {entry.packed for entry in kernel.addresses()}
    kernel.delete_connections(
        lambda flow: flow.server not in own and _is_stale(flow, before=before, now=now, mesh=mesh)
    )


def _is_stale(
    connection: conntrack.Connection,
    *,
    before: Iterable[IPNetwork],
    now: Iterable[IPNetwork],
    mesh: Iterable[IPNetwork],
) -> bool:
    """Return whether a route change has moved a flow into or out of the mesh, and its source address no longer fits.

    A flow that began on the new route must keep its entry. Otherwise a late reply would recreate it in reverse, and a
    firewall could drop all further replies. TCP flows are never stale, because a server rejects a new source address.
    """
    if connection.protocol == socket.IPPROTO_TCP:
        return False
    server, source = ip_address(connection.server), ip_address(connection.source)
    was_tunnelled, is_tunnelled = (any(server in prefix for prefix in prefixes) for prefixes in (before, now))
    return was_tunnelled != is_tunnelled and is_tunnelled != any(source in network for network in mesh)
