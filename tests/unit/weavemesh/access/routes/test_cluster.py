"""The routes of the mesh file leave out a cluster's nodes, API servers and Services, and nothing else."""

from ipaddress import ip_address

import pytest

from tests.unit.weavemesh.directory_host import LIAR, OTHER
from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.access.routes.cluster import LEFT_OUT_MAX
from weavemesh.credentials.admin_key import AdminKey, TrustAnchor
from weavemesh.mesh.directory.model import NodeAddresses
from weavemesh.mesh.directory.nodes import ClusterNodes

NODE = {"admin": TrustAnchor(AdminKey.generate().public), "node": "uid/n1"}
NODES = "10.70.0.2", "fd20::2"
CLUSTER = {"api_servers": ("10.71.0.1",), "service_ranges": ("10.96.0.0/12", "fd20:96::/112")}
ROUTES = {"10.64.0.0/10": {"office": OTHER}, "fd20::/16": {"office": OTHER}}


@pytest.fixture(autouse=True)
def _api_service(monkeypatch):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
    monkeypatch.setenv("KUBERNETES_PORT_443_TCP_ADDR", "10.96.0.1")


async def tell(agent, addresses, **fields):
    nodes = {"n2": NodeAddresses(peer=LIAR, internal=(), addresses=tuple(addresses))}
    agent.host.nodes.set_nodes(ClusterNodes(nodes=nodes, **fields))
    await agent.services["PodService"].update_filter()
    await agent.host.guard.autosave.save_now()


def assert_left_out(agent, *addresses):
    prefixes = [prefix for route in agent.host.peers.routes for prefix in route.prefixes]
    for address in (*addresses, "10.71.0.1", "10.96.0.1", "10.111.0.9", "fd20:96::a"):
        assert not any(ip_address(address) in prefix for prefix in prefixes)
        agent.assert_verdicts(f"accept - lan > eth0 {address} \n accept eth0 {address} > - lan")
    agent.assert_verdicts("drop wmv1 pod > eth0 10.70.0.9 \n drop wmv1 pod > eth0 fd20::9")


async def test_routes_follow_the_nodes_that_come_and_go(tmp_path):
    async with running_agent(tmp_path, **NODE) as agent:
        await tell(agent, ["10.70.0.9"], **CLUSTER)
        await agent.services["RouteService"].set_signed(ROUTES)
        await tell(agent, NODES)
        assert_left_out(agent, *NODES)
        problems = await agent.services["RouteService"].problems()
        assert {problem.subject for problem in problems if problem.code == "route-unsafe"} == {*ROUTES}


async def test_a_node_that_its_own_tunnel_reaches_is_not_called_unencrypted(tmp_path):
    async with running_agent(tmp_path, **NODE) as agent:
        routes, office = agent.services["RouteService"], {"10.70.0.0/16": {"office": OTHER}}
        await tell(agent, ["10.70.0.2", "10.70.0.3"], **CLUSTER)
        await routes.set_signed(office)
        agent.start(routes._router._reconciler)
        for tunnelled, left in ((["10.70.0.2"], ("10.70.0.3/32",)), (["10.70.0.2", "10.70.0.3"], ())):
            agent.host.peers.routes.set_nodes(dict.fromkeys(map(ip_address, tunnelled), LIAR))
            await routes._router._reconciler.passes.wait_until(
                lambda left=left: routes.statuses()[0].exceptions == left
            )
            unsafe = [problem.sentence for problem in await routes.problems() if problem.code == "route-unsafe"]
            assert len(unsafe) == len(left) and "10.70.0.2" not in f"{unsafe} {routes.statuses()[0]}"


async def test_new_and_stored_routes_spare_the_cluster_after_a_restart_without_the_api_server(tmp_path):
    async with running_agent(tmp_path, **NODE) as agent:
        await tell(agent, NODES, **CLUSTER)
    for _restart in range(2):
        async with running_agent(tmp_path, **NODE) as agent:
            await agent.services["RouteService"].set_signed(ROUTES)
            assert_left_out(agent, *NODES)


async def test_routes_spare_both_the_service_and_a_later_configured_api_server(tmp_path, monkeypatch):
    async with running_agent(tmp_path, **NODE) as agent:
        await tell(agent, NODES, **CLUSTER)
        await agent.services["RouteService"].set_signed(ROUTES)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.72.0.1")
    async with running_agent(tmp_path, **NODE) as agent:
        await agent.services["RouteService"].open()
        await agent.services["RouteService"].set_signed(ROUTES)
        await tell(agent, NODES)
        assert_left_out(agent, "10.72.0.1")


async def test_a_configured_api_server_is_not_mistaken_for_the_service(tmp_path, monkeypatch):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.72.0.1")
    async with running_agent(tmp_path, **NODE) as agent:
        routes = agent.services["RouteService"]
        await routes.set_signed({"10.96.0.0/11": {"office": OTHER}, "10.72.0.0/16": {"office": OTHER}})
        assert [status.network for status in routes.statuses() if status.state == "skipped"] == ["10.96.0.0/11"]


@pytest.mark.parametrize(
    ("network", "gateway", "known", "codes"),
    [
        ("10.96.0.0/12", LIAR, CLUSTER, []),
        ("10.100.0.0/24", OTHER, CLUSTER, ["route-unsafe"]),
        ("10.96.0.0/11", OTHER, {}, ["route-unsafe"]),
        ("10.70.0.0/16", LIAR, CLUSTER, ["route-unsafe"]),
    ],
)
async def test_a_skipped_route_is_reported_unless_it_leads_to_the_own_services(
    tmp_path, network, gateway, known, codes
):
    async with running_agent(tmp_path, **NODE) as agent:
        routes = agent.services["RouteService"]
        await tell(agent, (f"10.70.0.{number}" for number in range(LEFT_OUT_MAX + 1)), **known)
        await routes.set_signed({network: {"gateway": gateway}})
        assert routes.statuses()[0].state == "skipped"
        assert [problem.code for problem in await routes.problems()] == codes
