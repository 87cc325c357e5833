"""Tests for choosing the nodes to dial, the founder and the peers to remove."""

import random

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.kube.fake_cluster import node
from weavemesh.kube import decisions
from weavemesh.kube.decisions import Member
from weavemesh.kube.founder_record import FounderRecord
from weavemesh.kube.node import ENDPOINT, OS, PEER, RING, Node
from weavemesh.kube.objects import Meta

HAS_RING = {PEER: "p2", RING: "ring1"}


def test_in_a_small_cluster_a_node_connects_to_all_others():
    nodes = [node("n3", "10.0.0.3"), node("n1", "10.0.0.1"), node("n2", "10.0.0.2", external=("198.51.100.2",))]
    assert decisions.targets_of(decisions.nodes_to_dial("n1", nodes, founder="n1")) == (
        "10.0.0.2",
        "198.51.100.2",
        "10.0.0.3",
    )
    assert decisions.targets_of(decisions.nodes_to_dial("n1", nodes[1:2], founder="n1")) == ()


def test_in_a_large_cluster_a_few_connections_each_make_one_mesh():
    nodes = [node(f"n{number}", f"10.0.{number // 256}.{number % 256}") for number in range(300)]
    name_of = {one.endpoints()[0]: one.name for one in nodes}
    dialled = {
        one.name: decisions.targets_of(decisions.nodes_to_dial(one.name, nodes, founder="n200")) for one in nodes
    }
    assert all(len(chosen) == decisions.TARGETS_MAX for chosen in dialled.values())
    assert all("10.0.0.200" in chosen for name, chosen in dialled.items() if name != "n200")
    # The mesh must stay connected even without the founder, which all nodes dial.
    links = {name: set() for name in dialled}
    for name, chosen in dialled.items():
        for endpoint in chosen:
            if "n200" not in (name, name_of[endpoint]):
                links[name].add(name_of[endpoint])
                links[name_of[endpoint]].add(name)
    reached, edge = {"n0"}, {"n0"}
    while edge:
        edge = {other for name in edge for other in links[name]} - reached
        reached |= edge
    assert len(reached) == 299


def test_the_order_of_the_nodes_does_not_change_the_targets():
    nodes = [node(f"n{number}", f"10.0.0.{number}") for number in range(100)]
    chosen = decisions.targets_of(decisions.nodes_to_dial("n1", nodes, founder=None))
    random.Random(1).shuffle(nodes)
    assert decisions.targets_of(decisions.nodes_to_dial("n1", nodes, founder=None)) == chosen


def test_the_first_peer_is_the_founder_unless_a_mesh_exists():
    assert decisions.choose_founder([node("n1"), node("n2", annotations={PEER: "p2"})], own="n1", peer="p1") == (
        "p1",
        "n1",
    )
    assert decisions.choose_founder([node("n1"), node("n2", annotations=HAS_RING)], own="n1", peer="p1") == ("p2", "n2")
    # These annotations were left by an earlier peer on this node.
    old = node("n1", annotations={PEER: "p0", RING: "ring0"})
    assert decisions.choose_founder([old], own="n1", peer="p1") == ("p1", "n1")


@pytest.mark.parametrize(
    ("founder", "others", "lost"),
    [
        ("n2", [node("n2")], False),
        ("n2", [node("n3")], True),
        ("n2", [node("n3", annotations=HAS_RING)], False),
        # The founder ran on this node, where this peer has replaced it.
        ("n1", [node("n3")], True),
        ("n1", [node("n3", annotations=HAS_RING)], False),
    ],
)
def test_a_founder_is_lost_if_its_node_is_deleted_and_nobody_has_joined(founder, others, *, lost):
    record = FounderRecord(founder="p0", node=founder, cluster="c", version="1")
    assert decisions.founder_is_lost(record, "n1", [node("n1", annotations={RING: "stale"}), *others]) is lost


def members(**peers):
    return [Member(peer, where if "/" in where else decisions.node_id("c", where)) for peer, where in peers.items()]


def test_only_peers_of_deleted_nodes_are_removed():
    nodes = [node("n1"), node("n2", annotations={PEER: "p2"})]
    seen = members(p1="n1", p2="n2", p3="n3", other="elsewhere/n3")
    assert decisions.peers_to_remove(seen, nodes, own="n1", cluster="c") == {"p3"}


def test_the_annotation_decides_between_two_peers_of_a_node():
    nodes = [node("n1"), node("n2", annotations={PEER: "new"}), node("n3")]
    seen = members(old="n2", new="n2", silent="n3")
    assert decisions.peers_to_remove(seen, nodes, own="n1", cluster="c") == {"old"}


def test_an_annotation_that_names_a_peer_of_another_node_is_ignored():
    nodes = [node("n1"), node("n2", annotations={PEER: "invented"}), node("n3", annotations={PEER: "p1"})]
    assert decisions.peers_to_remove(members(p1="n1", p2="n2", p3="n3"), nodes, own="n1", cluster="c") == frozenset()


def test_a_reachable_peer_is_never_removed():
    nodes = [node("n1"), node("n2", annotations={PEER: "new"})]
    seen = [replace(one, is_reachable=True) for one in members(old="n2", new="n2", p3="n3", other="elsewhere/n3")]
    assert decisions.peers_to_remove(seen, nodes, own="n1", cluster="c") == frozenset()
    assert decisions.peers_still_running(seen, nodes, own="n1", cluster="c") == {"p3"}
    assert decisions.peers_still_running(seen, [], own="n1", cluster="c") == frozenset()


@pytest.mark.parametrize("nodes", [[], [node("n2")]])
def test_a_list_without_our_own_node_is_ignored(nodes):
    assert decisions.peers_to_remove(members(p1="n1", p3="n3"), nodes, own="n1", cluster="c") == frozenset()


@pytest.mark.parametrize(
    ("claims", "annotated", "agreed"),
    [
        pytest.param("b/n1", "", "b", id="the first node"),
        pytest.param("b/n1 c/n2", "n2", "c", id="a new node follows one older node"),
        pytest.param("b/n1 b/n2 c/n3", "n3", "c", id="two new nodes do not outvote it"),
        pytest.param("b/n1 b/n2 a/n3", "n1 n2 n3", "b", id="one node cannot change the ID"),
        pytest.param("b/n1 c/n2 c/n3", "n1 n2 n3", "c", id="the minority follows"),
        pytest.param("b/n1 a/n2", "n1 n2", "a", id="one side of a tie follows"),
        pytest.param("b/n1 c/n2", "n1 n2", "b", id="the other side stays"),
        pytest.param("b/n1 a/n2 a/n3", "n1", "b", id="equal node names in another cluster do not vote"),
    ],
)
def test_the_nodes_agree_on_the_id_of_their_cluster(claims, annotated, agreed):
    members = [Member(f"peer-{claim[2:]}", claim) for claim in claims.split()]
    nodes = [
        node(name, annotations={PEER: f"peer-{name}"} if name in annotated else None) for name in ("n1", "n2", "n3")
    ]
    assert decisions.agreed_cluster(members, nodes, own="n1", cluster="b") == agreed


def test_each_node_of_a_large_cluster_dials_the_founder_and_the_only_public_node_but_no_windows_node():
    windows = Node(Meta(name="windows", labels={OS: "windows"}))
    nodes = [node(f"n{number}") for number in range(100)]
    nodes += [node("public", annotations={ENDPOINT: "198.51.100.2"}), windows]
    for own in range(1, 100):
        dialled = {chosen.name for chosen in decisions.nodes_to_dial(f"n{own}", nodes, founder="n0")}
        assert dialled >= {"n0", "public"} and "windows" not in dialled
