"""Follows the nodes, and maintains the nftables table and the routes that carry their addresses."""

import asyncio
import os
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from typing import Final

from gossip import PeerName
from weavemesh.access.nodes import saved
from weavemesh.access.nodes.plan import Plan, listed_addresses, plan
from weavemesh.access.nodes.report import Report
from weavemesh.access.nodes.requests import TunnelledNode
from weavemesh.access.nodes.table import NodeFilter
from weavemesh.access.routes import host_routes
from weavemesh.access.routes.decision import HostNetworks
from weavemesh.base import api_server, state_files, supervision
from weavemesh.base.autosave import Autosave
from weavemesh.base.errors import UserError
from weavemesh.base.grace import Finding
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Service
from weavemesh.base.types import Endpoint, IPAddress, IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.codes import ROUTE_FAILED
from weavemesh.linux.failures import problem_of
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh import dependencies
from weavemesh.mesh.directory.model import NodeAddresses
from weavemesh.mesh.directory.nodes import NodePeer
from weavemesh.mesh.host import Host
from weavemesh.mesh.peers.ipv6 import embedded_network

INTERVAL_S: Final = 0.2
"""Minimum interval between two plans, each of which covers all nodes."""
LOOKUP_INTERVAL_S: Final = 30.0
"""Interval at which the addresses of the API server, the proxy and the resolvers are looked up again."""


