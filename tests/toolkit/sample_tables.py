"""A sample of each nftables table that the agent makes, with every feature turned on."""

import re
import socket
from ipaddress import IPv4Address, ip_address, ip_interface, ip_network

from msgspec.structs import replace

from gossip import PeerName
from weavemesh.access.devices.expiry import Expiry
from weavemesh.access.devices.expiry_rules import with_expiries
from weavemesh.access.devices.rules import DeviceFilter
from weavemesh.access.kubelets import table as kubelets
from weavemesh.access.kubelets.requests import ForwardedKubelet
from weavemesh.access.nodes.table import NodeFilter
from weavemesh.base.types import Endpoint
from weavemesh.containers.dns import fallback, redirect
from weavemesh.containers.docker import bridge_addresses, bridge_ports
from weavemesh.containers.multicast import plan, reports
from weavemesh.containers.multicast.all_members import HostMembers
from weavemesh.containers.multicast.model import Member
from weavemesh.containers.multicast.own_pods import Pod
from weavemesh.containers.pods import service_nat
from weavemesh.containers.pods.model import GATEWAY_IPV4, PodAddress
from weavemesh.containers.pods.packet_filter import PodFilter, Sources
from weavemesh.containers.pods.port_table import Ports, Publisher
from weavemesh.linux import claims
from weavemesh.linux.firewalls.host_ports import HostPorts
from weavemesh.linux.firewalls.needed_packets import Traffic
from weavemesh.linux.firewalls.transit_table import Interfaces, Transit
from weavemesh.linux.netlink import nfqueue
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.counters import CounterNames
from weavemesh.mesh.connectivity.relay_server import relay_nftables
from weavemesh.mesh.connectivity.relay_server.relay import End
from weavemesh.mesh.directory.model import Description, Entry, NamedPort, PublishedPort
from weavemesh.mesh.guard import table as guard
from weavemesh.mesh.guard.bypass import Bypass, Server
from weavemesh.mesh.guard.exits import Exits
from weavemesh.mesh.guard.node_rules import NodeRules
from weavemesh.mesh.peers.ipv6 import embedded_address, embedded_network
from weavemesh.mesh.peers.routes import LocalPrefix, RoutedNetwork
from weavemesh.operations.metrics import traffic_table
from weavemesh.operations.mirror import rules as mirror
from weavemesh.operations.mirror.devices import Exit
from weavemesh.policy import model
from weavemesh.policy.domains import table as domains
from weavemesh.policy.enforce.compiled import CompiledPolicies
from weavemesh.policy.enforce.gate import gate_chains, gate_maps
from weavemesh.policy.enforce.own_host import OwnHost
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.selector import Requirement, Selector

INTERFACES = ("wm0", "wmcast", "wmvweb", "wmvdb", "wmm0a200046", "wmm0a200046-in", "wmm0a200046-out")
"""The interfaces that the samples need."""
AWKWARD = ("tcp", "9", "10.0.0.1", "1h", "dead.beef", "a b", 'x"\n}; y', "é" * 300, "a-", "fe80", "e1/2")
"""Names that nft could take for a keyword, a number, an address or the end of a string."""

_PREFIX = ip_network("fd12:3456:789a::/64")
_RANGE = ip_network("10.32.0.0/12")
MESH = _RANGE, embedded_network(_PREFIX, _RANGE)
HOST, WEB, DB, FAR = (
    PodAddress(ipv4, embedded_address(_PREFIX, ipv4))
    for ipv4 in map(IPv4Address, ("10.32.0.1", "10.32.0.2", "10.32.0.3", "10.40.0.2"))
)
_OUTSIDE = ip_address("192.0.2.1"), ip_address("2001:db8::1")
_ELSEWHERE = ip_address("198.51.100.7"), ip_address("2001:db8:1::7")
_PUBLISHED = PublishedPort("tcp", "0.0.0.0", 8080, 80, 2), PublishedPort("sctp", "2001:db8::1", 8080, 80)
_DOCKER = Description("c0ffee", bridged=("172.18.0.2/16", "fd00:18::2/64"))
_SUBNETS = "192.0.2.0/24", "192.0.2.128/25", "192.0.2.9/32", "2001:db8::/64", "fe80::/10", "fe80::1/128"
_EXITS = Exits(interfaces=("eth0", "ppp0"), subnets=_SUBNETS, routers=_SUBNETS)
_BYPASS = Bypass(
    exits=_EXITS,
    addresses=("10.33.0.5", *map(str, _OUTSIDE)),
    servers=(Server("10.33.0.1"), Server("10.33.0.2", "udp", 53), Server("10.34.0.0/16", "udp", 67, 68)),
    ssh_ports=(22,),
    client_networks=("10.35.0.0/24",),
)


