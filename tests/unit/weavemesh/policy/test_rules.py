"""Tests that the nftables table for network policies tracks changes, and has readable names."""

from ipaddress import IPv4Address, IPv6Network
from random import Random

import pytest
from msgspec.structs import replace

from gossip import PeerName
from tests.toolkit.policy_exchange import MESH, from_pods, network_policy
from weavemesh.linux.nftables.elements import keys_of, missing, packed
from weavemesh.linux.nftables.messages import additions, removals
from weavemesh.linux.nftables.rules import Table
from weavemesh.mesh.directory.model import Entry, Kind, NamedPort
from weavemesh.policy.enforce import profiles
from weavemesh.policy.enforce.names import address_set, readable, unique_names
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Domains, Node, Nodes, Pods, Policies, Policy, PortRange, Rule
from weavemesh.policy.selector import Selector

HERE, THERE = PeerName("here"), PeerName("there")
KINDS: tuple[Kind, ...] = ("pod", "pod", "container", "host")
DB = Entry(IPv4Address("10.32.0.2"), "db", "pod", "shop", {"app": "db"})
WEB = Entry(IPv4Address("10.33.0.2"), "web", "pod", "shop", {"app": "web"})
ACCESS = network_policy("access", {"app": "db"}, ingress=[from_pods(app="web")])


def policies(*documents):
    return Policies(tuple(policy for document in documents for policy in read(document)))


def rules_for(applied, own, others=()):
    rules = PolicyRules(is_enforced=True)
    rules.set_mesh((MESH, IPv6Network("fd57::a20:0/108")))
    rules.set_policies(applied)
    rules.set_pods(HERE, own)
    rules.set_pods(THERE, others)
    rules.set_own({entry.address: entry for entry in own})
    return rules


def table_of(rules):
    table = rules.table()
    assert table is not None
    return table


def elements(table, name):
    """Return the packed elements of the named set."""
    (named,) = (set_ for set_ in table.sets if set_.name == name)
    keys = keys_of(table.groups, [named.number])[named.number]
    return {named.prefix + key for key in packed(keys, has_port=len(named.key) > 1)}


def number(table):
    """Return a value that changes whenever open connections must be evaluated again."""
    return table.marks_epoch, next(chain for chain in table.chains if chain.name == "allowed-in")


def test_there_is_no_table_unless_a_policy_concerns_a_pod_of_this_host():
    assert rules_for(policies(), [DB]).table() is None
    assert rules_for(policies(ACCESS), [WEB]).table() is None
    assert rules_for(policies(ACCESS), [DB]).table() is not None


def test_large_policies_do_not_make_a_rule_for_each_pair_of_a_peer_and_a_port():
    """Otherwise anyone who may write policies in one namespace could exhaust the memory of all nodes."""
    peers = [
        {"ipBlock": {"cidr": f"198.51.{number}.0/24", "except": [f"198.51.{number}.7/32"]}} for number in range(200)
    ]
    ports = [{"port": number} for number in range(1, 201)]
    table = table_of(rules_for(policies(network_policy("large", {}, ingress=[{"from": peers, "ports": ports}])), [DB]))
    assert 600 < sum(len(chain.rules) for chain in table.chains) < 1000


def test_many_domains_and_many_ports_do_not_make_a_rule_for_each_pair():
    rule = Rule(
        peers=(Domains(tuple(f"{n}.example.com" for n in range(25))),),
        ports=tuple(PortRange("tcp", port, port) for port in range(100)),
    )
    table = table_of(rules_for(Policies((Policy("many", Pods(namespace="shop"), egress=(rule,)),)), [DB]))
    assert 150 < sum(len(chain.rules) for chain in table.chains) < 300


