"""A pod whose labels are not known yet may do what every set of labels would allow, and never more."""

import dataclasses
from ipaddress import ip_address, ip_network
from itertools import product
from random import Random

import pytest
from msgspec.structs import replace

from tests.toolkit.nft_evaluator import Packet, assert_verdicts, verdict
from tests.toolkit.policy_cases import POD_ADDRESSES
from tests.toolkit.policy_clusters import OUTSIDE, PORTS, ClusterGenerator
from tests.toolkit.policy_evaluator import Connection, is_allowed_by
from tests.toolkit.policy_product import entries_of, policies_of
from tests.toolkit.simulator import each_seed
from weavemesh.linux.nftables.rules import set_of
from weavemesh.mesh.directory.model import Description, Entry
from weavemesh.policy import unknown_labels
from weavemesh.policy.domains.patterns import plain_name
from weavemesh.policy.domains.set_names import domain_set
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.model import Domains, Network, Pods, Policies, Policy, PortName, PortRange, Rule
from weavemesh.policy.selector import Selector

MESH = ip_network("10.32.0.0/12"), ip_network("fd32::a20:0/108")
NEW = Entry(ip_address(POD_ADDRESSES[0][0]), "new", "container", is_described=False)
DNS = Rule(peers=(Network("169.254.1.1/32"),), ports=(PortRange("udp", 53, 53),))
POD_LABELS = {"app": ("web", "db", "other"), "tier": ("front", "back", "", "other"), "other": ("x", "y")}
NAMESPACE_LABELS = {"team": ("a", "b", "other"), "tier": ("front", "back", "", "other"), "other": ("x", "y")}


def table_for(policies, pod, *, others=(), answers=()):
    """Return the table of a host with only this pod. `answers` holds pairs of a name and its addresses."""
    rules = PolicyRules(is_enforced=True)
    rules.set_mesh(MESH)
    rules.set_policies(policies)
    rules.set_pods("there", [pod, *others])
    rules.set_own({pod.address: pod})
    table = rules.table()
    if table is None:
        return None
    maps = {named.name: named for named in table.maps}
    for pattern, version in product({name for policy in policies.policies for name in policy.domains}, (4, 6)):
        resolved = [text for name, texts in answers if Domains((pattern,)).matches(plain_name(name)) for text in texts]
        packed = [address.packed for address in map(ip_address, resolved) if address.version == version]
        if (name := domain_set(pattern, version)) in maps:
            maps[name] = set_of(name, maps[name].key[0], packed)
    return replace(table, maps=tuple(maps.values()))


def label_sets(values):
    for chosen in product(*((None, *of_key) for of_key in values.values())):
        yield {key: value for key, value in zip(values, chosen, strict=True) if value is not None}


def with_each_pod_label(cluster):
    """Yield the clusters in which the first pod has other labels and named ports."""
    ports = [
        [{"name": name, "protocol": protocol, "containerPort": port}]
        for name, protocol, port in product(("http", "metrics"), ("TCP", "UDP"), PORTS[:2])
    ]
    for labels, named in product(label_sets(POD_LABELS), ([], *ports)):
        pod = cluster.pods[0] | {"spec": {"containers": [{"ports": named}]}}
        pod["metadata"] = pod["metadata"] | {"labels": labels}
        yield dataclasses.replace(cluster, pods=[pod, *cluster.pods[1:]])


def with_each_namespace_label(cluster):
    for labels in label_sets(NAMESPACE_LABELS):
        metadata = {"name": "new", "labels": {"kubernetes.io/metadata.name": "new", **labels}}
        yield dataclasses.replace(cluster, namespaces=[*cluster.namespaces, {"metadata": metadata}])


def passes_a_named_port(policies):
    rules = (rule for policy in policies.policies if policy.tier == "admin" for rule in policy.ingress or ())
    return any(rule.action == "pass" and rule.named_protocols for rule in rules)