def routes():
    for role, texts in {
        "client": ("172.20.0.0/14", "2001:db8:2::/48"),
        "gateway": ("192.168.1.0/24", "2001:db8:3::/48"),
        "inside": ("192.168.2.7/32", "2001:db8:4::/63"),
    }.items():
        for network in map(ip_network, texts):
            if role == "client":
                local = LocalPrefix(next(network.subnets(4)), "eth0.7")
                yield RoutedNetwork(network, role, PeerName("far"), (network,), exceptions=(local,))
            else:
                yield RoutedNetwork(network, role, paths=(LocalPrefix(network, "eth0"),))


def destinations():
    ranges = tuple(guard.Protected(str(network), ((str(network), "cni0"),)) for network in MESH)
    protected = guard.Destinations(
        tunnel="wm0", ranges=ranges, routed=tuple(guard.of_routes(routes())), bypass=_BYPASS, spares_bridged=True
    )
    exceptions = (prefix for routed in protected.routed for prefix, _ in routed.exceptions)
    protected = replace(protected, exits=dict.fromkeys(exceptions, _EXITS))
    return replace(protected, node=NodeRules(port=6783, far=("172.22.0.12", "fd22::12")))


def pod_filters():
    """Return the filter of a host with a current kernel, and that of an exposed host with fewer modules."""
    pods = PodFilter(
        mesh=MESH,
        interface="wm0",
        bridges=("cni0",),
        control_port=6783,
        routes=tuple(routes()),
        has_devices=True,
        has_node_networks=True,
        resets_unrouted=True,
        own_blocks=MESH,
        running=(WEB,),
        just_removed=(DB,),
        spares_bridged=True,
        bypass=_BYPASS,
    )
    sources = Sources(by_interface={"wmvweb": WEB}, delegated=(DB,))
    return pods, replace(pods, exposed=HOST, without_default_route=(WEB,), sources=sources, can_reject=False)


async def samples():
    """Return two lists of tables. The second has the variants that cannot exist together with those of the first."""
    protected, (pods, exposed) = destinations(), pod_filters()
    held = domains.TableSpec(
        mesh=MESH,
        tunnel="wm0",
        resolvers=frozenset(_ELSEWHERE),
        held=frozenset(WEB.all()),
        queue=await nfqueue.statement(claims.DOMAINS_QUEUE.value),
        bridged=frozenset(ip_interface(text).ip for text in _DOCKER.bridged),
    )
    closed = Interfaces(frozenset({"eth0", "tcp", "9", "br0", "ethé", "a-name-of-15-ch"}), frozenset({"tun0"}))
    transit = Transit(families={4: closed, 6: closed}, bridges=frozenset({"br0"}), delegated=frozenset({"cni0"}))
    names = {"port": 653, "domains": ("weave.local", "corp.example"), "names": ("www.example.com",), "mesh": MESH}
    first = [
        protected.table(with_nodes=True),
        pods.table(),
        held.table(),
        transit.table(),
        HostPorts(
            Traffic(interface="wm0", mesh=MESH, has_dns=True, host_ports=(22,)),
            {(4, "tcp"): (range(80, 81),), (6, "sctp"): (range(2**16),)},
        ).table(),
        fallback.table(ip_address("127.0.0.53"), **names),
        redirect.table({GATEWAY_IPV4: 653, HOST.ipv4: 654}, tunnel="wm0"),
        service_nat.table(MESH, WEB.all(), tunnel="wm0"),
        Ports(HOST, (Publisher("web", WEB, _PUBLISHED),)).table(),
        bridge_addresses.table([_DOCKER], bridges=["br-0123456789ab"]),
        bridge_ports.table({"veth01": list(map(ip_interface, _DOCKER.bridged))}, known=["veth01"]),
        reports.table(),
        _devices(),
        _mirror(),
        _relay(),
        _traffic(),
        *_kubernetes(),
        *_policies(is_enforced=True),
    ]
    second = [
        protected.table(at_boot=True),
        exposed.table(),
        replace(held, has_fib=False).table(),
        fallback.table(_ELSEWHERE[0], **names),
        *_policies(is_enforced=False),
    ]
    return first, second