@pytest.mark.parametrize("direction", ["ingress", "egress"])
@pytest.mark.parametrize("action", ["accept", "deny"])
def test_a_change_of_nodes_changes_only_elements_and_judges_again_only_if_it_is_stricter(action, direction):
    workers = Nodes(Selector.parse("role=worker"))
    policy = Policy("nodes", Pods(namespace="shop"), tier="admin", **{direction: (Rule(action, (workers,)),)})
    n1, n2 = (Node(f"n{n}", {"role": "worker"}, (f"192.0.2.{n}", f"2001:db8::{n}")) for n in (1, 2))
    rules = rules_for(Policies((policy,), {}, (n1,)), [DB])

    def table_with(*nodes):
        assert not rules.set_policies(Policies((policy,), {}, nodes)), "the pods of other hosts are not read again"
        return table_of(rules)

    first = table_of(rules)
    other = table_with(n1, Node("n3", {}, ("192.0.2.3",)))
    assert not [*additions(first, other)][1:] and not [*removals(first, other)]
    joined, left = table_with(n1, n2), table_with(n2)
    (addresses,) = (nft_map for nft_map in joined.maps if nft_map.name == address_set(workers, 4))
    assert {str(IPv4Address(key)) for (key,) in addresses.elements} == {"192.0.2.1", "192.0.2.2"}
    assert (number(joined) == number(first)) == (action == "accept")
    assert number(left) != number(joined)
    assert left.chains[-1] is first.chains[-1], "nothing is compiled again"


def test_changed_rules_never_jump_to_chains_of_the_old_ones():
    """A packet can be traversing the chains while the kernel replaces them one by one."""

    def others(port):
        peer = {"ipBlock": {"cidr": "198.51.100.0/24", "except": ["198.51.100.7/32"]}}
        policy = network_policy("access", {}, ingress=[{"from": [peer], "ports": [{"port": port}]}])
        return {
            chain.name for chain in table_of(rules_for(policies(policy), [DB])).chains if "access/in-" in chain.name
        }

    assert len(others(80)) == len(others(81)) == 1
    assert others(80) == others(80) != others(81)


def test_a_pod_in_a_namespace_that_this_node_does_not_know_counts_as_unknown():
    deny = {
        "kind": "ClusterNetworkPolicy",
        "metadata": {"name": "deny"},
        "spec": {
            "tier": "Admin",
            "priority": 1,
            "subject": {"namespaces": {}},
            "ingress": [{"action": "Deny", "from": [{"namespaces": {"matchLabels": {"team": "lab"}}}]}],
        },
    }
    new = Entry(IPv4Address("10.33.0.3"), "new", "pod", "new")
    rules = rules_for(Policies(read(deny), {"shop": {}}), [DB], [WEB, new])
    assert elements(table_of(rules), "known") == {DB.address.packed, WEB.address.packed}
    rules.set_policies(Policies(read(deny), {"shop": {}, "new": {"team": "lab"}}))
    assert new.address.packed in elements(table_of(rules), "known") & elements(table_of(rules), "team.lab/all")


def test_an_address_that_moves_to_another_host_stays_in_its_sets():
    rules = rules_for(policies(ACCESS), [DB], [WEB])
    rules.set_pods(PeerName("new owner"), [WEB])
    rules.set_pods(THERE, [])
    assert elements(table_of(rules), "shop/app.web") == {WEB.address.packed}


def test_open_connections_are_judged_again_only_after_changes_that_could_forbid_them():
    rules = rules_for(policies(ACCESS), [DB], [WEB])
    before = number(table_of(rules))
    other = Entry(IPv4Address("10.33.0.3"), "web-2", "pod", "shop", {"app": "web"})
    rules.set_pods(THERE, [WEB, other])
    assert number(table_of(rules)) == before, "one more pod"
    rules.set_own({DB.address: DB, IPv4Address("10.32.0.3"): None})
    assert number(table_of(rules)) == before, "one more pod on this host"
    changes = [
        lambda: rules.set_pods(THERE, [other]),
        lambda: rules.set_own({DB.address: DB}),
        lambda: rules.set_policies(policies(ACCESS, network_policy("all", {}))),
    ]
    for change in changes:
        change()
        after = number(table_of(rules))
        assert after != before
        before = after