@each_seed(100, quick=3)
def test_exactly_what_all_labels_allow_passes(seed):
    rng = Random(seed)
    cluster = ClusterGenerator(rng, POD_ADDRESSES).cluster(policies_max=8)
    is_namespace_new = seed % 3 == 0
    if is_namespace_new:
        cluster.pods[0]["metadata"]["namespace"] = "new"
    possible = list(with_each_namespace_label(cluster) if is_namespace_new else with_each_pod_label(cluster))
    policies, entries = policies_of(cluster), entries_of(cluster)
    pod, *others = (entries[ipv4] for ipv4, _ in POD_ADDRESSES)
    pod = replace(pod, is_described=is_namespace_new)
    entries |= dict.fromkeys(POD_ADDRESSES[0], pod)
    table = table_for(policies, pod, others=others, answers=cluster.answers.items())

    def end(address):
        names = tuple(plain_name(name) for name, addresses in cluster.answers.items() if address in addresses)
        return Endpoint(ip_address(address), entries.get(address), address in entries, names)

    for _ in range(12):
        other = rng.choice((*OUTSIDE, *(address for pair in POD_ADDRESSES[1:] for address in pair)))
        own = POD_ADDRESSES[0][":" in other]
        direction, client, server = rng.choice((("egress", own, other), ("ingress", other, own)))
        protocol, port = rng.choice(("tcp", "udp")), rng.choice(PORTS[:2])
        connection = Connection(client, server, protocol.upper(), port)
        passes = verdict(Packet("wmv1", client, "wmv2", server, protocol, port), table) == "accept"
        always = all(is_allowed_by(variant, connection, direction) for variant in possible)
        assert always or not passes, f"{connection} fails open"
        if is_namespace_new or direction == "egress" or not passes_a_named_port(policies):
            assert passes == always, connection
        assert evaluate(policies, end(client), end(server), protocol, port, direction).allowed == passes, connection


def policy(selector, *rules, **fields):
    return Policy(f"{selector}-{len(rules)}", Pods(Selector.parse(selector), ""), egress=rules, **fields)


def resolves(*written):
    """Return whether the new container's DNS query passes. The kernel and the explanation must agree."""
    policies = Policies(written)
    packet = Packet("wmv1", str(NEW.address), "-", "169.254.1.1", "udp", 53)
    passes = verdict(packet, table_for(policies, NEW)) == "accept"
    client, server = Endpoint(NEW.address, NEW, is_mesh=True), Endpoint(ip_address("169.254.1.1"))
    decision = evaluate(policies, client, server, "udp", 53, "egress")
    assert (decision.allowed, decision.awaits_labels) == (passes, not passes)
    return passes


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ([policy("project=a,internal", DNS), policy("project=b,internal", DNS)], True),
        ([policy("project=a", DNS), policy("project=b")], False),
        ([policy("project=a"), policy("project=a", DNS)], True),
        ([policy("project=a,app=db"), policy("project", DNS)], True),
        ([policy("project"), policy("project=a", DNS)], False),
        ([policy(""), policy("app=db", DNS), policy("app!=db", DNS)], True),
        ([policy("app=db"), policy("", DNS, tier="admin")], True),
        (
            [policy("app=db"), policy("", DNS, tier="admin"), policy("a", Rule("pass"), tier="admin", priority=-1)],
            False,
        ),
        ([policy("", DNS), policy("", Rule("deny"), tier="baseline")], True),
        ([policy("app=db", DNS), policy("", Rule("deny"), tier="baseline")], False),
    ],
)
def test_policies_that_always_select_together_count_together(written, expected):
    assert resolves(*written) == expected


def test_policies_beyond_a_limit_isolate_the_container():
    assert resolves(*(policy(f"app={number}", DNS) for number in range(20)))
    assert not resolves(*(policy(f"app={number}", DNS) for number in range(unknown_labels.LABEL_SETS_MAX + 1)))
    assert not resolves(*(policy(f"{sign}key{number}", DNS) for number in range(30) for sign in ("", "!")))
    ports = tuple(PortRange("udp", port, port) for port in range(unknown_labels.MATCHES_MAX + 1))
    assert not resolves(policy("app=db", Rule(ports=ports)))


def test_the_rules_also_hold_for_bridges_redirected_queries_and_the_container_itself():
    container = replace(NEW, description=Description("id", bridged=("172.18.0.2/16",)))
    rows = """
        accept wmv1 new        > -    127.0.0.53 udp/53 target=169.254.1.1
        accept wmv1 new        > wmv1 new
        drop   wmv1 new        > eth0 192.0.2.7
        drop   wmv1 new        > eth0 192.0.2.7 invalid
        drop   br0  172.18.0.2 > eth0 192.0.2.7
    """
    table = table_for(Policies((policy("app=db", DNS),)), container)
    assert_verdicts(rows, table, addresses={"new": POD_ADDRESSES[0]})


def test_a_denied_port_name_also_closes_the_pods_whose_ports_are_unknown():
    denial = policy("app=db", Rule("deny", ports=(PortName("http", "tcp"),)), tier="admin")
    rows = """
        drop   wmv1 new > wm0  unknown tcp/80
        accept wmv1 new > wm0  unknown udp/80
        accept wmv1 new > eth0 192.0.2.7 tcp/80
    """
    addresses = {"new": POD_ADDRESSES[0], "unknown": POD_ADDRESSES[1]}
    assert_verdicts(rows, table_for(Policies((denial,)), NEW), addresses=addresses)
