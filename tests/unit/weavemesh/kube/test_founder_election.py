"""Tests that concurrently starting peers elect exactly one founder, which is replaced only if it is lost."""

import threading

import pytest

from tests.unit.weavemesh.kube.fake_cluster import FakeCluster, node
from weavemesh.kube.founder_election import LOST_S, OUTSIDE, Election, FounderWatch, elect_founder
from weavemesh.kube.founder_record import FounderRecord
from weavemesh.kube.node import PEER, RING


def elect(cluster, peer, name, *, observer=False):
    return elect_founder(
        cluster, peer=peer, node=name, namespace="weavemesh", observer=observer, say=lambda _: None, sleep=_never
    )


def _never(_):
    pytest.fail("the election should not wait")


def test_the_first_peer_becomes_the_founder():
    cluster = FakeCluster(node("n1"), node("n2"))
    assert elect(cluster, "p1", "n1").record.founder == "p1"
    election = elect(cluster, "p2", "n2")
    assert (election.record.founder, election.record.node, election.record.cluster) == ("p1", "n1", "cluster1")
    # Repeating the election after a crash gives the same result.
    assert elect(cluster, "p1", "n1").record.founder == "p1"


def test_of_many_simultaneous_peers_one_becomes_the_founder():
    for _ in range(50):
        cluster = FakeCluster(*(node(f"n{number}") for number in range(8)))
        start, elections = threading.Barrier(8), list[Election]()

        def ask(number, start=start, elections=elections):
            start.wait()
            elections.append(elect(cluster, f"p{number}", f"n{number}"))  # noqa: B023 - all of one round are joined below

        threads = [threading.Thread(target=ask, args=(number,)) for number in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert len(elections) == 8
        assert len({election.record for election in elections}) == 1


def test_an_observer_never_becomes_the_founder():
    cluster = FakeCluster(node("n1"))
    assert elect(cluster, "p1", "n1", observer=True).record.founder == OUTSIDE


def test_a_deleted_record_is_restored_for_the_existing_mesh():
    cluster = FakeCluster(node("n1"), node("n2", annotations={PEER: "p2", RING: "ring1"}))
    assert elect(cluster, "p1", "n1").record.founder == "p2"


def test_the_election_waits_for_the_api_server_and_for_its_own_node():
    cluster = FakeCluster()
    cluster.is_down = True
    reasons, pauses = list[str](), list[float]()

    def sleep(pause_s):
        pauses.append(pause_s)
        if len(pauses) == 3:
            cluster.is_down = False
        if len(pauses) == 7:
            cluster.put(node("n1"))

    election = elect_founder(
        cluster, peer="p1", node="n1", namespace="weavemesh", observer=False, say=reasons.append, sleep=sleep
    )
    assert election.record.founder == "p1"
    assert reasons == [
        "waiting for the API server: no connection (Connection refused)",
        "waiting for the API server: there is no node n1 yet",
    ]
    assert all(limit / 2 <= pause <= limit for pause, limit in zip(pauses, [0.5, 1, 2, 4, 8, 10, 10], strict=True))
    assert pauses[-1] != pauses[-2], "retries have jitter"


def is_founder(watch, cluster, now):
    return watch.is_founder(cluster, now, nodes=tuple(cluster.objects.values()))


def watch_for(cluster):
    cluster.record = FounderRecord(founder="p0", node="n0", cluster="cluster1", version="1")
    return FounderWatch(cluster.record, peer="p1", node="n1", namespace="weavemesh")


def test_a_lost_founder_is_replaced_by_one_peer_after_some_time():
    cluster = FakeCluster(node("n1"), node("n2"))
    ours = watch_for(cluster)
    theirs = FounderWatch(watch_for(cluster)._record, peer="p2", node="n2", namespace="weavemesh")
    assert not is_founder(ours, cluster, 100.0) and not is_founder(theirs, cluster, 100.0)
    assert not is_founder(ours, cluster, 100.0 + LOST_S - 1)
    assert is_founder(ours, cluster, 100.0 + LOST_S)
    assert cluster.record and cluster.record.founder == "p1"
    assert not is_founder(theirs, cluster, 100.0 + LOST_S)
    # The new founder is not lost, because its node exists.
    assert not is_founder(theirs, cluster, 100.0 + 3 * LOST_S)


def test_a_founder_is_not_replaced_while_its_node_or_its_mesh_exists():
    cluster = FakeCluster(node("n0"), node("n1"))
    ours = watch_for(cluster)
    assert not any(is_founder(ours, cluster, now) for now in (0.0, 50.0, 100.0))
    cluster.delete("n0")
    assert not is_founder(ours, cluster, 110.0)
    cluster.put(node("n2", annotations={PEER: "p2", RING: "ring1"}))
    assert not any(is_founder(ours, cluster, now) for now in (120.0, 160.0, 200.0))
    cluster.delete("n2")
    # The timer starts over.
    assert not is_founder(ours, cluster, 210.0)
    assert not is_founder(ours, cluster, 210.0 + LOST_S - 1)
    assert is_founder(ours, cluster, 210.0 + LOST_S)


def test_a_waiting_peer_lists_the_nodes_only_before_it_takes_over():
    cluster = FakeCluster(node("n0"), node("n1"))
    ours = watch_for(cluster)
    lists = cluster.lists
    outdated = (node("n1"),)
    assert not any(ours.is_founder(cluster, now, nodes=outdated) for now in (0.0, 1.0, 2.0))
    assert cluster.lists == lists
    assert not ours.is_founder(cluster, LOST_S, nodes=outdated), "the founder's node exists"
    assert cluster.lists == lists + 1


def test_a_peer_notices_that_it_has_become_the_founder():
    cluster = FakeCluster(node("n1"))
    ours = watch_for(cluster)
    cluster.record = FounderRecord(founder="p1", node="n1", cluster="cluster1", version="2")
    assert is_founder(ours, cluster, 0.0)


def test_a_mesh_is_created_again_after_a_reset_of_all_nodes():
    cluster = FakeCluster(*(node(f"n{n}", annotations={PEER: f"former{n}", RING: "ring1"}) for n in (1, 2)))
    cluster.record = FounderRecord(founder="former1", node="n1", cluster="cluster1", version="1")
    ours = FounderWatch(elect(cluster, "p1", "n1").record, peer="p1", node="n1", namespace="weavemesh")
    assert not any(is_founder(ours, cluster, now) for now in (0.0, LOST_S))
    elect(cluster, "p2", "n2")
    assert [is_founder(ours, cluster, now) for now in (100.0, 100.0 + LOST_S)] == [False, True]


def test_a_new_node_of_a_cluster_that_joined_another_mesh_never_creates_one():
    """The behavior must persist after the join option is removed and the hosts that the cluster joined are gone."""
    cluster = FakeCluster(node("n2"))
    elect(cluster, "p2", "n2", observer=True)
    cluster.put(node("n3", annotations={PEER: "p3", RING: "ring1"}))
    cluster.put(node("n1"))
    cluster.delete("n2")
    ours = FounderWatch(elect(cluster, "p1", "n1").record, peer="p1", node="n1", namespace="weavemesh")
    assert not any(is_founder(ours, cluster, now) for now in (0.0, LOST_S, 10 * LOST_S))
