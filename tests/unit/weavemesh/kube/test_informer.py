"""Tests that an informer mirrors the API server's objects, and keeps them while the server is unreachable."""

import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.toolkit.waiting import block_for_rounds, block_until
from tests.unit.weavemesh.kube.fake_cluster import FakeCluster
from weavemesh.kube import informer
from weavemesh.kube.cluster_api import CLUSTER_NETWORK_POLICIES, NAMESPACES, ClusterError, Gone
from weavemesh.kube.informer import Informer
from weavemesh.kube.objects import meta_of


class Names(Informer[str]):
    """Tracks the names of the objects, except names that begin with a dot, and counts the changes."""

    def __init__(self, cluster, resource=NAMESPACES):
        self.changes = []
        super().__init__(resource, _name, lambda: cluster, lambda: self.changes.append(set(self.objects or ())))
        threading.Thread(target=self.run, daemon=True).start()


def _name(content):
    name = meta_of(content).name
    return None if name.startswith(".") else name


@pytest.fixture
def fast(monkeypatch):
    for name in ("RETRY_S", "RETRY_S_MAX", "MISSING_S"):
        monkeypatch.setattr(informer, name, 0.01)


@pytest.fixture
def cluster():
    one = FakeCluster()
    one.others[NAMESPACES] = {}
    yield one
    one.end()


@pytest.mark.usefixtures("fast")
def test_changes_are_followed_and_others_ignored(cluster):
    cluster.put_other(NAMESPACES, metadata={"name": "a"})
    names = Names(cluster)
    block_until(lambda: names.changes == [{"a"}])
    cluster.put_other(NAMESPACES, metadata={"name": "b"})
    cluster.put_other(NAMESPACES, metadata={"name": "b"}, status={"phase": "Active"})
    cluster.put_other(NAMESPACES, metadata={"name": ".c"})
    cluster.delete_other(NAMESPACES, "a")
    block_until(lambda: names.changes == [{"a"}, {"a", "b"}, {"b"}])


@pytest.mark.usefixtures("fast")
def test_an_unreachable_server_changes_nothing(cluster):
    cluster.put_other(NAMESPACES, metadata={"name": "a"})
    names = Names(cluster)
    block_until(lambda: names.objects == ("a",))
    cluster.is_down = True
    cluster.break_watches()
    cluster.put_other(NAMESPACES, metadata={"name": "b"})
    block_for_rounds(lambda: cluster.failed_connections)
    assert names.objects == ("a",)
    cluster.is_down = False
    block_until(lambda: names.objects == ("a", "b"))
    assert cluster.lists == 1, "the watch continues where it ended"


@pytest.mark.usefixtures("fast")
def test_an_outdated_watch_lists_the_objects_again(cluster):
    cluster.put_other(NAMESPACES, metadata={"name": "a"})
    names = Names(cluster)
    block_until(lambda: names.objects == ("a",))
    cluster.is_down = True
    cluster.break_watches()
    cluster.delete_other(NAMESPACES, "a")
    cluster.forget_history()
    cluster.is_down = False
    block_until(lambda: names.objects == ())
    assert cluster.list_versions == ["", "2"], "no list may be older than what is known"


@pytest.mark.usefixtures("fast")
def test_a_server_with_a_restored_backup_is_listed_without_the_last_version(cluster):
    cluster.put_other(NAMESPACES, metadata={"name": "a"})
    restored = FakeCluster()
    restored.others[NAMESPACES] = {}
    cluster.watch = Mock(side_effect=Gone("the version is too old"))
    servers = iter([cluster])
    names = Informer(NAMESPACES, _name, lambda: next(servers, restored), lambda: None)
    threading.Thread(target=names.run, daemon=True).start()
    block_until(lambda: names.objects == ())
    assert restored.list_versions == ["2", ""]


def test_retries_have_jitter(cluster, monkeypatch):
    pauses = []

    def sleep(seconds):
        pauses.append(seconds)
        cluster.is_down = len(pauses) < 20

    cluster.is_down = True
    monkeypatch.setattr(informer, "time", SimpleNamespace(sleep=sleep))
    names = Names(cluster)
    block_until(lambda: names.objects == ())
    assert len(set(pauses)) > 10 and max(pauses) <= informer.RETRY_S_MAX


@pytest.mark.usefixtures("fast")
def test_a_kind_has_no_objects_while_it_is_not_installed(cluster):
    names = Names(cluster, CLUSTER_NETWORK_POLICIES)
    block_until(lambda: names.objects == ())
    cluster.put_other(CLUSTER_NETWORK_POLICIES, metadata={"name": "a"})
    block_until(lambda: names.objects == ("a",))
    del cluster.others[CLUSTER_NETWORK_POLICIES]
    cluster.break_watches()
    block_until(lambda: names.objects == ())
    cluster.put_other(CLUSTER_NETWORK_POLICIES, metadata={"name": "b"})
    block_until(lambda: names.objects == ("b",))


@pytest.mark.usefixtures("fast")
def test_a_server_that_does_not_know_a_kind_yet_changes_nothing(cluster):
    cluster.put_other(CLUSTER_NETWORK_POLICIES, metadata={"name": "a"})
    cluster.unknown_once.add(CLUSTER_NETWORK_POLICIES)
    names = Names(cluster, CLUSTER_NETWORK_POLICIES)
    block_until(lambda: names.changes)
    assert names.changes == [{"a"}]
    assert cluster.lists == 2


def test_a_new_kind_is_followed_within_seconds_also_after_an_outage(cluster, monkeypatch):
    """The API server refuses requests while it sets up storage for a new kind. This test uses a simulated clock."""
    outage_ends_s, installed_s, now = 600, 1000, 0
    refusals = [ClusterError("429 storage is (re)initializing")]

    def sleep(seconds):
        nonlocal now
        now += seconds
        cluster.is_down = now < outage_ends_s
        if now >= installed_s:
            cluster.put_other(CLUSTER_NETWORK_POLICIES, metadata={"name": "a"})

    def connected():
        if now >= installed_s and refusals:
            raise refusals.pop()
        return cluster

    monkeypatch.setattr(informer, "time", SimpleNamespace(sleep=sleep))
    names = Informer(CLUSTER_NETWORK_POLICIES, _name, connected, lambda: None)
    threading.Thread(target=names.run, daemon=True).start()
    block_until(lambda: names.objects == ("a",))
    assert now <= installed_s + 10