def test_any_order_of_changes_gives_the_same_table():
    random = Random(1)
    documents = [
        ACCESS,
        network_policy("all", {}, ingress=[from_pods(tier="front")], egress=[{"ports": [{"port": "http"}]}]),
        network_policy("web", {"app": "web"}, ingress=[{"from": [{"namespaceSelector": {}}]}]),
    ]

    def some_pods(network):
        return [
            Entry(
                IPv4Address(network) + number,
                f"pod-{number}",
                "pod",
                random.choice(["shop", "lab"]),
                {"app": random.choice(["web", "db"]), "tier": random.choice(["front", "back"])},
                (NamedPort("http", "TCP", random.choice([80, 8080])),),
            )
            for number in range(random.randrange(1, 6))
        ]

    rules = rules_for(policies(), [])
    own, others = some_pods("10.32.0.2"), some_pods("10.33.0.2")
    for _ in range(300):
        applied = policies(*random.sample(documents, random.randrange(1, 4)))
        if random.random() < 0.5:
            own = some_pods("10.32.0.2")
        else:
            others = some_pods("10.33.0.2")
        rules.set_policies(applied)
        rules.set_pods(HERE, own)
        rules.set_pods(THERE, others)
        rules.set_own({entry.address: entry for entry in own})
        assert content(rules.table()) == content(rules_for(applied, own, others).table())


def test_sets_have_what_their_selectors_match_and_differences_lead_there():
    random = Random(2)
    texts = ["", "app=a", "app in (a, b),tier", "app!=a", "!tier", "tier", "tier=b,app notin (b)", "app=b,tier=a"]
    selectors = [Selector.parse(text) for text in texts]
    namespaces = {"shop": {"app": "a"}, "lab": {"app": "b", "tier": "a"}}

    def some_policies():
        peers = (
            Pods(random.choice(selectors), random.choice(["shop", "", None, None]), random.choice(selectors))
            for _ in range(random.randrange(1, 8))
        )
        return Policies((Policy("all", Pods(), (Rule(peers=tuple(peers)),)),), namespaces)

    def some_pod(address):
        labels = {key: random.choice("abc") for key in ("app", "tier") if random.random() < 0.7}
        return Entry(address, "x", random.choice(KINDS), random.choice(["shop", "lab", "new", ""]), labels)

    pods = {}
    applied, rules = some_policies(), rules_for(policies(), [DB])
    before = Table("weavemesh-none")
    for _ in range(500):
        applied = some_policies() if random.random() < 0.2 else applied
        rules.set_policies(applied)
        for address in (WEB.address + random.randrange(20) for _ in range(3)):
            host = random.choice([HERE, THERE, PeerName("nowhere")])
            pods[address] = host, pods[address][1] if address in pods and random.random() < 0.5 else some_pod(address)
        for host in random.sample([HERE, THERE], 2):
            rules.set_pods(host, [pod for peer, pod in pods.values() if peer == host])
        table = table_of(rules)
        old = {set_.name: set_.number for set_ in before.sets}
        added = missing(table.groups, before.groups, {old[it.name]: it.number for it in table.sets if it.name in old})
        for set_ in (set_ for set_ in table.sets if not set_.prefix):
            members = rules._host.sets[set_.name]
            assert isinstance(members, Pods)
            there = (pod for peer, pod in pods.values() if peer != "nowhere")
            expected = {pod.address.packed for pod in there if members.matches(pod, namespaces)}
            assert elements(table, set_.name) == expected
            if set_.name in old:
                assert set(packed(added.get(set_.number, ()), has_port=False)) == expected - elements(before, set_.name)
        before = table


def test_a_new_selector_or_a_label_of_a_namespace_needs_no_host_to_be_read_again():
    anywhere = {"namespaceSelector": {"matchLabels": {"team": "a"}}, "podSelector": {"matchLabels": {"app": "web"}}}
    more = policies(ACCESS, network_policy("more", {}, ingress=[{"from": [anywhere], "ports": [{"port": "http"}]}]))
    rules = rules_for(replace(policies(ACCESS), namespaces={"shop": {"team": "a"}}), [DB], [WEB])
    for team, members in (("a", {WEB.address.packed}), ("b", set())):
        assert not rules.set_policies(replace(more, namespaces={"shop": {"team": team}}))
        assert not rules.pop_outdated_hosts()
        assert rules.pop_resized_hosts() == {THERE: 1 + len(members)}
        assert elements(table_of(rules), "team.a/app.web") == members


