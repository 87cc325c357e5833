"""Watches the nodes and their tunnels, and maintains the nftables table that forwards kubelet connections."""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address
from itertools import islice
from typing import Final

from weavemesh.access.kubelets import codes
from weavemesh.access.kubelets.plan import Plan, Tunnel, kubelet_addresses, plan
from weavemesh.access.kubelets.requests import ForwardedKubelet
from weavemesh.access.kubelets.table import table
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Service
from weavemesh.base.types import HOST_IDENT, IPAddress
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.linux import claims
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.linux.wireguard.device import ObservedPeer
from weavemesh.mesh.connectivity.events import TunnelAlive
from weavemesh.mesh.connectivity.probing.probe_service import TunnelEvent, TunnelProbes
from weavemesh.mesh.directory.nodes import NodePeer
from weavemesh.mesh.host import Host
from weavemesh.mesh.tunnel.apply import Kernel

POLL_INTERVAL_S: Final = 10.0
"""Polling interval for the WireGuard device, which does not report new endpoints or expired sessions."""
READ_INTERVAL_S_MIN: Final = 0.5
"""Minimum interval between two reads of the WireGuard device, no matter how often nodes change."""
SESSION_LIFETIME_S: Final = 180.0
"""Lifetime of a WireGuard session (REJECT_AFTER_TIME). WireGuard renews sessions even while no agent is running."""
LISTED_MAX: Final = 3
"""Maximum number of duplicate kubelet addresses that are reported as problems, and maximum number of nodes named in
each problem.
"""


class KubeletService(Service):
    """Redirects connections from this node to other nodes' kubelets through the mesh.

    After the agent restarts, the existing nftables rules stay in place until the list of nodes is known.
    """

    def __init__(
        self,
        host: Host,
        *,
        kernel: Kernel,
        probes: TunnelProbes,
        addresses: PodAddresses,
        refused: Callable[[], set[IPAddress]],
    ) -> None:
        """`refused` returns the addresses in the networks of `--node-network` whose nodes do not accept them."""
        self._host, self._config, self._refused = host, host.config, refused
        self._kernel, self._probes, self._addresses = kernel, probes, addresses
        self._table = NftTableGuard(claims.KUBELETS, kernel=host.kernel)
        self._peers: Mapping[str, NodePeer] = {}
        self._plan = Plan()
        self._direct: set[IPAddress] = set()
        self._reconciler = Reconciler(self._reconcile, interval_s=READ_INTERVAL_S_MIN, resync_s=POLL_INTERVAL_S)
        self._probes.news.watch(self._on_tunnel_update)
        host.nodes.changed.watch(self._reconciler.wake)
        host.peers.routes.nodes_changed.watch(self._reconciler.wake)
        if self._config.node_networks:
            host.directory.extras_changed.watch(lambda _: self._reconciler.wake())

    @property
    def forwarded(self) -> tuple[ForwardedKubelet, ...]:
        """The kubelets whose connections this node redirects to a mesh address."""
        return self._plan.forwarded

    def stop_forwarding(self, address: IPAddress) -> None:
        """Leave a kubelet's address alone from now on, because it works without the mesh."""
        self._direct.add(address)
        self._reconciler.wake()

    async def run(self) -> None:
        if self._config.node is None:
            return
        if self._config.forward_kubelets:
            await supervision.supervise(self._table.run, self._reconciler.run)
        else:
            self._table.declare(None)
            await self._table.run()

    async def status(self) -> Mapping[str, object]:
        return {"kubelets": self._plan.forwarded}

    def status_lines(self) -> Iterable[tuple[str, str]]:
        nodes = {kubelet.node for kubelet in self._plan.forwarded}
        return [("Kubelets", f"{len(nodes)} through the mesh")] if nodes else []

    async def problems(self) -> Iterable[Problem]:
        return (*self._table.problems, *islice(self._shared_addresses(), LISTED_MAX))

    def _shared_addresses(self) -> Iterator[Problem]:
        for address, names in self._plan.shared.items():
            nodes = abridged(names, at_most=LISTED_MAX)
            clients = "`kubectl logs` and `kubectl exec`"
            if address in self._host.peers.routes.nodes:
                clients = "this node and its pods"
            yield codes.NODE_ADDRESS_SHARED(
                f"the nodes {nodes} have the same address {address}, so {clients} reach at most one of them",
                remedy="give each node its own address, or delete the Node object of a machine that is gone",
                subject=str(address),
            )

    def _on_tunnel_update(self, update: TunnelEvent) -> None:
        if isinstance(update, TunnelAlive) and update.is_first:
            self._reconciler.wake()

    async def _reconcile(self) -> None:
        # The tunnel service already reports a WireGuard device that cannot be read.
        with suppress(UserError, OSError):
            await self._refresh()

    async def _refresh(self) -> None:
        own_mesh, nodes = self._addresses.address_of(HOST_IDENT), self._host.nodes.nodes
        if nodes is None or own_mesh is None:
            return
        device = await self._kernel.observe(with_routes=False)
        local = await self._kernel.host_addresses()
        self._peers = self._host.nodes.confirmed({name: node.peer for name, node in nodes.items()})
        own_node = nodes.get((self._config.node or "").partition("/")[2])
        own_kubelet = kubelet_addresses(own_node) if own_node else []
        refused = self._refused()
        carried = self._host.peers.routes.nodes.keys() - refused
        self._plan = plan(
            nodes,
            tunnels=dict(self._working_tunnels(device.peers if device and device.up else ())),
            direct={*local, *own_kubelet, *self._direct, *carried},
            mesh=self._addresses.mesh(),
            before=self._plan,
            refused=refused,
        )
        own: dict[IPAddress, IPAddress] = {
            mesh_address: address
            for mesh_address in own_mesh.all()
            for address in own_kubelet
            if address.version == mesh_address.version and address in local
        }
        self._table.declare(table(self._plan.forwarded, own=own, tunnel=self._config.interface))

    def _working_tunnels(self, observed: Iterable[ObservedPeer]) -> Iterator[tuple[str, Tunnel]]:
        """Yield the node name and tunnel of each node whose tunnel works.

        A tunnel with a valid WireGuard session is considered working even if its probes go unanswered, because the
        node's agent may be down.
        """
        by_key = {peer.public_key: peer for peer in observed}
        by_name: dict[str, ObservedPeer | None] = {
            peer.name: by_key.get(peer.public_key) for peer in self._host.peers.known()
        }
        for node, peer in self._peers.items():
            tunnel, health = by_name.get(peer.name), self._probes.health(peer.name)
            if tunnel is None or tunnel.endpoint is None:
                continue
            if (health and health.is_alive) or time.time() - (tunnel.last_handshake or 0) < SESSION_LIFETIME_S:
                addresses = tuple(map(ip_address, filter(None, (peer.ipv4, peer.ipv6))))
                yield node, Tunnel(endpoint=tunnel.endpoint.address, mesh_addresses=addresses)
