"""Three typical hosts. The docstring of each heads its golden file."""

import inspect
import json
from ipaddress import ip_address, ip_interface, ip_network
from pathlib import Path

import msgspec

from tests.golden.ip_text import route_lines, rule_lines
from tests.golden.nft_text import ruleset_text
from tests.golden.sample_host import MTU, OWN_BLOCK, sample_host
from tests.unit.weavemesh.sample_agent import ULA
from weavemesh.access.devices.expiry import Expiry
from weavemesh.access.devices.requests import ADD_DEVICE
from weavemesh.access.kubelets import table as kubelets
from weavemesh.access.kubelets.requests import ForwardedKubelet
from weavemesh.access.routes import gateways
from weavemesh.access.routes.requests import ADD_ROUTE
from weavemesh.base.host_port import RELAY_PORTS
from weavemesh.base.types import Endpoint, PublicKey
from weavemesh.containers.docker import bridge_addresses, bridge_ports
from weavemesh.containers.multicast import plan as multicast
from weavemesh.containers.multicast.all_members import HostMembers
from weavemesh.containers.multicast.model import Member
from weavemesh.containers.multicast.own_pods import Pod
from weavemesh.containers.pods.model import host_ifname
from weavemesh.linux.firewalls.host_ports import HostPorts
from weavemesh.linux.firewalls.needed_packets import Traffic
from weavemesh.mesh.connectivity.relay_server import relay_nftables
from weavemesh.mesh.connectivity.relay_server.relay import End
from weavemesh.mesh.directory.model import Description, NodeAddresses, PodDetails, PublishedPort
from weavemesh.mesh.directory.nodes import ClusterNodes, NodePeer
from weavemesh.mesh.peers.ipv6 import embedded_address
from weavemesh.operations.mirror import rules as mirror
from weavemesh.operations.mirror.devices import Exit
from weavemesh.policy.sources import Source

REGENERATE = "make golden"
OFFICE = "192.168.1.0/24"
_UPLINK = {"eth0": ("192.0.2.1/24", "2001:db8::1/64")}
_ROUTERS = "192.0.2.254", "2001:db8::fe"
_DATABASE = {"for": "app=db", "in": [{"from": "app=web", "ports": "tcp/5432"}]}
_SERVERS = {"for": "host:*", "in": [{"from": "weavemesh.io/device", "ports": "tcp/22"}]}
_PROVIDERS = {
    "apiVersion": "policy.networking.k8s.io/v1alpha2",
    "kind": "ClusterNetworkPolicy",
    "metadata": {"name": "providers"},
    "spec": {
        "tier": "Admin",
        "priority": 10,
        "subject": {"pods": {"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": "web"}}}},
        "egress": [
            {"action": "Accept", "to": [{"namespaces": {}}]},
            {
                "action": "Accept",
                "to": [{"domainNames": ["api.example.com"]}],
                "protocols": [{"tcp": {"destinationPort": {"number": 443}}}],
            },
            {"action": "Deny", "to": [{"networks": ["0.0.0.0/0", "::/0"]}]},
        ],
    },
}


async def docker_host():
    """A plain Docker host with the containers web (10.32.0.2) and db (10.32.0.3), both on docker_gwbridge too.

    A policy lets only app=web connect to db, and db connect nowhere.
    The only peer (10.40.0.0/13) has another web, and is the gateway to 192.168.1.0/24.
    """
    bridges = {"docker0": ("172.17.0.1/16",), "docker_gwbridge": ("172.18.0.1/16",)}
    async with sample_host(_UPLINK | bridges, routers=_ROUTERS) as host:
        gateway = host.add_peer("gateway", "10.40.0.0/13", web={"app": "web"})
        announced = {(gateway, gateways.ATTACHMENT): OFFICE.encode()}
        host.agent.patch.setattr(host.agent.host.directory, "attachment", lambda *key: announced.get(key, b""))
        await host.services["RouteService"].set_signed({OFFICE: {"gateway": gateway}})
        host.services["PolicySources"].apply([{"policies": {"database": {**_DATABASE, "out": "none"}}}])
        details = {}
        for number, name in enumerate(("web", "db"), start=2):
            details[name] = Description(
                name, "docker", bridged=(f"172.18.0.{number}/16",), isolated=(f"172.18.0.{number}/16",)
            )
            ident = await host.add_container(name, f"10.32.0.{number}", app=name)
            host.agent.host.directory.set_description(ident, details[name])
        host.tables.append(bridge_addresses.table(details.values(), bridges=["docker_gwbridge"]))
        host.tables.append(bridge_ports.table({"veth0db": [*map(ip_interface, details["db"].bridged)]}, known=None))
        # Docker has enabled forwarding for IPv4.
        host.add_transit(6)
        await host.finish()
    return host


