"""The compiled rules give unicast and multicast packets the verdicts that the text of the Kubernetes API demands."""

from dataclasses import replace
from ipaddress import ip_address, ip_network
from random import Random

import pytest

from tests.toolkit.nft_evaluator import Packet, assert_verdicts, verdict
from tests.toolkit.policy_cases import IPV6_PREFIX, POD_ADDRESSES, cases
from tests.toolkit.policy_clusters import ClusterGenerator
from tests.toolkit.policy_evaluator import Connection, is_allowed, is_allowed_by
from tests.toolkit.policy_packets import CONNECTIONS
from tests.toolkit.policy_product import entries_of, policies_of
from weavemesh.containers.multicast import device
from weavemesh.containers.multicast.all_members import HostMembers
from weavemesh.containers.multicast.model import Member
from weavemesh.containers.multicast.own_pods import Pod
from weavemesh.containers.multicast.plan import Facts, Planner
from weavemesh.containers.pods.model import PodAddress
from weavemesh.linux.nftables import messages
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.expressions import number
from weavemesh.mesh.directory.model import Description, Entry
from weavemesh.policy.domains.table import TableSpec
from weavemesh.policy.enforce.compiled import CompiledPolicies
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.model import Pods, Policies, Policy, PortRange, Rule

MESH = ip_network("10.32.0.0/12"), ip_network("fd32::a20:0/108")
GROUPS = "239.1.1.1", "ff05::1"
PODS = [Pod(f"wmv{index}", index, 1420, PodAddress(*map(ip_address, pair))) for index, pair in enumerate(POD_ADDRESSES)]


def compiled(policies, own, rules=None):
    rules = rules or PolicyRules(is_enforced=True)
    rules.set_mesh(MESH)
    rules.set_policies(policies)
    rules.set_pods("here", [*filter(None, own.values())])
    rules.set_own(own)
    return rules


def pods_of(cluster):
    return {entry.address: entry for entry in entries_of(cluster).values()}


def random_cluster(seed):
    return replace(ClusterGenerator(Random(seed), POD_ADDRESSES).cluster(), answers={})


def passes(table, connection, **fields):
    protocol, port = connection.protocol.lower(), connection.port or 0
    return (
        verdict(Packet("wmv1", connection.client, "wmv2", connection.server, protocol, port, **fields), table)
        == "accept"
    )


def test_each_case_holds_even_for_connections_that_earlier_policies_allowed():
    rules, marks = None, {}
    for case in cases():
        rules = compiled(policies_of(case.cluster), pods_of(case.cluster), rules)
        for connection, expected in case.expected.items():
            mark = marks.setdefault((rules.table() and rules.table().marks_epoch, connection), {"ct": bytes(4)})
            for _packet in range(2):
                assert passes(rules.table(), connection, marks=mark) == expected, (case.name, connection)


def test_neither_unknown_labels_nor_untracked_packets_evade_a_denial():
    for case in cases():
        policies, pods = policies_of(case.cluster), pods_of(case.cluster)
        rules = compiled(policies, pods)
        for connection in (connection for connection, expected in case.expected.items() if not expected):
            assert not passes(compiled(policies, pods, rules).table(), connection, flags=["invalid"]), (
                case.name,
                connection,
            )
            for end, other in ((connection.client, "ingress"), (connection.server, "egress")):
                if entry := entries_of(case.cluster).get(end):
                    is_remote = (
                        not is_allowed_by(case.cluster, connection, other) and connection.client != connection.server
                    )
                    own = {address: pod for address, pod in pods.items() if pod != entry}
                    table = compiled(policies, own if is_remote else own | {entry.address: None}, rules).table()
                    assert not passes(table, connection), (case.name, connection)


def test_random_policies_are_enforced():
    for seed in range(15):
        cluster = random_cluster(seed)
        table = compiled(policies_of(cluster), pods_of(cluster)).table()
        for connection in Random(seed).sample(CONNECTIONS, 40):
            assert passes(table, connection) == is_allowed(cluster, connection), (seed, connection)


def test_connections_are_marked_as_allowed_by_new_rules_only_when_those_are_complete():
    closed = Policies((Policy("closed", Pods(namespace=""), ingress=(), egress=()),))
    table = compiled(closed, {PODS[0].address.ipv4: Entry(PODS[0].address.ipv4, "db", "container")}).table()
    last = {chain.name for chain in table.chains if chain.changes_last}
    assert last >= {"ingress", "egress", "allowed-in", "allowed-out"}
    old, new = (
        nft.Table(table.name, (nft.Chain("last", ((end,),), changes_last=True),)) for end in (nft.DROP, nft.ACCEPT)
    )
    assert [*messages.additions(old, new)] == [*messages.additions(old, old)]
    assert [*messages.removals(old, new)] != [*messages.removals(old, old)]


