"""A host with an uplink, an sshd and a current kernel, and what its agent would tell that kernel.

The services of `sample_agent` make all that they can. The methods here stand in for the services that need sockets or
real interfaces, and call the same builders.
"""

import tempfile
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, ip_address, ip_interface, ip_network
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from msgspec.structs import replace

from gossip import PeerName
from tests.toolkit.waiting import let_tasks_run
from tests.unit.weavemesh.sample_agent import ULA, forever, returning, running_agent
from weavemesh.base.types import PublicKey
from weavemesh.containers.dns import fallback, redirect
from weavemesh.containers.multicast import reports
from weavemesh.containers.pods.model import GATEWAY_IPV4, host_ifname
from weavemesh.linux.claims import PREFIX
from weavemesh.linux.firewalls.transit_table import Interfaces, Transit
from weavemesh.linux.host_view import role_of
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.routing_rules import RoutingRule
from weavemesh.linux.netlink.rtnetlink import LOCAL_TABLE, MAIN_TABLE, KernelRoute
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.peers.peer import PlannedPeer
from weavemesh.mesh.tunnel import plan as tunnel_plan
from weavemesh.mesh.tunnel.apply import Kernel

RANGE = ip_network("10.32.0.0/12")
OWN_BLOCK = ip_network("10.32.0.0/14")
RESOLVER = ip_address("198.51.100.53")
MTU = 1420
_KERNEL, _DEFAULT_TABLE = 2, 253
_KERNEL_RULES = tuple(
    RoutingRule(version=version, priority=priority, table=table, is_ours=False)
    for version in (4, 6)
    for priority, table in ((0, LOCAL_TABLE), (32766, MAIN_TABLE), (32767, _DEFAULT_TABLE))
    if (version, table) != (6, _DEFAULT_TABLE)
)


@asynccontextmanager
async def sample_host(addresses, *, routers, **config):
    """Run the agent of a host that has these `addresses` on each interface, and its `routers` behind eth0."""
    with tempfile.TemporaryDirectory(prefix="wm-") as path, pytest.MonkeyPatch.context() as patch:
        patch.setattr("tests.unit.weavemesh.sample_pool.UNIVERSE", RANGE)
        for name in ("KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"):
            patch.delenv(name, raising=False)
        for name, stand_in in {
            "access.overlap.service.host_resolvers": lambda: frozenset({RESOLVER}),
            "containers.pods.service_nat.APPLY_DEADLINE_S": 60,
            "linux.netlink.nfqueue.PacketQueue": MagicMock(),
            "linux.netlink.sockets.open_socket": _refuse_socket,
            "linux.nftables.kernel_features.missing": tuple,
            "linux.nftables.kernel_features._version": lambda: (6, 12),
            "linux.nftables.ruleset.check": lambda *_, **__: None,
            "linux.resolv_conf.host_resolvers": lambda: frozenset({RESOLVER}),
            "policy.domains.follower.APPLY_S": 60,
            "policy.domains.follower.PacketLog": MagicMock(),
            "policy.domains.follower._send_heartbeat": lambda: None,
            "policy.domains.reader.Reader.hold": forever,
            "policy.domains.reader.Reader.read": forever,
            # The generation in the connection mark counts updates, whose number depends on the machine's speed.
            "policy.enforce.rules._GENERATIONS": 1,
        }.items():
            patch.setattr(f"weavemesh.{name}", stand_in)
        async with running_agent(Path(path), **config) as agent:
            yield SampleHost(agent, addresses, routers)


def _refuse_socket(_protocol):
    raise AssertionError("the listings must not depend on this machine's kernel")