async def gateway_host():
    """The gateway to 192.168.1.0/24 on eth1, with the containers web (10.32.0.2) and db (10.32.0.3).

    It has the devices laptop (10.32.0.4) and phone (10.32.0.5, with --internet), and relays between its two peers.
    A policy lets only app=web connect to db. Both containers and a peer's web (10.40.0.2) have joined 239.1.1.1.
    Another policy closes the host itself, except for ssh from devices.
    It runs firewalld, whose default zone opens tcp/443. Podman publishes web's port 80 as 8080, and as [::1]:8081.
    """
    async with sample_host(_UPLINK | {"eth1": ("192.168.1.1/24",)}, routers=_ROUTERS) as host:
        agent = host.agent
        host.add_peer("left", "10.40.0.0/13", web={"app": "web"})
        host.add_peer("right", "10.36.0.0/14")
        await agent.ask(ADD_ROUTE, network=OFFICE, gateways=(agent.host.identity.name,))
        host.services["PolicySources"].apply([{"policies": {"database": _DATABASE}}])
        host.services["PolicySources"].set_signed([{"policies": {"servers": _SERVERS}}])
        idents = [await host.add_container(name, f"10.32.0.{n}", app=name) for n, name in enumerate(("web", "db"), 2)]
        ports = PublishedPort("tcp", "0.0.0.0", 8080, 80), PublishedPort("tcp", "::1", 8081, 80)
        host.pods.publish_ports(idents[0], ports, container_id="web")
        await (await host.start("PublishedPorts")).finish_pod(None, None)
        for name in ("laptop", "phone"):
            key = PublicKey(name.encode().ljust(32)).text()
            await agent.ask(ADD_DEVICE, name=name, public_key=key, has_internet=name == "phone", endpoint="192.0.2.1")
        devices = host.services["DeviceService"]._tunnel
        host.add_tunnel_routes(devices._plan())
        # The table's sets follow the directory with a delay.
        expiries = {devices.saved.devices["phone"].address: Expiry(not_before=1_700_000_000, at=4_000_000_000)}
        firewall = devices._firewall
        await firewall.apply(
            is_enabled=True, with_internet=firewall._with_internet, expiries=expiries, gated=firewall._gated
        )
        host.add_transit(4, 6)
        traffic = Traffic(interface="wm0", mesh=agent.host.pool.networks(), has_dns=True, host_ports=(22,))
        host.tables.append(HostPorts(traffic, {(version, "tcp"): (range(443, 444),) for version in (4, 6)}).table())
        host.tables.append(_relay("198.51.100.7", "203.0.113.7"))
        await host.finish()
        host.tables += _multicast(host, idents)
    return host


async def node():
    """A Kubernetes node with the pods shop/web (10.32.0.2) and shop/db (10.32.0.3). The latter is mirrored.

    A policy lets web connect only to pods and to api.example.com.
    The node far (10.40.0.0/13) has 172.22.0.12, in another --node-network.
    The node edge (10.36.0.0/14) has 192.168.7.13, behind NAT and in none, so only its kubelet is reached.
    It serves metrics. The other nodes have not said where they are.
    """
    networks = ip_network("172.21.0.0/16"), ip_network("172.22.0.0/16")
    uplink = {"eth0": ("172.21.0.11/16",)}
    options = {"node": "cluster/near", "node_networks": networks, "metrics_addr": Endpoint.parse("0.0.0.0:6782")}
    async with sample_host(uplink, routers=["172.21.0.1"], **options) as host:
        agent = host.agent
        host.add_peer("far", "10.40.0.0/13", web={"app": "web"})
        host.add_peer("edge", "10.36.0.0/14")
        policies = (msgspec.Raw(json.dumps(_PROVIDERS)),)
        source = Source(policies, namespaces={"shop": {}}, resolvers=("10.96.0.10",))
        await agent.services["PolicyService"].set_cluster_policies(source)
        await host.add_container("shop/web", "10.32.0.2")
        database = await host.add_container("shop/db", "10.32.0.3")
        await agent.host.directory.set_pods(PodDetails("shop", name, {"app": name}, ()) for name in ("web", "db"))
        await (await host.start("ServiceNat")).finish_pod(None, None)
        await _list_nodes(host, near="172.21.0.11", far="172.22.0.12", edge="192.168.7.13")
        forwarded = [ForwardedKubelet(node="edge", address="192.168.7.13", mesh_address="10.36.0.1")]
        own = {agent.host.peers.own_address: ip_address("172.21.0.11")}
        host.tables.append(kubelets.table(forwarded, own=own, tunnel=host.config.interface))
        host.tables.append(_mirror(host, database, "shop/db to 10.40.0.2"))
        await (await host.start("TrafficService"))._reconciler.wait_attempted()
        await host.finish()
    return host