def _devices():
    chains = DeviceFilter(
        mesh=MESH,
        tunnel="wm0",
        address=HOST.ipv4,
        is_node=True,
        routes=tuple(routes()),
        with_internet=[DB.ipv4],
        non_public=list(map(ip_network, ("10.0.0.0/8", "fc00::/7"))),
    ).chains()
    sets = tuple(
        nft.Set(f"{name}{version}", (kind,), 1)
        for name in ("containers", "hosts")
        for version, kind in nft.ADDRESS_TYPES.items()
    )
    expiries = {DB.ipv4: Expiry(not_before=1_700_000_000, at=4_000_000_000)}
    chains += tuple(gate_chains(claims.DEVICE_GATE, claims.DEVICE_GATE_MARK))
    table = nft.Table(claims.DEVICES.name, chains, tuple(gate_maps(DB.all())), sets=sets)
    return with_expiries(table, expiries, mesh=MESH)


def _mirror():
    name = "wmm0a200046"
    exit_ = Exit(name, socket.if_nametoindex(name), socket.if_nametoindex(f"{name}-in"), f"{name}-out")
    copying = [
        mirror.Copying(" ".join(AWKWARD), link, socket.if_nametoindex(link), exit_, port)
        for link, port in (("wmvweb", None), ("wmvdb", ("tcp", 80)))
    ]
    return mirror.table(copying, has_egress=True)


def _relay():
    directions = {}
    for number, (own, peer) in enumerate(zip(_OUTSIDE, _ELSEWHERE, strict=True)):
        ends = [End(Endpoint(peer + side, 6783), Endpoint(own, 6790), 6791) for side in (0, 1)]
        directions |= {0x67000001 + 2 * number: tuple(ends), 0x67000002 + 2 * number: tuple(reversed(ends))}
    return relay_nftables._table(directions)


def _traffic():
    blocks = dict(zip(ip_network("10.40.0.0/13").subnets(4), AWKWARD, strict=False))
    blocks[embedded_network(_PREFIX, ip_network("10.40.0.0/24"))] = "eu/west"
    outside = dict.fromkeys(map(ip_network, ("0.0.0.0/0", "::/0", "172.20.0.0/16", *_ELSEWHERE)), "eu/west")
    namespaces = {HOST.ipv4 + number: name for number, name in enumerate(AWKWARD)} | {WEB.ipv6: "shop"}
    far = traffic_table.FarSide(blocks, outside=outside)
    return traffic_table.table(far, namespaces, tunnel="wm0", names=CounterNames())


def _kubernetes():
    pairs = dict(zip(FAR.all(), _ELSEWHERE, strict=True))
    forwarded = [ForwardedKubelet(node="far", address=str(pairs[mesh]), mesh_address=str(mesh)) for mesh in pairs]
    yield kubelets.table(forwarded, own=dict(zip(HOST.all(), _OUTSIDE, strict=True)), tunnel="wm0")
    block = ip_network("10.40.0.0/22")
    yield NodeFilter(
        mesh=MESH,
        tunnel="wm0",
        port=6783,
        far=_ELSEWHERE,
        own=_OUTSIDE,
        members=(block, embedded_network(_PREFIX, block)),
        node_addresses=pairs,
        api_servers=[Endpoint(address, 6443) for address in _ELSEWHERE],
    ).table()


def _app(name):
    return Selector((Requirement("app", "In", (name,)),))


