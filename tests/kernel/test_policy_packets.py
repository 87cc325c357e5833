"""Real packets between pods on two hosts are allowed and denied as the text of the Kubernetes API says."""

import asyncio
import struct
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Address, IPv4Network, ip_address
from pathlib import Path
from queue import SimpleQueue
from random import Random
from socket import AF_INET, AF_INET6, SOCK_DGRAM, socket
from tempfile import TemporaryDirectory
from threading import Thread

import pytest

from gossip import PeerName
from tests.toolkit.policy_cases import IPV6_PREFIX, POD_ADDRESSES, case, cases
from tests.toolkit.policy_clusters import OUTSIDE, ClusterGenerator
from tests.toolkit.policy_evaluator import DIRECTIONS, Connection, is_allowed, is_allowed_by
from tests.toolkit.policy_packets import CONNECTIONS, GATEWAY, PolicyLab
from tests.toolkit.policy_product import entries_of, judged, policies_of
from tests.toolkit.simulator import each_seed
from weavemesh.base.supervision import supervise
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.peers.ipv6 import embedded_network
from weavemesh.policy.domains.patterns import plain_name
from weavemesh.policy.domains.sets import DomainSets
from weavemesh.policy.enforce.rules import PolicyRules

pytestmark = pytest.mark.root

MESH = IPv4Network("10.32.0.0/12")
ROUNDS = 10
"""So many times, each seed changes the policies or the pods."""

STRAYS = {
    **{
        f"TCP flags {flags:#x}": (6, struct.pack("!HHIIBBHHH", 1024, 81, 1, 1, 5 << 4, flags, 1000, 0, 0))
        for flags in (0, 0x01, 0x04, 0x10, 0x12)
    },
    **{
        f"SCTP chunk {kind}": (132, struct.pack("!HHIIBBH16x", 1024, 81, 7, 0, kind, 0, 20))
        for kind in (0, 2, 6, 10, 14)
    },
    "UDP without a length": (17, struct.pack("!HHHH", 1024, 81, 0, 0)),
    "ICMP echo reply": (1, bytes(8)),
    "another protocol": (253, b""),
}
"""Packets that begin no connection: a protocol number and a header."""


@pytest.fixture(scope="module")
def policy_lab(module_lab):
    made = PolicyLab(module_lab)
    yield made
    made.close()


@contextmanager
def enforcing(lab):
    """Both hosts do what their agents do."""
    with (
        TemporaryDirectory(prefix="wm") as folder_one,
        TemporaryDirectory(prefix="wm") as folder_two,
        _enforcing(lab, lab.one, Path(folder_one)) as one,
        _enforcing(lab, lab.two, Path(folder_two)) as two,
    ):

        def enforce(cluster, **known):
            one(cluster, **known)
            two(cluster, **known)

        yield enforce


@contextmanager
def _enforcing(lab, host, folder):
    rules = PolicyRules(is_enforced=True)
    rules.set_mesh((MESH, embedded_network(IPV6_PREFIX, MESH)))
    domains = DomainSets(folder, table=claims.POLICY.name)
    guard = NftTableGuard(claims.POLICY, kernel=HostKernel(), live=domains.live)
    started = SimpleQueue[tuple[asyncio.AbstractEventLoop, asyncio.Task[None]]]()

    async def run():
        async with asyncio.TaskGroup() as group:
            started.put((asyncio.get_running_loop(), group.create_task(supervise(guard.run, domains.run))))

    def enforce(cluster, *, unknown=(), undescribed=()):
        entries, policies = entries_of(cluster, undescribed=undescribed), policies_of(cluster)
        rules.set_policies(policies)
        for machine in (lab.one, lab.two):
            pods = [ipv4 for ipv4, _ in POD_ADDRESSES if lab.host_of(ipv4) is machine]
            rules.set_pods(PeerName(machine.name), [entries[one] for one in pods if one not in unknown])
            if machine is host:
                rules.set_own({IPv4Address(one): None if one in unknown else entries[one] for one in pods})

        async def apply():
            asking = IPv4Address(POD_ADDRESSES[0][0])
            domains.follow(frozenset(name for one in policies.policies for name in one.domains), {asking: "web"})
            guard.declare(rules.table())
            async with asyncio.timeout(60):
                await guard.wait_applied()
            for name, addresses in cluster.answers.items():
                await domains.learn(asking.packed, plain_name(name), [ip_address(one).packed for one in addresses], 5)

        asyncio.run_coroutine_threadsafe(apply(), loop).result()

    thread = Thread(target=host.call_async, args=(run,))
    thread.start()
    loop, guarding = started.get()
    try:
        yield enforce
    finally:
        loop.call_soon_threadsafe(guarding.cancel)
        thread.join()


def test_each_case(policy_lab):
    """As the table of cases says."""
    wrong = {}
    with enforcing(policy_lab) as enforce:
        for one in cases():
            enforce(one.cluster)
            if differences := policy_lab.wrong(one.expected):
                wrong[one.name] = differences
    assert wrong == {}


