"""A member gets a real packet to its group exactly if policies allow the same packet to its own address."""

from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address
from itertools import product
from random import Random

import pytest

from tests.toolkit.multicast_packets import BLOCKS, LARGE, TUNNEL, Capture, GroupLab, Packet, frame, ipv6_of, new_tag
from tests.toolkit.policy_cases import POD_ADDRESSES, cases
from tests.toolkit.policy_clusters import PORTS, ClusterGenerator
from tests.toolkit.policy_evaluator import Connection, is_allowed
from tests.toolkit.policy_product import entries_of, judged, policies_of
from tests.toolkit.simulator import each_seed
from weavemesh.containers.multicast.model import SLOTS
from weavemesh.mesh.directory.model import Entry, NamedPort
from weavemesh.policy.model import Pods, Policies, Policy, PortName, PortRange, Rule
from weavemesh.policy.selector import Requirement, Selector

pytestmark = pytest.mark.root

PODS = [ipv4 for ipv4, _ in POD_ADDRESSES]
LISTENERS = [str(BLOCKS[1][100 + number]) for number in range(40)]
GROUPS = ("239.1.1.1", "239.129.1.1", "ff05::1234", "ff05:1::1234")
"""Two of them have the same MAC address."""
EVERYBODY = {pod: (slot, GROUPS) for slot, pod in enumerate(PODS)}
PACKETS = [
    Packet(source, group, protocol, port, size)
    for source, group in product([address for pair in POD_ADDRESSES for address in pair], GROUPS)
    if (":" in source) == (":" in group)
    for protocol, port in [*product(["UDP"], PORTS), ("ICMP", None)]
    for size in (16, LARGE)
]
ROUNDS = 10


@pytest.fixture(scope="module")
def made(module_lab):
    with ExitStack() as stack:
        yield GroupLab(module_lab, stack, PODS, LISTENERS)


@pytest.fixture
def groups(made):
    """Each test begins with the rules that the last one has left."""
    made.restart()
    return made


def _receivers(members, allows, packet):
    addresses = {pod: ipv6_of(pod) if ":" in packet.group else pod for pod in members}
    return [
        pod
        for pod, address in addresses.items()
        if packet.group in members[pod][1] and address != packet.source
        if allows(Connection(packet.source, address, packet.protocol, packet.port))
    ]


def _random_members(rng):
    slots = rng.sample(range(rng.choice((len(PODS), SLOTS))), len(PODS))
    return {pod: (slot, [one for one in GROUPS if rng.random() < 0.7]) for pod, slot in zip(PODS, slots, strict=True)}


class _MostlyUdp(ClusterGenerator):
    def _pick(self, *among):
        udp = [one for one in among if one in ("UDP", "udp")]
        return super()._pick(*among, *udp * 4)


def test_each_case(groups):
    wrong = {}
    for one in cases():
        groups.enforce(policies_of(one.cluster), entries_of(one.cluster), EVERYBODY)
        packets = [packet for packet in PACKETS if packet.group in GROUPS[::2]]
        if differences := groups.wrong(packets, partial(_receivers, EVERYBODY, partial(is_allowed, one.cluster))):
            wrong[one.name] = differences
    assert not wrong, "\n".join(f"{name}: {line}" for name, lines in wrong.items() for line in lines)


@each_seed(2)
def test_random_policies(groups, seed):
    """Policies, labels and members change."""
    rng = Random(seed)
    generator = _MostlyUdp(rng, POD_ADDRESSES)
    cluster = generator.cluster()
    for number in range(ROUNDS):
        other, members = generator.cluster(), _random_members(rng)
        if number % 3:
            cluster = replace(cluster, policies=other.policies)
        if number % 3 != 1:
            cluster = replace(cluster, pods=other.pods)
        if number % 3 or not number:
            policies = policies_of(cluster)
        groups.enforce(policies, entries_of(cluster), members)
        wrong = groups.wrong(PACKETS, partial(_receivers, members, partial(is_allowed, cluster)))
        assert wrong == [], f"round {number} of WEAVEMESH_SEED={seed}: {cluster}"
    for host in groups.hosts:
        assert "chain send" in host.nft("list ruleset")


