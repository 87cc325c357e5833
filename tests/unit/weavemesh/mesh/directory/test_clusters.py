"""Tests which cluster a host is assigned to, and which pods the name of an exported Service resolves to."""

import asyncio
from ipaddress import IPv4Address

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.directory_host import CLUSTER, FAR, LIAR, LIARS_BLOCK, OTHER, Host
from weavemesh.base.grace import problems_after_grace
from weavemesh.mesh.directory import clusters, document, presence
from weavemesh.mesh.directory.clusters import Cluster
from weavemesh.mesh.directory.model import CLUSTER_LABEL, Entry, NodeAddresses, PodDetails
from weavemesh.mesh.directory.nodes import ClusterNodes
from weavemesh.mesh.directory.search import entries_called

WEB = Entry(FAR, "web", "pod", "shop", {"app": "web", CLUSTER_LABEL: "east"})
"""A pod on another host that has been given this cluster's label by its owner."""
OWN = IPv4Address("10.32.0.2")
UNKNOWN = "unknown"


def play(host, scenario):
    async def main(directory, _):
        host.documents.reachable = (OTHER, LIAR)
        host.table.answered(OTHER)
        host.say(OTHER, WEB)
        await directory.clusters.open()
        await scenario(directory)
        await directory.clusters._file.save_now()

    asyncio.run(host.run(main))


def claim(host, cluster, *, peer=OTHER, nickname="n2"):
    host.documents.members[peer], host.documents.clusters[peer] = nickname, cluster
    host.table.changed(peer)
    host.table._call_watchers()


async def list_nodes(host, **peers):
    nodes = {name: NodeAddresses(peer=peer, internal=(), addresses=()) for name, peer in peers.items()}
    host.nodes.set_nodes(ClusterNodes(nodes=nodes))


def seen(directory):
    """Return the cluster label that policies see on the pod of OTHER, or UNKNOWN if its labels are not trusted."""
    (entry,) = directory.users(OTHER)
    assert directory.user(FAR) == (OTHER, entry)
    return entry.labels.get(CLUSTER_LABEL) if entry.is_described else UNKNOWN


@pytest.fixture
def east(tmp_path):
    return Host(tmp_path, is_node=True, cluster_name="east")


@pytest.mark.parametrize(
    ("cluster", "is_listed", "wanted"),
    [
        pytest.param(Cluster(CLUSTER, "east"), True, "east", id="a node of this cluster"),
        pytest.param(Cluster(CLUSTER, None), True, "east", id="a node that has not got the name yet"),
        pytest.param(Cluster("an earlier ID", None), True, "east", id="a node from before the ConfigMap was deleted"),
        pytest.param(Cluster(CLUSTER, "east"), False, UNKNOWN, id="a host that no Node object names"),
        pytest.param(Cluster(CLUSTER, "west"), False, UNKNOWN, id="such a host with another name"),
        pytest.param(Cluster("other", "east"), False, UNKNOWN, id="another cluster with the same name"),
        pytest.param(Cluster("other", "west"), False, "west", id="another cluster"),
        pytest.param(Cluster("other", None), False, None, id="another cluster without a name"),
        pytest.param(None, False, None, id="a plain host"),
    ],
)
def test_the_cluster_of_a_pod_follows_from_its_host(east, monkeypatch, cluster, is_listed, wanted):
    async def scenario(directory):
        assert seen(directory) == UNKNOWN, "its host has not said anything yet"
        claim(east, Cluster("former", "north"))
        claim(east, cluster)
        await list_nodes(east, n2=OTHER if is_listed else "")
        assert seen(directory) == wanted
        assert not problems_after_grace(await directory.clusters.problems()), "a new node takes a moment"
        monkeypatch.setattr(
            clusters.codes, "CLUSTER_UNCONFIRMED", replace(clusters.codes.CLUSTER_UNCONFIRMED, grace_s=0)
        )
        codes = [problem.code for problem in problems_after_grace(await directory.clusters.problems())]
        assert codes == ["cluster-unconfirmed"] * (wanted == UNKNOWN)

    play(east, scenario)


def test_a_cluster_without_a_name_changes_no_label_and_stores_nothing(tmp_path):
    async def scenario(directory):
        claim(host, Cluster("other", "west"))
        await list_nodes(host, n2="")
        assert directory.users(OTHER) == (WEB,)
        assert [label for label, _ in directory.clusters.status_lines()] == ["Clusters", "Selectors"]

    host = Host(tmp_path, is_node=True)
    play(host, scenario)
    assert not (tmp_path / "cluster-nodes").exists()


def test_a_plain_host_labels_pods_with_their_cluster_and_leaves_containers_alone(tmp_path):
    async def scenario(directory):
        assert seen(directory) == UNKNOWN, "a rule may deny the cluster that its host has yet to name"
        changed = []
        directory.users_changed.watch(lambda peer, _: changed.append(peer))
        for name in ("west", None):
            changed.clear()
            claim(host, Cluster("other", name))
            assert seen(directory) == name and OTHER in changed
            assert len(await entries_called(directory, "west/shop/web")) == (name == "west")
            assert [*directory.clusters.status_lines()] == [("Clusters", f"{name or 'other'} (1 node)")]
        host.say(OTHER, replace(WEB, kind="container", namespace=""))
        assert seen(directory) == "east"

    host = Host(tmp_path)
    play(host, scenario)