def test_a_changed_policy_leaves_the_chains_and_sets_of_the_others_as_they_are():
    def with_port(port):
        return policies(ACCESS, network_policy("web", {"app": "web"}, ingress=[{"ports": [{"port": port}]}]))

    rules = rules_for(with_port(80), [DB, WEB])
    before = table_of(rules)
    rules.set_policies(with_port(81))
    after = table_of(rules)
    kept = {chain.name for chain in after.chains if any(chain is old for old in before.chains)}
    assert kept == {"shop/access/in", f"to/{DB.address}"}
    assert after.sets[0] is before.sets[0]


def test_profiles_have_a_limited_size_and_go_with_their_pods(monkeypatch):
    monkeypatch.setattr(profiles, "BYTES_MAX", 10_000)
    rules = rules_for(policies(ACCESS), [])
    pods = [replace(WEB, address=WEB.address + number, labels={"app": f"{number // 2:063}"}) for number in range(200)]
    kept = rules._members._profiles
    rules.set_pods(THERE, pods)
    assert 9_000 < kept.size_bytes <= 10_000
    rules.set_pods(THERE, pods[1:2])
    assert 0 < kept.size_bytes < 500
    rules.set_pods(THERE, [])
    assert kept.size_bytes == 0


def test_without_profiles_a_change_in_one_namespace_leaves_the_pods_of_the_others_alone(monkeypatch):
    monkeypatch.setattr(profiles, "BYTES_MAX", 0)
    namespaces = {"shop": {}, "lab": {}}
    in_lab = [Entry(WEB.address + number, "x", "pod", "lab", {"app": f"a{number}"}) for number in range(1, 100)]
    rules = rules_for(replace(policies(ACCESS), namespaces=namespaces), [DB], [WEB, *in_lab])
    rules.set_pods(PeerName("lab only"), [replace(in_lab[0], address=WEB.address + 100)])
    assert not rules.set_policies(replace(policies(ACCESS), namespaces={**namespaces, "empty": {}}))
    assert not rules.pop_outdated_hosts()
    more = policies(ACCESS, network_policy("more", {}, ingress=[from_pods(app="new")]))
    assert not rules.set_policies(replace(more, namespaces=namespaces))
    assert rules.pop_outdated_hosts() == {HERE, THERE}
    assert rules.set_pods(THERE, [WEB, *in_lab]).work < 10


def test_the_work_for_a_pod_does_not_grow_with_selectors_that_cannot_match():
    many = [network_policy(f"p{n}", {}, ingress=[from_pods(stage="live", app=f"app{n}")]) for n in range(1000)]
    rules = rules_for(policies(*many), [DB])
    pods = [Entry(WEB.address + n, "x", "pod", "shop", {"stage": "live", "app": f"app{n}"}) for n in range(1024)]
    assert rules.set_pods(THERE, pods).work <= 3 * len(pods)
    assert rules.set_pods(THERE, [*pods[1:], replace(pods[0], labels={"app": "app7"})]).work <= 3


def content(table):
    """Return the table's content without the parts that depend on the generation of the rules."""
    if table is None:
        return None
    chains = {chain.name: chain.rules for chain in table.chains if not chain.changes_last}
    maps = {map_.name: map_.elements for map_ in table.maps}
    return chains, maps, {set_.name: elements(table, set_.name) for set_ in table.sets}


def test_names_are_readable_and_only_equal_ones_get_a_hash():
    written = {1: "shop/app.web", 2: "3scale/x y", 3: "a/b!c", 4: "a/b?c", 5: "a/d-6", 6: "a/d"}
    names = unique_names({key: readable(name) for key, name in written.items()}, ipv6_suffix="-6")
    assert names[1] == "shop/app.web" and names[2] == "_3scale/x.y"
    assert names[3].startswith("a/b.c-") and names[3] != names[4]
    assert len({name + suffix for name in names.values() for suffix in ("", "-6")}) == 12
    assert len(unique_names({1: "long" * 100})[1]) < 256