@each_seed(4)
def test_random_policies(policy_lab, seed):
    """Policies, pods and nodes change while connections are open. Each seed finds the rules of the last one."""
    generator = ClusterGenerator(Random(seed), POD_ADDRESSES)
    cluster = generator.cluster()
    with enforcing(policy_lab) as enforce:
        for number in range(ROUNDS):
            other = generator.cluster()
            part = ("pods", "policies", "nodes", "policies", "policies")[number % 5]
            cluster = replace(cluster, **{part: getattr(other, part)})
            enforce(cluster)
            wrong = policy_lab.wrong({one: is_allowed(cluster, one) for one in CONNECTIONS})
            assert wrong == [], f"round {number} of WEAVEMESH_SEED={seed}: {cluster}"


@each_seed(4)
def test_random_domains_and_nodes(policy_lab, seed):
    """Pods ask for names, and then the nodes change. Clusters are drawn until the one opens and the other closes."""
    generator = ClusterGenerator(Random(seed), POD_ADDRESSES)
    outside = [one for one in CONNECTIONS if one.server in OUTSIDE and one.protocol == "UDP"]
    while True:
        asked = replace(generator.cluster(), policies=[generator.policy_for_the_outside(name) for name in "ab"])
        steps = replace(asked, answers={}), asked, replace(asked, nodes=generator.cluster().nodes)
        first, second, third = ({one for one in outside if is_allowed(cluster, one)} for cluster in steps)
        if second - first and second - third:
            break
    with enforcing(policy_lab) as enforce:
        for cluster in steps:
            enforce(cluster)
            wrong = policy_lab.wrong({one: is_allowed(cluster, one) for one in CONNECTIONS})
            assert wrong == [], f"WEAVEMESH_SEED={seed}: {cluster}"


@each_seed(2)
def test_no_packet_meets_half_of_a_change(policy_lab, seed):
    """What both the old and the new state allow always passes, and what both deny never does.

    Either the policies change, or one pod: there is no order between changes of several pods.
    """
    rng = Random(seed)
    generator = ClusterGenerator(rng, POD_ADDRESSES)
    candidates = [one for one in CONNECTIONS if one.protocol != "TCP" and one.client != one.server]
    old = generator.cluster()
    with enforcing(policy_lab) as enforce:
        enforce(old)
        for number in range(ROUNDS):
            other, pod = generator.cluster(), rng.randrange(len(old.pods))
            pods = [*old.pods[:pod], other.pods[pod], *old.pods[pod + 1 :]]
            new = replace(old, policies=other.policies) if number % 2 else replace(old, pods=pods)
            expected = {}
            for one in rng.sample(candidates, 100):
                before, after = ([is_allowed_by(cluster, one, way) for way in DIRECTIONS] for cluster in (old, new))
                if all(before + after) or not all(map(max, before, after)):  # the same direction denies it
                    expected[one] = all(before)
            wrong = policy_lab.wrong_during(partial(enforce, new), expected)
            assert wrong == [], f"round {number} of WEAVEMESH_SEED={seed}: from {old} to {new}"
            old = new


def test_a_policy_that_leaves_a_pod_does_not_close_it(policy_lab):
    """The policy selects other pods and denies everything, in one change. The first pods are always allowed all."""
    base = case("an empty list of ingress rules lets nobody in").cluster  # it selects the databases
    (closed,) = base.policies
    spec = {"podSelector": {"matchLabels": {"app": "web"}}, "ingress": [{}]}
    opened = replace(base, policies=[{**closed, "spec": spec}])
    web = {*POD_ADDRESSES[0], *POD_ADDRESSES[3]}
    expected = {one: True for one in CONNECTIONS if one.server in web - {one.client} and one.protocol == "UDP"}
    with enforcing(policy_lab) as enforce:
        for _ in range(10):
            enforce(opened)
            assert policy_lab.wrong_during(partial(enforce, base), expected) == []


@each_seed(2)
def test_unknown_pods(policy_lab, seed):
    """Before a pod's labels are known, the kernel treats it as the judge does."""
    generator = ClusterGenerator(Random(seed), POD_ADDRESSES)
    answers = generator.cluster().answers  # a host keeps them
    with enforcing(policy_lab) as enforce:
        for number, pod in enumerate(POD_ADDRESSES):
            cluster = replace(generator.cluster(), answers=answers)
            enforce(cluster, unknown=pod)
            wrong = policy_lab.wrong(judged(cluster, CONNECTIONS, unknown=pod))
            assert wrong == [], f"round {number} of WEAVEMESH_SEED={seed}: {cluster}"


@each_seed(2)
def test_pods_of_which_only_the_namespace_is_known(policy_lab, seed):
    generator = ClusterGenerator(Random(seed), POD_ADDRESSES)
    answers = generator.cluster().answers  # a host keeps them
    with enforcing(policy_lab) as enforce:
        for number, pod in enumerate(POD_ADDRESSES):
            cluster = replace(generator.cluster(policies_max=8), answers=answers)
            enforce(cluster, undescribed=pod)
            wrong = policy_lab.wrong(judged(cluster, CONNECTIONS, undescribed=pod))
            assert wrong == [], f"round {number} of WEAVEMESH_SEED={seed}: {cluster}"