@each_seed(2)
@pytest.mark.parametrize("state", ["unknown", "undescribed"])
def test_unknown_pods(groups, seed, state):
    """Before a pod's labels are known, it is treated as for connections."""
    generator = _MostlyUdp(Random(seed), POD_ADDRESSES)
    for number, unknown in enumerate(POD_ADDRESSES):
        cluster = generator.cluster()
        entries = {address: entry for address, entry in entries_of(cluster).items() if address not in unknown}
        if state == "undescribed":
            entries = entries_of(cluster, undescribed=unknown)
        groups.enforce(policies_of(cluster), entries, EVERYBODY)
        connections = [
            Connection(client[family], server[family], protocol, port)
            for client, server, family in product(POD_ADDRESSES, POD_ADDRESSES, (0, 1))
            for protocol, port in {(packet.protocol, packet.port) for packet in PACKETS}
        ]
        allows = judged(cluster, connections, **{state: unknown}).get
        wrong = groups.wrong(PACKETS, partial(_receivers, EVERYBODY, allows))
        assert wrong == [], f"round {number} of WEAVEMESH_SEED={seed}: {cluster}"


def _app(*names):
    return Pods(Selector((Requirement("app", "In", names),)), "")


def _entries(apps, ports=None):
    return {
        pod: Entry(IPv4Address(pod), pod, "container", labels={"app": app}, ports=(ports or {}).get(pod, ()))
        for pod, app in apps.items()
    }


def _udp(*numbers):
    return tuple(PortRange("udp", number, number) for number in numbers)


@pytest.mark.parametrize("direction", ["ingress", "egress"])
def test_a_later_fragment_follows_only_a_first_one_of_its_protocol(groups, direction):
    """A kernel numbers the datagrams of each protocol separately."""
    sender, *members = PODS
    only_udp = {direction: (Rule(peers=(_app("all"),), ports=_udp(5000)),)}
    policies = Policies((Policy("udp", _app("all"), **only_udp),))
    groups.enforce(policies, _entries(dict.fromkeys(PODS, "all")), EVERYBODY)
    first, later, foreign = new_tag(), new_tag(), new_tag()
    with groups.in_order():
        for tag, protocol, fragment in ((first, 17, "0007 2000"), (later, 17, "0007 0002"), (foreign, 1, "0007 0002")):
            whole = frame(sender, GROUPS[0], tag, protocol=protocol)
            groups.captures[sender].socket.send(whole[:18] + bytes.fromhex(fragment) + whole[22:])
    assert groups.reached(first) == groups.reached(later) == dict.fromkeys(members, 1)
    assert groups.reached(foreign) == {}


def test_more_members_than_one_frame_can_name(groups):
    """The sender may not send to each third one, and each fifth one takes nothing."""
    apps = {pod: f"{number % 3 > 0}-{number % 5 > 0}" for number, pod in enumerate(LISTENERS)}
    out = Policy("out", _app("tx"), egress=(Rule(peers=(_app("True-True", "True-False"),), ports=_udp(80)),))
    closed = Policy("closed", _app("True-False", "False-False"), ingress=())
    members = {pod: (slot, GROUPS) for slot, pod in enumerate(LISTENERS)}
    groups.enforce(Policies((out, closed)), _entries(apps | dict.fromkeys(PODS, "tx")), members)
    allowed = [pod for pod, app in apps.items() if app == "True-True"]
    assert groups.wrong(PACKETS, lambda packet: allowed if packet.port == 80 else []) == []


@pytest.mark.parametrize("egress", [None, (Rule(peers=(_app("rx"),), ports=_udp(5000)),)])
def test_the_wire_carries_one_copy_for_members_that_policies_treat_alike(groups, egress):
    apps = {PODS[0]: "tx", LISTENERS[10]: "other"} | dict.fromkeys(LISTENERS[:10], "rx")
    members = {pod: (slot, GROUPS) for slot, pod in enumerate(LISTENERS[:11])}
    groups.enforce(Policies((Policy("out", _app("tx"), egress=egress),)), _entries(apps), members)
    with Capture(groups.hosts[0], TUNNEL) as wire:
        with groups.in_order():
            tag = groups.send(Packet(PODS[0], GROUPS[0]))
        assert wire.read().left[tag] == 1
    assert groups.reached(tag) == dict.fromkeys(LISTENERS[: 10 if egress else 11], 1)