class SampleHost:
    def __init__(self, agent, addresses, routers):
        self.agent, self.services, self.config = agent, agent.services, agent.host.config
        self.pods = agent.services["PodService"].addresses
        self.tables, self.rules = [], [*_KERNEL_RULES]
        """These and `routes` are complete after `finish`."""
        self.peers = {}
        """The directory entries of each peer."""
        self._addresses = {ip_interface(text): name for name, texts in addresses.items() for text in texts}
        self._add_own_networks(map(ip_address, routers))
        agent.patch.setattr(rtnetlink, "in_thread", returning())
        directory, own_users = agent.host.directory, agent.host.directory.users
        agent.patch.setattr(directory, "hosts", lambda: (agent.host.identity.name, *self.peers))
        agent.patch.setattr(directory, "users", lambda peer: self.peers.get(peer) or own_users(peer))
        agent.host.peers.set_ranges({agent.host.identity.name: (OWN_BLOCK,)})
        agent.patch.setattr(agent.host.pool.allocator, "owned", lambda _: (OWN_BLOCK,))

    @property
    def interfaces(self):
        """The name of each interface, by index."""
        return {link.index: link.name for link in self.agent.kernel.links()}

    def index(self, name):
        """Return the index of an interface, which exists from now on."""
        return self.agent.kernel.add_link(name)

    def add_peer(self, name, block, **containers):
        """Add a peer that owns `block`, with containers that have these labels. Return its peer name."""
        peer, block, peers = PeerName(name), ip_network(block), self.agent.host.peers
        kind, namespace = ("pod", "shop") if self.config.node else ("container", "")
        self.peers[peer] = (
            Entry(block[1], name, "host"),
            *(Entry(block[2 + n], pod, kind, namespace, containers[pod]) for n, pod in enumerate(containers)),
        )
        peers.set_ranges({**peers.ranges, peer: (block,)})
        self.agent.host.directory.users_changed.notify(peer, None)
        return peer

    async def add_container(self, name, address, **labels):
        """Attach a container or a pod, and return the name of its attachment."""
        ident = f"weavemesh/{name}/eth0"
        await self.pods.allocate(ident, (IPv4Address(address),), deadline_s=60)
        self.pods.publish(ident, name, labels)
        self.routes += (rtnetlink.host_route(ip, self.index(host_ifname(ident))) for ip in self.addresses_of(ident))
        return ident

    def addresses_of(self, ident):
        return self.pods.address_of(ident).all()

    def add_transit(self, *versions):
        """The agent has enabled forwarding in these address families."""
        closed = Interfaces(frozenset(name for name in self._addresses.values() if role_of(name) == "own"))
        self.tables.append(Transit(families=dict.fromkeys(versions, closed)).table())

    def add_tunnel_routes(self, desired):
        kernel = SimpleNamespace(_require_index=lambda: self.index(desired.interface))
        self.routes += (Kernel._kernel_route(kernel, route) for route in desired.routes)
        # The kernel adds a route for each IPv6 address of an interface.
        for address in (address for address in desired.addresses if address.version == 6):
            index = self.index(desired.interface)
            self.routes.append(KernelRoute(address.network, "unicast", MAIN_TABLE, index, None, 256, _KERNEL))

    async def start(self, name):
        service = self.services[name]
        self.agent.start(service)
        await service.ready()
        await let_tasks_run()
        return service

    async def finish(self):
        """Add what every host has, and wait until the services have applied their tables."""
        await self._plan_own_traffic()
        self._plan_tunnel()
        self._add_dns()
        self.tables.append(reports.table())
        await self.services["DomainService"].open()
        domains = await self.start("DomainService")
        await self.services["Enforcer"].wait_applied()
        await domains._follower.wait_applied()
        await domains._follower._guard.wait_applied()
        await self.services["PodService"].serving()
        self.agent.host.readiness.finish("ready")
        await self.services["PodService"].update_filter()
        await self.services["PodService"].wait_filtered()
        # The letter in the name of the policies' table depends on how often it was replaced.
        self.tables += (replace(table, name=PREFIX + name) for name, table in self.agent.tables.items())

    def _add_own_networks(self, routers):
        kernel = self.agent.kernel
        kernel.flush()
        del kernel.interfaces["eth9"]
        for address, name in self._addresses.items():
            kernel.add_address(name, address)
        for router in routers:
            kernel.add_route("eth0", "0.0.0.0/0" if router.version == 4 else "::/0", via=router)
        kernel.held_rules = _KERNEL_RULES
        self.routes = kernel.held_routes

    async def _plan_own_traffic(self):
        overlap = self.services["OverlapService"]
        overlap._ssh_ports = (22,)
        planned = await overlap._plan()
        self.rules += planned.rules
        self.routes += planned.routes

    def _plan_tunnel(self):
        host = self.agent.host
        keys = {name: PublicKey(name.encode().ljust(32)) for name in self.peers}
        inputs = tunnel_plan.PlanInput(
            interface=self.config.interface,
            mtu=MTU,
            listen_port=self.config.port,
            name=host.identity.name,
            private_key=None,
            public_key=None,
            address=host.peers.own_address,
            universe=RANGE,
            ula_prefix=ULA,
            ranges=host.peers.ranges,
            peers=tuple(PlannedPeer(name, key, None, ()) for name, key in keys.items()),
            routed=tuple(host.peers.routes),
            nodes=host.peers.routes.nodes,
            shadowed=host.peers.routes.shadowed,
        )
        self.add_tunnel_routes(tunnel_plan.plan(inputs))

    def _add_dns(self):
        port, addresses = redirect.SOCKET_PORTS[0], (GATEWAY_IPV4, self.agent.host.peers.own_address)
        self.tables.append(redirect.table(dict.fromkeys(addresses, port), tunnel=self.config.interface))
        if self.config.node is None:
            domains, mesh = (self.config.dns_domain,), self.pods.mesh()
            self.tables.append(fallback.table(RESOLVER, port=port, domains=domains, names=(), mesh=mesh))
