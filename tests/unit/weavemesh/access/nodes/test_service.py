"""A node's address goes to the peer that is confirmed to run there, or nowhere, also without the API server."""

from contextlib import asynccontextmanager
from ipaddress import ip_address, ip_network

import pytest

from tests.toolkit.nft_evaluator import assert_verdicts
from tests.unit.weavemesh.directory_host import LIAR, OTHER
from tests.unit.weavemesh.sample_agent import ULA, returning, running_agent
from weavemesh.access.nodes.report import ATTACHMENT
from weavemesh.base import state_files
from weavemesh.mesh.directory.model import NodeAddresses
from weavemesh.mesh.directory.nodes import ClusterNodes, NodePeer

NETWORKS = ip_network("172.21.0.0/16"), ip_network("172.22.0.0/16")
FAR = ip_address("172.22.0.12")
ENCRYPTED = "drop wmv1 pod > eth0 172.22.0.12"


def node(peer, *addresses):
    internal = tuple(map(str, addresses))
    return NodeAddresses(peer=peer, internal=internal, addresses=internal)


@pytest.fixture(autouse=True)
def no_routing_rules(monkeypatch):
    monkeypatch.setattr("weavemesh.linux.netlink.rtnetlink.in_thread", returning())
    monkeypatch.setattr("weavemesh.linux.nftables.table_guard.NftTableGuard.delete_stale", returning())


@asynccontextmanager
async def running_node(path, *, networks=NETWORKS, rejected=(), own=()):
    """Run the agent of the node n1, until its service for nodes is ready."""
    async with running_agent(path, node="uid/n1", node_networks=networks) as agent:
        blocks = {OTHER: (ip_network("10.32.0.128/26"),), LIAR: (ip_network("10.32.0.192/26"),)}
        agent.host.peers.set_ranges({**agent.host.peers.ranges, **blocks})
        agent.kernel.rejected.update(rejected)
        for address in own:
            agent.kernel.add_address("eth0", address)
        agent.start(agent.services["NodeService"])
        await agent.services["NodeService"].ready()
        yield agent


async def list_nodes(agent, **others):
    nodes = {"n1": node(agent.host.identity.name, "172.21.0.11"), **others}
    agent.host.nodes.set_nodes(ClusterNodes(nodes=nodes, api_servers=(str(FAR),), api_port=6443))
    await agent.services["NodeService"]._reconciler.wait_attempted()


def confirm(agent):
    agent.host.nodes.restore({"n2": NodePeer(OTHER, "10.32.0.129", None), "n3": NodePeer(LIAR, "10.32.0.193", None)})


async def test_the_packets_for_a_node_whose_peer_is_not_confirmed_go_nowhere(tmp_path):
    async with running_node(tmp_path) as agent:
        assert not agent.services["NodeService"].has_rules()
        await list_nodes(agent, n2=node(OTHER, FAR))
        assert agent.host.peers.routes.nodes == {FAR: None}
        assert agent.services["NodeService"].has_rules()
        agent.assert_verdicts(ENCRYPTED)


async def test_only_the_clusters_nodes_and_pods_reach_this_nodes_address(tmp_path):
    """The peer LIAR is a host outside the cluster, although the Node object of n3 names it."""
    in_mesh = {"node": "10.32.0.129", "pod": "10.32.0.130", "host": "10.32.0.193", "container": "10.32.0.194"}
    addresses = {name: (address, ULA[int(ip_address(address))]) for name, address in in_mesh.items()}
    addresses |= {"own": ("172.21.0.11", "fd21::11"), "second": ("172.21.0.50", "fd21::50")}
    addresses["neighbour"] = "172.21.0.13", "fd21::13"
    own = *addresses["own"], *addresses["second"]
    async with running_node(tmp_path, networks=(*NETWORKS, ip_network("fd21::/64")), own=own) as agent:
        agent.host.nodes.restore({"n2": NodePeer(OTHER, in_mesh["node"], None)})
        own = node(agent.host.identity.name, *addresses["own"])
        await list_nodes(agent, n1=own, n2=node(OTHER, FAR), n3=node(LIAR, *addresses["neighbour"]))
        rows = """
            accept wm0 node      > -    own
            accept wm0 pod       > -    own
            drop   wm0 host      > -    own
            drop   wm0 container > -    own
            drop   wm0 pod       > -    second
            drop   wm0 pod       > eth0 neighbour
        """
        assert_verdicts(rows, *agent.tables.values(), addresses=addresses)


async def test_the_host_reaches_only_the_api_server_and_what_it_depends_on_outside_the_tunnel(tmp_path, monkeypatch):
    needed = {ip_address("172.22.0.53"): "a resolver"}
    monkeypatch.setattr("weavemesh.mesh.dependencies.resolvers_and_proxy", returning(needed))
    async with running_node(tmp_path) as agent:
        await agent.services["NodeService"].open()
        await list_nodes(agent, n2=node(OTHER, FAR), n3=node(LIAR, "172.22.0.13"), n4=node("", "172.22.0.53"))
        agent.assert_verdicts(f"""
            accept - 172.21.0.11 > eth0 {FAR}       tcp/6443
            drop   - 172.21.0.11 > eth0 172.22.0.13 tcp/6443
            accept - 172.21.0.11 > eth0 172.22.0.53 udp/53
        """)


async def test_no_node_sends_from_its_address_before_the_kernel_has_the_rules_that_limit_it(tmp_path):
    async with running_node(tmp_path, rejected=["nodes"]) as agent:
        confirm(agent)
        await list_nodes(agent, n2=node(OTHER, FAR))
        assert not agent.host.peers.routes.nodes
        assert not agent.services["NodeService"].has_rules()


async def test_a_restart_changes_no_route_and_lets_no_other_node_take_an_address(tmp_path):
    async with running_node(tmp_path) as agent:
        confirm(agent)
        await list_nodes(agent, n2=node(OTHER, FAR))
        assert agent.host.peers.routes.nodes == {FAR: OTHER}
    async with running_node(tmp_path) as agent:
        assert agent.host.peers.routes.nodes == {FAR: OTHER}
        agent.assert_verdicts(f"{ENCRYPTED} \n accept - 172.21.0.11 > eth0 {FAR} tcp/6443")
        confirm(agent)
        await list_nodes(agent, n2=node(OTHER, FAR), n3=node(LIAR, FAR))
        assert agent.host.peers.routes.nodes == {FAR: OTHER}


async def test_a_restarted_agent_accepts_its_address_from_its_first_document_on(tmp_path):
    async with running_node(tmp_path) as agent:
        await list_nodes(agent)
    async with running_agent(tmp_path, node="uid/n1", node_networks=NETWORKS) as agent:
        assert agent.host.directory.attachment(agent.host.identity.name, ATTACHMENT) == b"172.21.0.11"


async def test_without_the_option_the_rules_and_the_stored_nodes_are_removed(tmp_path):
    async with running_node(tmp_path) as agent:
        await list_nodes(agent, n2=node(OTHER, FAR))
    async with running_node(tmp_path, networks=()) as agent:
        await agent.services["NodeService"]._table.wait_applied()
        assert "nodes" not in agent.tables
        assert agent.host.folder.read(state_files.NODES) is None
