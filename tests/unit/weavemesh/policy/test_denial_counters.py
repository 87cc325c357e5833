"""Each denied packet is counted once, for its pod's namespace and the policies that `why` names. No verdict changes."""

from ipaddress import ip_address, ip_network
from random import Random

from msgspec.structs import replace

from tests.toolkit.nft_evaluator import Packet, verdict
from tests.toolkit.policy_cases import POD_ADDRESSES
from tests.toolkit.policy_clusters import ClusterGenerator
from tests.toolkit.policy_packets import CONNECTIONS
from tests.toolkit.policy_product import entries_of, policies_of
from tests.toolkit.simulator import each_seed
from weavemesh.linux.nftables import counters
from weavemesh.linux.nftables.counters import labels_of, name_of
from weavemesh.mesh.directory.model import Description, Entry
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.model import Pods, Policies, Policy

MESH = ip_network("10.32.0.0/12"), ip_network("fd32::a20:0/108")
DB = Entry(ip_address(POD_ADDRESSES[0][0]), "db", "pod", "shop")
CLOSED = Policy("shop/closed", Pods(namespace="shop"), ingress=(), egress=())


def rules_for(policies, pods, *, has_counters=True):
    rules = PolicyRules(is_enforced=True, has_counters=has_counters)
    rules.set_mesh(MESH)
    rules.set_policies(policies)
    rules.set_pods("here", pods)
    rules.set_own({pod.address: pod for pod in pods})
    return rules


def counted(table, source, destination, *, iif="wmv1", **fields):
    packet = Packet(iif, source, "wmv2", destination, **fields)
    assert verdict(packet, table) == "drop"
    return [*map(labels_of, packet.counted)]


@each_seed(100, quick=5)
def test_a_denial_is_counted_for_the_policies_that_the_evaluation_names(seed):
    cluster = ClusterGenerator(Random(seed), POD_ADDRESSES).cluster()
    policies, entries = replace(policies_of(cluster), nodes=()), entries_of(cluster)
    pods = list({entry.address: entry for entry in entries.values()}.values())
    table, plain = (rules_for(policies, pods, has_counters=has).table() for has in (True, False))
    for connection in Random(seed).sample(CONNECTIONS, 40):
        protocol, addresses = connection.protocol.lower(), (connection.client, connection.server)
        packet = Packet("wmv1", connection.client, "wmv2", connection.server, protocol, connection.port or 0)
        ends = [Endpoint(ip_address(address), entries.get(address), address in entries) for address in addresses]
        expected = [
            name_of(counters.Labels(direction, end.entry.namespace, ",".join(decision.policies)))
            for direction, end in zip(("egress", "ingress"), ends, strict=True)
            if not (decision := evaluate(policies, *ends, protocol, connection.port, direction)).allowed
        ]
        assert (verdict(packet, table), packet.counted) == ("drop" if expected else "accept", expected[:1]), connection
        invalid = [Packet(*("wmv1", addresses[0], "wmv2", addresses[1]), flags=["invalid"]) for _ in range(2)]
        assert verdict(invalid[0], table) == verdict(invalid[1], plain)
        assert len(invalid[0].counted) == (verdict(invalid[1], plain) == "drop")


def test_a_reply_counts_for_the_pod_whose_rules_deny_it():
    table = rules_for(Policies((replace(CLOSED, egress=None),)), [DB]).table()
    for own, other in zip(*POD_ADDRESSES[:2], strict=True):
        assert counted(table, own, other, flags=["reply"]) == [("ingress", "shop", "shop/closed")]


def test_a_pod_whose_labels_are_unknown_blames_no_policy():
    table = rules_for(Policies((CLOSED,)), [replace(DB, is_described=False)]).table()
    assert counted(table, str(DB.address), "192.0.2.1") == [("egress", "shop", "(labels unknown)")]


def test_a_container_is_counted_at_its_bridge_address_too():
    container = Entry(DB.address, "db", "container", description=Description("id", bridged=("172.18.0.2/16",)))
    table = rules_for(Policies((Policy("closed", Pods(namespace=""), egress=()),)), [container]).table()
    assert counted(table, "172.18.0.2", "192.0.2.1", iif="br0") == [("egress", "(containers)", "closed")]


def test_denials_beyond_the_limit_are_counted_as_other(monkeypatch):
    monkeypatch.setattr(counters, "COUNTERS_MAX", 1)
    table = rules_for(Policies((CLOSED,)), [DB]).table(["egress/shop/shop/closed"])
    assert counted(table, str(DB.address), "192.0.2.1") == [("egress", "shop", "shop/closed")]
    assert counted(table, "192.0.2.1", str(DB.address)) == [("ingress", "(other)", "(other)")]


def test_a_new_pod_leaves_the_chains_of_others_as_they_are():
    rules = rules_for(Policies((CLOSED,)), [DB])
    before = {chain.name: chain for chain in rules.table().chains}
    rules.set_own({DB.address: DB, DB.address + 1: replace(DB, address=DB.address + 1)})
    assert all(chain is before[chain.name] for chain in rules.table().chains if chain.name.endswith(str(DB.address)))