def test_confirmed_nodes_outlast_a_lost_annotation_and_a_restart(east):
    async def first(directory):
        changed = []
        directory.users_changed.watch(lambda peer, _: changed.append(peer))
        claim(east, Cluster(CLUSTER, None))
        assert seen(directory) == "east", "before the first list of nodes, the cluster's ID is enough"
        await list_nodes(east, n2="")
        assert seen(directory) == UNKNOWN
        changed.clear()
        await list_nodes(east, n2=OTHER)
        assert changed == [OTHER]
        await list_nodes(east, n2="")
        assert seen(directory) == "east"
        assert not list(directory.clusters.status_lines())

    async def second(directory):
        claim(east, Cluster(CLUSTER, "east"), peer=LIAR)
        assert seen(directory) == "east" and directory.clusters.is_unconfirmed(LIAR)
        await list_nodes(east)
        assert seen(directory) == UNKNOWN, "its node was deleted"

    play(east, first)
    play(east, second)


def find(directory, name):
    return sorted(entry.address for entry in directory.resolve(name))


def export(host, peer, address, cluster):
    pod = replace(WEB, address=address, exports={"db": False})
    host.say_bytes(peer, document.encode([pod], services=document.service_groups([pod], cluster))[0])


def test_a_host_exports_only_its_own_addresses_and_only_while_its_agent_runs(east, monkeypatch):
    async def scenario(directory):
        claim(east, Cluster("other", "west"))
        export(east, OTHER, FAR, "west")
        export(east, LIAR, FAR + 1, "west")
        assert find(directory, "db.shop.svc") == find(directory, "db.shop.west.svc") == [FAR]
        assert find(directory, "db.shop") == find(directory, "db.shop.east.svc") == find(directory, "db.svc") == []
        east.probes.last_answer = asyncio.get_running_loop().time()
        east.probes.agent_silent_since = east.probes.last_answer - 10
        assert find(directory, "db.shop.svc") == [FAR], "an upgrade stops the agent for a moment"
        monkeypatch.setattr(presence, "AGENT_LOST_S", 0.000001)
        export(east, LIAR, LIARS_BLOCK[1], "north")
        assert find(directory, "db.shop.svc") == [FAR, LIARS_BLOCK[1]], "gossip reaches a slow agent"
        east.documents.reachable = (LIAR,)
        claim(east, Cluster("other", "west"))
        assert find(directory, "db.shop.svc") == [LIARS_BLOCK[1]]
        assert find(directory, "db.shop.west.svc") == [FAR], "no other pod has this name"
        assert directory.exports.on(OTHER)[int(FAR)][0].services == ["db.shop.west.svc"]
        monkeypatch.setattr(presence, "AGENT_GONE_S", 0.000001)
        assert find(directory, "db.shop.west.svc") == directory.exports.on(OTHER)[int(FAR)][0].services == []
        east.say(LIAR)
        assert find(directory, "web") == [FAR]

    play(east, scenario)


def test_a_host_called_svc_does_not_hide_an_export(east):
    async def scenario(directory):
        claim(east, None, peer=LIAR, nickname="svc")
        east.say(LIAR, Entry(LIARS_BLOCK[1], "db.shop", "container"))
        assert find(directory, "db.shop.svc") == []
        export(east, OTHER, FAR, "")
        assert find(directory, "db.shop.svc") == [FAR]

    play(east, scenario)


def test_an_own_pod_leaves_when_it_is_unready_deleted_or_ended(east):
    async def scenario(directory):
        ready = PodDetails("shop", "db-0", {}, (), "u1", exports={"db": False})
        directory.put("pod", Entry(OWN, "db-0", "pod", "shop", uid="u1"))
        for pods, wanted in (
            ([replace(ready, exports=None)], [OWN]),
            ([replace(ready, exports={})], []),
            ([replace(ready, uid="u2")], []),
            ([], []),
        ):
            await directory.set_pods([ready])
            assert find(directory, "db.shop.east.svc") == [OWN]
            await directory.set_pods(pods)
            assert find(directory, "db.shop.svc") == wanted, pods
        await directory.set_pods([ready])
        directory.withdraw("pod")
        assert find(directory, "db.shop.svc") == []

    play(east, scenario)


def test_a_false_claim_is_noticed_before_the_watchers_of_the_peers_have_run(east):
    async def scenario(directory):
        await list_nodes(east)
        claim(east, Cluster("other", "west"))
        assert not directory.clusters.is_unconfirmed(OTHER)
        east.documents.clusters[OTHER] = Cluster("other", "east")
        east.table.changed(OTHER)
        assert directory.clusters.is_unconfirmed(OTHER)

    play(east, scenario)


def test_no_claim_is_believed_after_the_list_of_nodes_was_damaged(east, tmp_path):
    async def scenario(directory):
        claim(east, directory.clusters.own)
        assert seen(directory) == UNKNOWN
        await list_nodes(east, n2=OTHER)
        assert seen(directory) == "east"

    (tmp_path / "cluster-nodes").touch(mode=0o600)
    play(east, scenario)