def test_egress_rules_also_hold_for_bridges_dns_and_neighbour_discovery():
    docker = Description("id", bridged=("172.18.0.2/16", "fd18::2/64"))
    container = Entry(PODS[0].address.ipv4, "db", "container", description=docker)
    egress = Rule(ports=(PortRange("tcp", 53, 53),)), Rule(peers=())
    policies = Policies((Policy("dns-over-tcp", Pods(namespace=""), ingress=(), egress=egress),))
    addresses = {"db": POD_ADDRESSES[0], "bridged": ("172.18.0.2", "fd18::2"), "out": ("192.0.2.7", "2001:db8::7")}
    rows = """
        drop   br0  bridged > eth0 out
        drop   br0  bridged > eth0 out invalid
        drop   br0  bridged > -    172.18.0.1
        accept br0  bridged > br0  172.18.0.3
        drop   wmv1 db      > -    out
        drop   wmv1 db      > -    169.254.1.1 udp/53
        drop   wmv1 db      > eth0 out tcp/53 untracked
        drop   wmv1 db      > -    out udp/53 untracked
        accept wmv1 db      > -    out tcp/53 untracked
        drop   eth0 out     > wmv1 db
        drop   wmv1 db      > eth0 2001:db8::7 icmpv6/135 untracked
        drop   eth0 out     > wmv1 db reply
    """
    rules = compiled(policies, {container.address: container})
    # The next generation is 0, which an unmarked connection must not seem to have.
    rules._generation = -1
    for noisy in ((), MESH[:1]):
        rules.set_noisy(noisy)
        for flood in ("", " flood"):
            assert_verdicts(rows.strip().replace("\n", f"{flood}\n"), rules.table(), addresses=addresses)


def multicast_tables(cluster, planner):
    """Return the tables of a host on which all pods have joined both groups."""
    policies, pods = policies_of(cluster), pods_of(cluster)
    rules, groups = compiled(policies, pods), tuple(ip_address(group).packed for group in GROUPS)
    snapshot = CompiledPolicies(policies, MESH, pods, rules.numbers, getattr(rules.table(), "groups", {}))
    own = HostMembers(
        "here", MESH[0][1], (), tuple(Member(pod.address.ipv4, pod.index, groups) for pod in PODS), 1420, pods
    )
    hosts = {"here": own, "there": HostMembers("there", ip_address("10.33.0.1"), (ip_network("10.33.0.0/24"),))}
    return planner.tables(Facts(own=own, hosts=hosts, pods=PODS, compiled=snapshot, prefix=IPV6_PREFIX, vxlan=99))


def receivers(table, packet):
    assert verdict(packet, table) == "drop"
    delivered = []
    for _, ethernet in packet.copies:
        assert verdict(replace(packet, iif=device.NAME, ethernet=ethernet, copies=delivered), table) == "drop"
    return [pod for pod in PODS if number(pod.index) in dict(delivered)]


def test_a_group_member_receives_only_what_could_be_sent_to_its_own_address():
    planner = Planner(interface="wm0", is_enforced=True)
    for seed in range(20):
        cluster, is_ipv6 = random_cluster(seed), seed % 2
        _, table = multicast_tables(cluster, planner)
        addresses = {pod: POD_ADDRESSES[pod.index][is_ipv6] for pod in PODS}
        for (sender, source), port in zip(addresses.items(), (80, 81, 82, 80, 81, None), strict=True):
            protocol = "UDP" if port else "ICMP"
            allowed = (pod for pod in PODS if is_allowed(cluster, Connection(source, addresses[pod], protocol, port)))
            packet = Packet(sender.link, source, "-", GROUPS[is_ipv6], protocol.lower(), port or 0)
            assert receivers(table, packet) == [pod for pod in allowed if pod != sender], (seed, source)
        assert not receivers(table, Packet("wmv0", addresses[PODS[1]], "-", GROUPS[is_ipv6], "udp"))


@pytest.mark.parametrize(
    ("header", "prefix"), [(b"\x08\0" + bytes(12), ""), (b"\x86\xdd" + bytes(8), "fd32::")], ids=[4, 6]
)
def test_multicast_is_admitted_only_from_the_host_that_owns_its_source(header, prefix):
    table, _ = multicast_tables(random_cluster(0), Planner(interface="wm0", is_enforced=True))
    owned, foreign = (bytes(20) + header + ip_address(prefix + source).packed for source in ("10.33.0.7", "10.33.1.7"))
    packet = Packet("wm0", "10.33.0.1", "-", "10.32.0.1", "udp", 6785, sport=785, ttl=255, payload=owned)
    assert verdict(packet, table) == "accept"
    wrong = {"payload": foreign, "source": "10.33.0.7", "iif": "wmv1", "ttl": 254, "sport": 1024, "flags": ["flood"]}
    for name, value in wrong.items():
        assert verdict(replace(packet, **{name: value}), table) == "drop", name


def test_only_real_responses_of_resolvers_can_add_addresses_to_a_domain():
    addresses = {"pod": POD_ADDRESSES[0], "dns": POD_ADDRESSES[1], "other": POD_ADDRESSES[2]}
    held, resolvers = (frozenset(pod.address.all()) for pod in PODS[:2])
    # The verdict `drop` stands for the agent's queue, and the element of `alive` for its heartbeat.
    table = TableSpec(mesh=MESH, tunnel="wm0", resolvers=resolvers, held=held, queue=nft.DROP, has_fib=False).table()
    table = nft.Table(table.name, table.chains, (nft.set_of("alive", nft.INET_SERVICE, [53]), *table.maps[1:]))
    rows = """
        drop   wm0 dns   > wmv1 pod udp/999 sport=53 reply
        accept wm0 dns   > wmv1 pod udp/999 sport=53
        accept wm0 dns   > wmv1 pod udp/999 sport=53 untracked
        accept wm0 other > wmv1 pod udp/999 sport=53 reply
    """
    assert_verdicts(rows, table, addresses=addresses)