def _all_policies():
    ports = model.PortRange("udp", 53, 53), model.PortRange("udp", 80, 89), model.PortRange("sctp", 9, 9)
    ports += model.PortRange("tcp"), model.PortName("http")
    blocks = "0.0.0.0/0", "10.1.0.0/16", "10.2.0.0/15", "10.4.0.1/32", "::/0", "2001:db8::/32", "2001:db8::/33"
    peers = *map(model.Network, blocks), model.Network("10.0.0.0/8", ("10.9.0.0/24",)), model.Nodes(_app("9"))
    peers += tuple(model.Pods(_app(name), name) for name in AWKWARD)
    names = model.Domains(("example.com", "*.example.com", "_sip.9.example", ".".join(4 * ["a" * 60])))
    for tier, action in (("admin", "pass"), ("admin", "deny"), ("namespace", "accept")):
        rules = model.Rule(action, peers[-3:] if tier == "admin" else peers, ports), model.Rule(action, peers[:1], ())
        egress = *rules, model.Rule("accept", (names, model.Resolvers()), ports[:1])
        yield model.Policy(f"{tier}-{action}", model.Pods(namespace=""), rules, egress, tier)
    for name in AWKWARD:
        yield model.Policy(name, model.Pods(namespace=""), (model.Rule(ports=ports[:1]),))
    yield model.HostPolicy("servers", model.NO_PODS, (model.Rule(ports=ports[:1]),), hosts=model.Hosts())


def _policies(*, is_enforced):
    """Yield the table of the policies, and the two tables of multicast."""
    policies = model.Policies(tuple(_all_policies()), {}, (model.Node("far", {"app": "9"}, ("192.0.2.9",)),))
    named = (NamedPort("http", "UDP", 80),)
    own = {
        WEB.ipv4: Entry(WEB.ipv4, " ".join(AWKWARD), "container", ports=named, description=_DOCKER),
        DB.ipv4: Entry(DB.ipv4, "db", "container", is_described=False),
    }
    far = {FAR.ipv4: Entry(FAR.ipv4, "far", "pod", "tcp", {"app": "tcp"}, named)}
    rules = PolicyRules(is_enforced=is_enforced, has_counters=True)
    rules.set_mesh(MESH)
    rules.set_policies(policies)
    groups = tuple(ip_address(text).packed for text in ("239.1.1.1", "ff05::1234"))
    hosts = {}
    for name, entries in ((PeerName("host"), own), (PeerName("far"), far)):
        rules.set_pods(name, list(entries.values()))
        block = ip_network((min(entries), 24), strict=False)
        members = tuple(Member(address, slot, groups) for slot, address in enumerate(entries))
        hosts[name] = HostMembers(name, block[1], (block,), members, 1400, entries)
    rules.set_own(own)
    rules.set_own_host(OwnHost(id="host", tunnel="wm0", addresses=(HOST.ipv4,), proxied=frozenset(_PUBLISHED)))
    rules.set_resolvers(frozenset(_ELSEWHERE))
    rules.set_noisy((ip_network("10.40.0.0/24"),))
    table = rules.table()
    yield table
    facts = plan.Facts(
        own=hosts["host"],
        hosts=hosts,
        pods=[Pod(link, socket.if_nametoindex(link), 1400, pod) for link, pod in (("wmvweb", WEB), ("wmvdb", DB))],
        compiled=CompiledPolicies(policies, MESH, own, rules.numbers, table.groups),
        prefix=_PREFIX,
        vxlan=socket.if_nametoindex("wmcast"),
    )
    yield from plan.Planner(interface="wm0", is_enforced=is_enforced).tables(facts)


def refuses_missing_devices(machine):
    """Return whether the kernel refuses a `netdev` chain whose interface does not exist."""
    table = 'table netdev wm { chain one { type filter hook ingress device "wm-missing" priority 0; }; }'
    return bool(machine.run("nft", "--check", table, check=False).returncode)


def chains_and_sets(machine):
    """Return the text of each chain and set, by table and name. Their order in the listing does not matter."""
    tables = re.findall(
        r"^table (\w+ \S+) \{.*?\n(.*?)^\}", machine.nft("-s", "list ruleset"), re.DOTALL | re.MULTILINE
    )
    return {
        name: dict(re.findall(r"^\t(\w+ \S+) \{(.*?)^\t\}", body, re.DOTALL | re.MULTILINE)) for name, body in tables
    }