def test_many_ports_and_members_with_ports_of_their_own_need_no_product_of_rules(groups):
    numbers = [*range(2, 2000, 2), *range(2001, 65536, 61), 65535]
    own = {pod: 3 + 48 * number for number, pod in enumerate(LISTENERS)}
    rules = (Rule(ports=(*_udp(*numbers), PortName("feed", "udp"))),)
    policies = Policies((Policy("out", _app("tx"), egress=rules), Policy("in", _app("rx"), ingress=rules)))
    named = {pod: (NamedPort("feed", "UDP", port),) for pod, port in own.items()}
    entries = _entries({PODS[0]: "tx"} | dict.fromkeys(LISTENERS, "rx"), named)
    groups.enforce(policies, entries, {pod: (slot, GROUPS) for slot, pod in enumerate(LISTENERS)})
    for _, table in groups.tables.values():
        assert sum(len(chain.rules) for chain in table.chains) < 4 * len(numbers)
    ports = {*own.values(), *(port + near for port in numbers[::50] for near in (-1, 0, 1)), 65534, 65535}
    packets = [Packet(PODS[0], GROUPS[0], port=port) for port in ports]
    assert not groups.wrong(packets, lambda one: [pod for pod in own if one.port in numbers or one.port == own[pod]])


def test_a_member_that_sends_is_not_denied_its_own_packets(groups):
    """Its own kernel delivers them. Only another member makes it a denial."""
    policies, entries = Policies((Policy("out", _app("tx"), egress=()),)), _entries(dict.fromkeys(PODS, "tx"))
    groups.enforce(policies, entries, {PODS[0]: (0, GROUPS), PODS[1]: (1, GROUPS[1::2])})
    for group, denials in zip(GROUPS, (0, 1, 0, 1), strict=True):
        before = groups.counted(groups.hosts[0], "denied-out")
        assert not groups.wrong([Packet(POD_ADDRESSES[0][":" in group], group)], lambda _: [])
        assert groups.counted(groups.hosts[0], "denied-out") - before == denials


def test_a_packet_that_several_filters_deny_counts_once(groups):
    rules = (Rule(peers=(_app("a"),), ports=_udp(80)), Rule(peers=(_app("b"),), ports=_udp(81)))
    entries = _entries(dict(zip(PODS, ("tx", "a", "b", "a", "b", "c"), strict=True)))
    groups.enforce(Policies((Policy("out", _app("tx"), egress=rules),)), entries, EVERYBODY)
    before = groups.counted(groups.hosts[0], "denied-out")
    packets = [Packet(PODS[0], GROUPS[0], port=port, size=LARGE) for port in PORTS]
    assert not groups.wrong(packets, lambda packet: {80: PODS[1:4:2], 81: PODS[2:5:2], 82: []}[packet.port])
    assert groups.counted(groups.hosts[0], "denied-out") == before + len(packets)


def test_observed_policies_count_but_drop_nothing(groups):
    groups.restart(is_enforced=False)
    rules = (Rule(ports=_udp(80)),)
    policies = Policies((Policy("both", _app("all"), ingress=rules, egress=rules),))
    groups.enforce(policies, _entries(dict.fromkeys(PODS, "all")), EVERYBODY)
    assert groups.wrong(PACKETS, partial(_receivers, EVERYBODY, lambda _: True)) == []

    def counters():
        return [groups.counted(host, chain) for host in groups.hosts for chain in ("denied-out", "denied-in")]

    before = counters()
    with groups.in_order():
        for port in (80, 81):
            groups.send(Packet(PODS[0], GROUPS[0], port=port, size=LARGE))
    assert [after - count for count, after in zip(before, counters(), strict=True)] == [1, 2, 0, 3]


def test_a_selector_cannot_have_the_name_of_a_set_of_groups(groups):
    for namespace, key in (("joined", PODS[0]), ("to", str(BLOCKS[0][1]))):
        peer = Pods(Selector((Requirement(key, "Exists", ()),)), namespace)
        policy = Policy("in", _app("rx"), ingress=(Rule(peers=(peer, _app("tx"))),))
        groups.enforce(Policies((policy,)), _entries({PODS[0]: "rx", PODS[1]: "tx"}), {PODS[0]: (0, GROUPS)})
        assert groups.wrong([Packet(PODS[1], GROUPS[0])], lambda _: PODS[:1]) == []
