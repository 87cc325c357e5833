"""The compiled rules for a host give each packet the evaluator's verdict, and never touch what comes from outside."""

from ipaddress import ip_address, ip_network

from hypothesis import given
from hypothesis import strategies as st

from tests.toolkit.nft_evaluator import Packet, verdict
from weavemesh.linux.nftables.counters import Labels, labels_of
from weavemesh.mesh.directory.model import DEVICE_LABEL, Description, Entry
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.enforce.own_host import OwnHost
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Policies
from weavemesh.policy.twins import with_twins

MESH = ip_network("10.32.0.0/12"), ip_network("fd32::a20:0/108")
HERE, THERE = IDS = "aaaaaaaaaaaaaaaa", "bbbbbbbbbbbbbbbb"
BRIDGED = "172.18.0.2", "fd18::2"
HOST = Entry(ip_address("10.32.0.1"), "here", "host")
BOX = Entry(
    ip_address("10.32.0.2"),
    "box",
    "container",
    labels={"app": "web"},
    description=Description("id", bridged=("172.18.0.2/16", "fd18::2/64")),
)
ADMIN = {DEVICE_LABEL: "true", "role": "admin"}
CLIENTS = [
    ("wmv1", HERE, BOX),
    ("br-1", HERE, BOX),
    ("wmv2", HERE, Entry(ip_address("10.32.0.3"), "new", "container", is_described=False)),
    ("wmdevices", HERE, Entry(ip_address("10.32.0.4"), "laptop", "container", labels=ADMIN)),
    ("wm0", THERE, Entry(ip_address("10.40.0.1"), "there", "host")),
    ("wm0", THERE, Entry(ip_address("10.40.0.2"), "db", "container", labels={"app": "db", "role": "admin"})),
    ("wm0", THERE, Entry(ip_address("10.40.0.3"), "web-0", "pod", "shop", {"app": "web"})),
]
ADDRESSES = [("10.32.0.1", "fd32::a20:1"), ("192.0.2.1", "2001:db8::1")]
PORTS = [
    ("tcp", 22),
    ("udp", 22),
    ("tcp", 8080),
    ("sctp", 22),
    ("udp", 4789),
    ("tcp", 6783),
    ("tcp", 53),
    ("icmp", None),
]
PEERS = ["role=admin", "app=web", "app=web,!role", "host:*", "host:there", "host:here", "10.40.0.0/30", "0.0.0.0/0"]

rules = st.fixed_dictionaries(
    {"from": st.just("any") | st.lists(st.sampled_from(PEERS), min_size=1, max_size=3, unique=True)},
    optional={"ports": st.sampled_from(["tcp/22", "udp/22", "tcp/8000-9000", ["tcp/22", "sctp/22"]])},
)
written = st.fixed_dictionaries(
    {
        "for": st.sampled_from(["host:*", "host:here", "host:there"]),
        "in": st.sampled_from(["none", "any"]) | st.lists(rules, min_size=1, max_size=3),
    }
)


def table_of(policies):
    compiled = PolicyRules(is_enforced=True, has_counters=True)
    compiled.set_mesh(MESH)
    compiled.set_policies(policies)
    entries = {peer: {entry.address: entry for _, owner, entry in CLIENTS if owner == peer} for peer in IDS}
    compiled.set_pods(HERE, [HOST, *entries[HERE].values()])
    compiled.set_pods(THERE, [*entries[THERE].values()])
    compiled.set_own(entries[HERE])
    compiled.set_own_host(OwnHost(id=HERE, tunnel="wm0", addresses=(HOST.address,)))
    return compiled.table()


def policies_of(documents):
    document = {
        "policies": {f"p{n}": policy for n, policy in enumerate(documents)},
        "hosts": {"here": HERE, "there": THERE},
    }
    return with_twins(Policies(read(document, is_mesh_file=True)), MESH)


@given(st.lists(written, min_size=1, max_size=3), st.sampled_from(ADDRESSES), st.sampled_from(PORTS), st.booleans())
def test_the_kernel_and_the_evaluator_agree_for_each_client(documents, addresses, port, is_ipv6):
    policies, (protocol, number) = policies_of(documents), port
    table, destination = table_of(policies), addresses[is_ipv6]
    protocol = "icmpv6" if is_ipv6 and protocol == "icmp" else protocol
    host = Endpoint(ip_address(destination), HOST, addresses == ADDRESSES[0], owner=HERE)
    for interface, owner, entry in CLIENTS:
        address = ip_address(f"fd32::{entry.address}") if is_ipv6 else entry.address
        client = Endpoint(address, entry, is_mesh=True, owner=owner)
        if client.is_device and not (policies.protecting(HERE) and number in (22, 8080, None)):
            # The devices' own table closes the rest.
            continue
        source = BRIDGED[is_ipv6] if interface == "br-1" else str(address)
        packet = Packet(interface, source, "-", destination, protocol, number or 128)
        if (destination, number) == ("10.32.0.1", 53):
            # Another table translates this address first.
            continue
        decision = evaluate(policies, client, host, protocol, number, "ingress")
        assert (verdict(packet, table) == "accept") == decision.allowed, (interface, entry.name)
        counted = [] if decision.allowed else [Labels("ingress", "(host)", ",".join(decision.policies))]
        assert [*map(labels_of, packet.counted)] == counted
        if interface == "wm0" and host.is_mesh:
            renamed = Packet("wm1", source, "-", destination, protocol, number or 128)
            assert (verdict(renamed, table) == "accept") == decision.allowed
        reply = Packet(interface, source, "-", destination, protocol, number or 129, flags=["reply"])
        assert verdict(reply, table) == "accept"
    assert verdict(Packet("lo", ADDRESSES[0][is_ipv6], "-", destination, protocol, number or 128), table) == "accept"
    for interface, source in (("eth0", ("198.51.100.7", "2001:db8:7::7")), ("br-1", ("172.18.0.9", "fd18::9"))):
        for flags in ([], ["invalid"], ["untracked"]):
            outsider = Packet(interface, source[is_ipv6], "-", destination, protocol, number or 128, flags=flags)
            assert verdict(outsider, table) == "accept"