class NodeService(Service):
    """Carries connections to the nodes in the other networks of `--node-network` through the mesh.

    The rules stay in the kernel while no agent runs. Without the option, the service removes them.
    """

    def __init__(self, host: Host) -> None:
        self._host, self._config = host, host.config
        self._own_node = (host.config.node or "").partition("/")[2]
        self._networks = host.config.node_networks if host.config.node else ()
        self._saved = host.folder.load(state_files.NODES, saved.Saved) if self._networks else None
        self._autosave = Autosave(
            lambda: state_files.NODES.encode(self._saved), partial(host.folder.write, state_files.NODES)
        )
        self._autosave.mark_loaded()
        self._table = NftTableGuard(claims.NODES, kernel=host.kernel)
        self._reconciler = Reconciler(self._reconcile, interval_s=INTERVAL_S)
        self._report = Report(host)
        self._plan: Plan | None = None
        """The last plan that the kernel has accepted."""
        self._own_networks = HostNetworks()
        self._is_host_changed = True
        self._needed: dependencies.Dependencies = {}
        self._configured_api_servers: Collection[IPAddress] = ()
        if self._saved is not None:
            host.nodes.restore(self._saved.peers)
            # The kernel has kept the rules, so the other nodes must not take a restart for a refusal.
            if own := self._saved.nodes.get(self._own_node):
                self._report.announce(listed_addresses(own, self._networks))
        host.nodes.changed.watch(self._reconciler.wake)
        host.peers.watch(self._reconciler.wake)
        self._table.replaced.watch(self._reconciler.wake)

    async def open(self) -> None:
        if self._networks:
            await self._look_up()

    async def run(self) -> None:
        if self._networks:
            loops = self._reconciler.run, self._table.run, self._autosave.run, self._watch_host, self._keep_looking_up
            try:
                await supervision.supervise(*loops)
            finally:
                await self._autosave.save_now()
        elif self._config.node is not None:
            await self._remove()

    async def ready(self) -> None:
        """Plan with the stored nodes, or the first configuration of the tunnel would remove their addresses."""
        if self._saved is not None:
            await self._reconciler.wait_attempted()

    def has_rules(self) -> bool:
        """Return whether the kernel has the rules for the nodes, or needs none. The first rules need the API server."""
        return self._plan is not None or not self._networks

    def refused(self) -> set[IPAddress]:
        """Return the addresses that this node sends into the tunnel, but that their nodes do not accept."""
        return self._report.refused()

    async def status(self) -> Mapping[str, object]:
        peers = self._host.peers.routes.nodes
        tunnelled = self._plan.tunnelled.items() if self._plan else ()
        nodes = (TunnelledNode(node=node, address=str(address), peer=peers.get(address)) for address, node in tunnelled)
        return {"node_addresses": tuple(nodes)}

    def status_lines(self) -> Iterable[tuple[str, str]]:
        peers = {peer for peer in self._host.peers.routes.nodes.values() if peer is not None}
        return [("Nodes", f"{len(peers)} through the mesh, at all ports")] if peers else []

    async def problems(self) -> Iterable[Finding]:
        return (
            *self._reconciler.problems,
            *self._table.problems,
            *self._autosave.unstored("the nodes"),
            *self._report.problems(),
        )

    async def _watch_host(self) -> None:
        await self._host.viewer.follow(self._on_host_changed, networks=lambda: self._networks)

    def _on_host_changed(self) -> None:
        self._is_host_changed = True
        self._reconciler.wake()

    async def _keep_looking_up(self) -> None:
        while True:
            await asyncio.sleep(LOOKUP_INTERVAL_S)
            await self._look_up()

    async def _look_up(self) -> None:
        self._needed = await dependencies.resolvers_and_proxy(self._config)
        self._configured_api_servers = await dependencies.configured_api_server()
        self._reconciler.wake()

    async def _reconcile(self) -> Iterable[Problem]:
        problems: list[Problem] = []
        if self._is_host_changed:
            self._is_host_changed = False
            try:
                await self._follow_host()
            except OSError as error:
                self._is_host_changed = True
                problems.append(problem_of(ROUTE_FAILED, "adding the routing rule for other nodes", error))
        nodes = self._host.nodes.nodes
        if nodes is not None:
            await self._follow_nodes(nodes)
        elif self._saved is not None:
            await self._follow_nodes(self._saved.nodes)
        return problems

    async def _follow_host(self) -> None:
        self._own_networks = await asyncio.to_thread(host_routes.read, self._host.viewer, self._networks)

    async def _follow_nodes(self, nodes: Mapping[str, NodeAddresses]) -> None:
        before = self._saved or saved.Saved(nodes={})
        peers = self._host.nodes.confirmed({name: node.peer for name, node in nodes.items()})
        api_servers = tuple(self._api_servers()) or tuple(map(Endpoint.parse, before.api_servers))
        planned = plan(
            nodes,
            own_node=self._own_node,
            networks=self._networks,
            host=self._own_networks,
            needed=self._needed,
            holders={ip_address(address): name for address, name in before.holders.items()},
        )
        peer_at = {address: peers.get(node or "") for address, node in planned.tunnelled.items()}
        wanted = NodeFilter(
            mesh=self._host.pool.networks(),
            tunnel=self._config.interface,
            port=self._config.port,
            far=planned.tunnelled.keys(),
            own=planned.own,
            members=tuple(self._blocks(peers.values())),
            node_addresses={
                in_mesh: address for in_mesh, address in _by_mesh_address(peer_at) if address not in planned.unrouted
            },
            api_servers=api_servers,
        )
        self._host.guard.set_nodes(wanted.far, api_port=self._host.nodes.api_port)
        self._table.declare(wanted.table(), is_stale=wanted.missed_nat)
        # The rules come first, because they limit what a node may send from its address.
        if await self._table.wait_attempted():
            self._host.guard.release_nodes()
            self._host.peers.routes.set_nodes(
                {address: PeerName(peer.name) if peer else None for address, peer in peer_at.items()}
            )
            self._report.update(planned)
            if planned.tunnelled.keys() - (self._plan or Plan()).tunnelled.keys():
                await self._table.delete_stale()
            self._plan = planned
        self._saved = saved.Saved(
            nodes=nodes,
            peers=peers,
            holders={str(address): name for address, name in planned.holders.items()},
            api_servers=tuple(server.text() for server in api_servers),
        )
        if self._saved != before:
            self._autosave.changed(is_urgent=True)

    def _api_servers(self) -> Iterator[Endpoint]:
        """Yield where the agent reaches the API server: at its configured address, or else behind the Service."""
        nodes = self._host.nodes
        addresses: Iterable[IPAddress] = self._configured_api_servers
        port = api_server.configured_port(os.environ)
        if api_server.configured_host(os.environ) is None:
            addresses, port = map(ip_address, nodes.api_servers), nodes.api_port
        yield from (Endpoint(address, port) for address in sorted(addresses, key=str) if port)

    def _blocks(self, peers: Iterable[NodePeer]) -> Iterator[IPNetwork]:
        prefix = self._host.pool.ula
        for peer in peers:
            for block in self._host.peers.owned(PeerName(peer.name)):
                yield block
                if prefix is not None:
                    yield embedded_network(prefix, block)

    async def _remove(self) -> None:
        # The file has no effect without the table.
        with suppress(OSError, UserError):
            await asyncio.to_thread(self._host.folder.remove, state_files.NODES)
        self._table.declare(None)
        await self._table.run()


def _by_mesh_address(peer_at: Mapping[IPAddress, NodePeer | None]) -> Iterator[tuple[IPAddress, IPAddress]]:
    """Yield each node's mesh address with its InternalIP of the same address family."""
    for address, peer in peer_at.items():
        if peer is not None and (in_mesh := peer.ipv4 if address.version == 4 else peer.ipv6):
            yield ip_address(in_mesh), address
