"""Tests which mesh addresses are attributed to a Kubernetes node, and that this survives a restart."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.directory_host import LIAR, LIARS_BLOCK, OTHER, Host
from tests.unit.weavemesh.sample_policy import PolicyParts
from tests.unit.weavemesh.sample_views import summary
from weavemesh.policy.model import Nodes
from weavemesh.policy.requests import NodeDetails
from weavemesh.policy.sources import Source

OUTSIDE = {"192.0.2.2"}
ALL = {*OUTSIDE, "10.32.0.65", "fd57::a20:41"}


class Cluster:
    """The agent on the node n1, in a cluster that also has the node n2."""

    def __init__(self, folder):
        self.host, self.views = Host(folder, is_node=True), {}
        self.host.documents.core.peer = self.views.get

    def run(self, check):
        async def scenario(directory, pool):
            self.sources = PolicyParts(self.host, directory, pool, node="uid/n1").sources
            await check()
            await self.sources.save()

        asyncio.run(self.host.run(scenario))

    def claims(self, peer, node, address):
        said = replace(summary(), node=node, overlay_ipv4=address).encode()
        self.views[peer] = SimpleNamespace(name=peer, summary=said, reachable=True, is_member=True, found_instead=None)

    async def annotate(self, peer):
        n2 = NodeDetails(labels={"role": "db"}, addresses=tuple(OUTSIDE), peer=peer)
        await self.sources.set_cluster(Source(nodes={"n2": n2}, resolvers=("10.96.0.10",)))

    async def notify_watchers(self):
        """Notify the watchers of the peer table, and wait until they have run."""
        called = asyncio.Event()
        self.host.table.watch(called.set)
        self.host.table.notify()
        await called.wait()

    def addresses(self):
        return self.sources.policies.addresses_of(Nodes())


@pytest.fixture
def cluster(tmp_path):
    return Cluster(tmp_path)


@pytest.mark.parametrize(
    ("peer", "node", "address", "wanted"),
    [
        pytest.param(OTHER, "uid/n2", "10.32.0.65", ALL, id="both agree"),
        pytest.param(LIAR, "uid/n2", "10.32.0.129", OUTSIDE, id="the node does not name the host"),
        pytest.param(OTHER, "uid/n3", "10.32.0.65", OUTSIDE, id="the node names the host of another one"),
        pytest.param(OTHER, "other/n2", "10.32.0.65", OUTSIDE, id="of another cluster"),
        pytest.param(OTHER, "uid/n2", "10.32.0.129", OUTSIDE, id="the address of another host"),
        pytest.param(OTHER, "uid/n2", "198.51.100.7", OUTSIDE, id="an address outside the mesh"),
    ],
)
def test_node_and_peer_must_name_each_other(cluster, peer, node, address, wanted):
    async def check():
        await cluster.annotate(OTHER)
        assert cluster.addresses() == OUTSIDE
        cluster.claims(peer, node, address)
        await cluster.notify_watchers()
        assert cluster.addresses() == wanted

    cluster.run(check)


def test_an_address_stays_until_its_peer_loses_it(cluster):
    async def check():
        cluster.claims(OTHER, "uid/n2", "10.32.0.65")
        await cluster.annotate(OTHER)
        policies = cluster.sources.policies
        # Simulate a restart of the other node's agent.
        cluster.claims(OTHER, "uid/n2", None)
        await cluster.notify_watchers()
        assert cluster.sources.policies is policies
        for wrong in ("", "invented", LIAR):
            await cluster.annotate(wrong)
            assert cluster.addresses() == ALL
        cluster.host.table.set_ranges({LIAR: (LIARS_BLOCK,)})
        await cluster.notify_watchers()
        assert cluster.addresses() == OUTSIDE

    cluster.run(check)


def test_a_restart_needs_neither_the_api_server_nor_the_peers(cluster):
    async def before():
        cluster.claims(OTHER, "uid/n2", "10.32.0.65")
        await cluster.annotate(OTHER)

    async def after():
        assert cluster.addresses() == ALL
        await cluster.notify_watchers()
        assert cluster.addresses() == ALL
        assert cluster.sources.policies.addresses_of(Nodes(only_mesh=True)) == ALL - OUTSIDE
        assert cluster.sources.resolvers == ("10.96.0.10",)

    cluster.run(before)
    cluster.views.clear()
    cluster.run(after)