HOSTS = {"docker-host": docker_host, "gateway": gateway_host, "node": node}


def _relay(*addresses):
    local = Endpoint(ip_address("192.0.2.1"), RELAY_PORTS[0])
    first, second = (End(Endpoint(ip_address(address), 6783), local) for address in addresses)
    return relay_nftables._table(dict(zip(relay_nftables._MARKS, ((first, second), (second, first)), strict=False)))


def _multicast(host, idents):
    def members(name, blocks, own, *entries):
        groups = (ip_address("239.1.1.1").packed,)
        joined = tuple(Member(entry.address, slot, groups) for slot, entry in enumerate(entries))
        return HostMembers(name, own, blocks, joined, MTU, {entry.address: entry for entry in entries})

    mesh = host.agent.host
    own = members(mesh.identity.name, (OWN_BLOCK,), mesh.peers.own_address, *map(mesh.directory.own, idents))
    peers = {
        peer: members(peer, mesh.peers.owned(peer), far.address, *pods) for peer, (far, *pods) in host.peers.items()
    }
    links = {host_ifname(ident): host.pods.address_of(ident) for ident in idents}
    facts = multicast.Facts(
        own=own,
        hosts={own.peer: own, **peers},
        pods=[Pod(link, host.index(link), MTU, address) for link, address in links.items()],
        compiled=host.services["Enforcer"].compiled,
        prefix=ULA,
        vxlan=host.index("wmcast"),
    )
    return multicast.Planner(interface=host.config.interface, is_enforced=True).tables(facts)


def _mirror(host, ident, display_name):
    name, link = "wmm0a280002", host_ifname(ident)
    exit_ = Exit(name, host.index(name), host.index(f"{name}-in"), f"{name}-out")
    host.index(exit_.veth)
    return mirror.table([mirror.Copying(display_name, link, host.index(link), exit_)], has_egress=True)


async def _list_nodes(host, **addresses):
    """Tell the agent the cluster's nodes. It has confirmed their peers, and the API server runs on its own node."""
    table, service = host.agent.host.nodes, await host.start("NodeService")
    in_mesh = {peer: entries[0].address for peer, entries in host.peers.items()}
    table.restore({peer: NodePeer(peer, str(ip), str(embedded_address(ULA, ip))) for peer, ip in in_mesh.items()})
    own = host.agent.host.identity.name
    nodes = {
        name: NodeAddresses(peer=name if name in in_mesh else own, internal=(address,), addresses=(address,))
        for name, address in addresses.items()
    }
    table.set_nodes(ClusterNodes(nodes=nodes, api_servers=(addresses["near"],), api_port=6443))
    await service._reconciler.wait_attempted()


def path_of(name):
    return Path(__file__).with_name(f"{name}.txt")


def listing(name, host):
    """Return the content of a host's golden file."""
    head = f"{inspect.getdoc(HOSTS[name])}\n\n`{REGENERATE}` writes this file, from the host in hosts.py."
    lines = [f"# {line}".rstrip() for line in head.splitlines()]
    for version in (4, 6):
        rules = (rule for rule in host.rules if rule.version == version)
        routes = (route for route in host.routes if route.destination.version == version)
        lines += "", f"$ ip -{version} rule", *rule_lines(rules)
        lines += "", f"$ ip -{version} route show table all", *route_lines(routes, interfaces=host.interfaces)
    return "\n".join((*lines, "", "$ nft list ruleset", ruleset_text(host.tables, interfaces=host.interfaces)))