@pytest.mark.parametrize("peer", [{"namespaces": {}}, {"networks": ["0.0.0.0/0", "::/0"]}])
def test_a_denied_named_port_is_not_open_while_its_pod_is_unknown(policy_lab, peer):
    rule = {"action": "Deny", "to": [peer], "protocols": [{"destinationNamedPort": "dns"}]}
    spec = {"tier": "Admin", "priority": 1, "subject": {"namespaces": {}}, "egress": [rule]}
    policy = {"kind": "ClusterNetworkPolicy", "metadata": {"name": "no-dns"}, "spec": spec}
    cluster = replace(case("an empty list of ingress rules lets nobody in").cluster, policies=[policy])
    denied = next(one for one in CONNECTIONS if one.client != one.server and not is_allowed(cluster, one))
    server = next(pod for pod in POD_ADDRESSES if denied.server in pod)
    expected = judged(cluster, CONNECTIONS, unknown=server)
    assert not expected[denied]
    with enforcing(policy_lab) as enforce:
        enforce(cluster, unknown=server)
        assert policy_lab.wrong(expected) == []


def test_a_host_reaches_its_own_pods(policy_lab):
    """The probes of the kubelet pass, whatever the policies say."""
    with enforcing(policy_lab) as enforce:
        enforce(case("denying an unknown kind of peer denies everybody").cluster)
        assert policy_lab.wrong({Connection(GATEWAY, POD_ADDRESSES[0][0], "TCP", 80): True}) == []


@pytest.mark.parametrize(
    "name",
    [
        "an empty list of ingress rules lets nobody in",
        "the first rule that matches decides",
        "the smaller priority comes first",
    ],
)
def test_packets_outside_connections_are_denied(policy_lab, name):
    """Connection tracking finds them invalid, but some of them reach sockets, such as UDP with IPv6 and length 0."""
    cluster = case(name).cluster
    pairs = [*zip(POD_ADDRESSES[2], POD_ADDRESSES[1], strict=True)]  # from lab/web to shop/db
    with enforcing(policy_lab) as enforce:
        enforce(replace(cluster, policies=[]))
        for client, server in pairs:
            assert policy_lab.arriving(client, server, STRAYS) == [*STRAYS]
        enforce(cluster)
        for client, server in pairs:
            assert policy_lab.arriving(client, server, STRAYS) == []


@pytest.mark.parametrize("family", [0, 1], ids=["ipv4", "ipv6"])
def test_fragments_and_errors_of_allowed_connections_pass(policy_lab, family):
    """Policies that allow only UDP, for both directions of both pods, allow the ICMP errors about it."""
    client, server = POD_ADDRESSES[0][family], POD_ADDRESSES[3][family]
    cluster = case("a protocol without a port is all of it").cluster
    (policy,) = cluster.policies
    spec = {"egress": policy["spec"]["ingress"], **policy["spec"]}

    def talk():
        with socket(AF_INET6 if family else AF_INET, SOCK_DGRAM) as udp:
            udp.settimeout(30)
            udp.connect((server, 99))  # nobody listens
            udp.send(bytes(1400))
            with pytest.raises(OSError, match="Message too long"):
                udp.recv(100)
            udp.send(bytes(4000))
            with pytest.raises(ConnectionRefusedError):
                udp.recv(100)

    with enforcing(policy_lab) as enforce:
        enforce(replace(cluster, policies=[{**policy, "spec": spec}]))
        assert policy_lab.wrong({Connection(client, server, "ICMP", None): False}) == []
        policy_lab.two.ip("link", "set", "wmv3", "mtu", "1300")
        policy_lab.machine_of(client).call(talk)


def test_dns_cache_of_the_node(policy_lab):
    """Kubernetes' NodeLocal DNSCache answers in the place of the DNS pods, without connection tracking.

    So a pod reaches it if its policies allow DNS to any pod.
    """
    host, cache = policy_lab.one, "169.254.20.10"
    host.ip("address", "add", cache, "dev", "lo")
    chains = [
        f"chain {hook} {{\n type filter hook {hook} priority raw\n ip {end} {cache} udp {port} 53 notrack\n }}"
        for hook, end, port in (("prerouting", "daddr", "dport"), ("output", "saddr", "sport"))
    ]
    host.nft("\n".join(["table inet nodelocaldns {", *chains, "}"]))
    policy_lab.answer_udp(host, cache, 53)
    question = Connection(POD_ADDRESSES[0][0], cache, "UDP", 53)
    cluster = case("without a policy everything is allowed").cluster

    def policy(port):
        rule = {"to": [{"namespaceSelector": {}}], "ports": [{"protocol": "UDP", "port": port}]}
        spec = {"podSelector": {}, "policyTypes": ["Ingress", "Egress"], "egress": [rule]}
        metadata = {"name": "dns", "namespace": "shop"}
        return {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec}

    with enforcing(policy_lab) as enforce:
        for port, is_dns in ((53, True), (54, False)):
            enforce(replace(cluster, policies=[policy(port)]))
            assert policy_lab.wrong({question: is_dns}) == []
