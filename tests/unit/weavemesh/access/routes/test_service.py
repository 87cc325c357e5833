"""Only the operator decides which networks are routed, and which hosts are their gateways."""

from ipaddress import ip_address, ip_network
from unittest.mock import Mock

import pytest

from tests.unit.weavemesh.directory_host import LIAR, OTHER
from tests.unit.weavemesh.fake_kernel import FakeKernel
from tests.unit.weavemesh.sample_agent import returning, running_agent
from weavemesh.access.routes.cluster import ClusterAddresses
from weavemesh.access.routes.gateways import ATTACHMENT, Gateways
from weavemesh.access.routes.requests import ADD_ROUTE, REMOVE_ROUTE
from weavemesh.access.routes.saved import Route
from weavemesh.access.routes.service import _delete_stale, _is_stale
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.mesh import dependencies
from weavemesh.mesh.directory.host_names import HostNames
from weavemesh.mesh.directory.nodes import NodePeer
from weavemesh.mesh.guard import saved as saved_guard

LAN, OFFICE = "192.168.1.0/24", "172.20.0.0/16"
CLOSED, OPEN = "drop wm0 far > eth0 192.168.1.7", "masquerade wm0 far > eth0 192.168.1.7"


async def test_a_host_opens_its_lan_only_while_it_is_named_as_the_gateway(tmp_path):
    async with running_agent(tmp_path) as agent:
        own, routes = agent.host.identity.name, agent.services["RouteService"]
        for signed, verdict in (({LAN: {"gateway": own}}, OPEN), ({}, CLOSED)):
            await routes.set_signed(signed)
            agent.assert_verdicts(verdict)
        for gateway, verdict in ((OTHER, CLOSED), (own, OPEN)):
            await agent.ask(ADD_ROUTE, network=LAN, gateways=(gateway,))
            agent.assert_verdicts(verdict)
        for network in (LAN, "192.168.0.0/16"):
            await routes.set_signed({network: {"gateway": OTHER}})
            with pytest.raises(UserError, match="mesh file"):
                await agent.ask(ADD_ROUTE, network=LAN, gateways=(own,))
            agent.assert_verdicts(CLOSED)
        await routes.set_signed({})
        agent.fill_disk()
        await agent.ask(REMOVE_ROUTE, network=LAN)
        agent.assert_verdicts(CLOSED)
        with pytest.raises(UserError):
            await agent.ask(ADD_ROUTE, network="192.168.1.0/25", gateways=(own,))
        assert not [*agent.host.peers.routes]


async def test_the_status_describes_a_route_either_in_a_line_or_in_a_problem(tmp_path):
    async with running_agent(tmp_path) as agent:
        routes = agent.services["RouteService"]
        await routes.set_signed({LAN: {"gateway": agent.host.identity.name}, OFFICE: {"gateway": OTHER}})
        assert [line.split()[0] for _, line in routes.status_lines()] == [LAN]
        assert [problem.subject for problem in await routes.problems()] == [OFFICE]


async def test_no_host_becomes_a_gateway_by_taking_its_name_or_announcing_its_network(tmp_path):
    async with running_agent(tmp_path) as agent:
        called, directory = {OTHER: "office", LIAR: "office"}, agent.host.directory
        agent.patch.setattr(directory.host_names, "find", lambda _: called)
        agent.patch.setattr(directory, "attachment", lambda *_: f"{OFFICE} 10.32.0.0/25".encode())
        with pytest.raises(UserError, match="several"):
            await agent.ask(ADD_ROUTE, network=OFFICE, gateways=("office",))
        called = {OTHER: "office"}
        await agent.ask(ADD_ROUTE, network=OFFICE, gateways=("office",))
        called = {LIAR: "office"}
        assert agent.services["RouteService"].find_gateway("office") is None, "it owns no addresses"
        await agent.services["RouteService"].set_signed({"10.32.0.0/25": {"office": LIAR}})
        assert [route.gateway for route in agent.host.peers.routes] == [OTHER, None]
    async with running_agent(tmp_path) as agent:
        assert agent.services["RouteService"].statuses()[0].peers == (OTHER,)
        agent.assert_verdicts("drop wmv1 pod > eth0 172.20.0.7")


async def test_a_route_to_a_rebuilt_gateway_says_that_it_names_the_former_host(tmp_path):
    async with running_agent(tmp_path) as agent:
        called, routes = {OTHER: "office"}, agent.services["RouteService"]
        agent.patch.setattr(agent.host.directory.host_names, "find", lambda name: called if name == "office" else {})
        agent.patch.setattr(agent.host.directory, "attachment", lambda *_: OFFICE.encode())
        await agent.ask(ADD_ROUTE, network=OFFICE, gateways=("office",))
        agent.patch.setattr(Gateways, "_is_down", lambda _, peer: peer == OTHER)

        async def problem():
            routes._gateways._update_health()
            routes._router._decide()
            (only,) = await routes.problems()
            return only

        assert "office does not answer" in (await problem()).sentence
        called = {LIAR: "office"}
        rebuilt = await problem()
        assert f"the route still names the former one, {OTHER}" in rebuilt.sentence
        assert f"`weavemesh route add {OFFICE} --via office`" in rebuilt.remedy
        assert routes.statuses()[0].peers == (OTHER,)


async def test_the_route_of_an_option_keeps_its_gateway_and_ends_with_the_option(tmp_path, monkeypatch):
    option = {ip_network(OFFICE): ("office",)}
    for routes, holder, peers in ((option, OTHER, [(OTHER,)]), (option, LIAR, [(OTHER,)]), ({}, OTHER, [])):
        monkeypatch.setattr(HostNames, "find", Mock(return_value={holder: "office"}))
        async with running_agent(tmp_path, routes=routes) as agent:
            assert [route.peers for route in agent.services["RouteService"].statuses()] == peers
            await agent.services["RouteService"]._router._local_file.autosave.save_now()


async def test_a_route_leaves_out_only_the_addresses_in_it_that_the_host_needs(tmp_path):
    async with running_agent(tmp_path) as agent:
        agent.kernel.add_address("eth0", "192.168.1.2/24")
        needed = dict.fromkeys(map(ip_address, ("192.168.2.53", "192.168.1.1", "198.51.100.53")), "a resolver")
        agent.patch.setattr("weavemesh.mesh.dependencies.find", returning(needed))
        routes = agent.services["RouteService"]
        await routes.set_signed({"192.168.0.0/16": {"office": OTHER}})
        assert [[*route.kept] for route in routes._router.routes.values()] == [["192.168.2.53"]]
        agent.assert_verdicts("accept - lan > eth0 192.168.2.53 \n drop - lan > eth0 192.168.2.54")


@pytest.mark.parametrize(
    ("local", "kept"), [("172.20.0.0/24", {"172.20.0.53"}), ("172.20.7.0/24", set())], ids=["overridden", "gone"]
)
async def test_an_upgrade_keeps_what_the_host_needs_behind_a_route_that_no_longer_wins(tmp_path, local, kept):
    async with running_agent(tmp_path) as agent:
        routes = agent.services["RouteService"]
        agent.kernel.add_route("eth0", "172.20.0.0/24", via="192.168.1.1")
        await routes.set_signed({OFFICE: {"office": OTHER}})
        needed = dict.fromkeys(map(ip_address, ("172.20.0.53", "172.20.7.53")), dependencies.RESOLVER)
        agent.patch.setattr(dependencies, "find", returning(needed))
        routes._router._formerly_local = [ip_network(local)]
        await routes.open()
        assert routes.statuses()[0].exceptions == tuple(f"{address}/32" for address in kept)


async def test_a_resolver_behind_a_gateway_stays_encrypted_when_its_route_is_split(tmp_path):
    async with running_agent(tmp_path) as agent:
        routes = agent.services["RouteService"]
        await routes.set_signed({OFFICE: {"office": OTHER}})
        needed = {ip_address("172.20.0.53"): "a resolver"}
        agent.patch.setattr("weavemesh.mesh.dependencies.find", returning(needed))
        await routes.set_signed({"172.20.0.0/24": {"office": OTHER}})
        agent.assert_verdicts("drop - lan > eth0 172.20.0.53 \n accept - lan > eth0 172.20.1.53")


@pytest.mark.parametrize(("nodes", "gateway"), [(None, None), ({"n2": Mock()}, OTHER)])
def test_on_kubernetes_only_the_node_object_says_who_a_gateway_is(nodes, gateway):
    host = Mock(nodes=Mock(nodes=nodes, confirmed=lambda _: {"n2": NodePeer(OTHER, "10.32.0.65", None)}))
    host.directory.host_names.find.return_value = {LIAR: "n2"}
    assert Gateways(host, probes=None).find("n2") == gateway


@pytest.mark.parametrize(("source", "is_in_mesh"), [("10.32.0.1", True), ("172.20.0.2", False)])
def test_a_route_change_restarts_only_flows_with_the_source_of_the_old_route(source, is_in_mesh):
    flow = Mock(server=ip_address("172.20.0.9").packed, source=ip_address(source).packed)
    office, mesh = [ip_network(OFFICE)], [ip_network("10.32.0.0/12")]
    assert _is_stale(flow, before=office, now=[], mesh=mesh) == is_in_mesh
    assert _is_stale(flow, before=[], now=office, mesh=mesh) != is_in_mesh
    assert not _is_stale(flow, before=[], now=[], mesh=mesh)


@pytest.mark.parametrize(("server", "is_deleted"), [("192.168.1.7", False), ("198.51.100.99", True)])
def test_a_route_change_keeps_flows_to_the_addresses_of_this_host(server, is_deleted):
    kernel = FakeKernel()
    kernel.add_address("eth0", "192.168.1.7/24")
    kernel.connections = [Mock(server=ip_address(server).packed, source=ip_address("10.32.0.2").packed)]
    _delete_stale(kernel, before=[ip_network(server)], now=[], mesh=[ip_network("10.32.0.0/12")])
    assert (not kernel.connections) == is_deleted


async def test_a_name_in_the_form_of_an_id_is_a_name_unless_a_host_has_that_id(tmp_path):
    async with running_agent(tmp_path) as agent:
        routes, own = agent.services["RouteService"], agent.host.identity.name
        agent.host.peers.set_ranges({own: (ip_network("10.32.0.0/25"),), OTHER: (ip_network("10.32.0.128/25"),)})
        agent.patch.setattr(agent.host.directory.host_names, "find", lambda name: {own: name})
        for name, peer in (("productionrouter", own), (OTHER, OTHER)):
            await agent.ask(ADD_ROUTE, network=LAN, gateways=(name,))
            assert routes.statuses()[0].peers == (routes.find_gateway(name),) == (peer,)


async def test_an_id_in_an_option_is_never_taken_for_a_name(tmp_path, monkeypatch):
    monkeypatch.setattr(HostNames, "find", Mock(return_value={LIAR: OTHER}))
    async with running_agent(tmp_path, routes={ip_network(OFFICE): (OTHER,)}) as agent:
        (status,) = agent.services["RouteService"].statuses()
        assert status.peers == (OTHER,) and "read as an ID" in str(status)


async def test_a_host_that_has_moved_encrypts_again_what_it_needed_only_where_it_was(tmp_path):
    async with running_agent(tmp_path) as agent:
        routes = agent.services["RouteService"]
        needed = {ip_address("172.20.0.53"): dependencies.RESOLVER, ip_address("172.20.0.9"): dependencies.PROXY}
        agent.patch.setattr("weavemesh.mesh.dependencies.find", returning(needed))
        agent.patch.setattr("weavemesh.access.routes.router.host_resolvers", frozenset)
        for subnet, wanted in ((LAN, {"172.20.0.53", "172.20.0.9"}), ("192.168.9.0/24", {"172.20.0.9"})):
            agent.kernel.flush()
            agent.kernel.add_route("eth0", subnet)
            agent.kernel.add_route("eth0", "0.0.0.0/0", via=ip_network(subnet)[1])
            await routes._router.set_signed({ip_network(OFFICE): Route(gateways={"office": OTHER})})
            await routes._wait_applied()
            (route,) = agent.host.peers.routes
            assert {str(exception.prefix[0]) for exception in route.exceptions} == wanted
            agent.assert_verdicts("drop - lan > eth0 172.20.0.9 via=192.168.77.1")
        # This start has no proxy.
        await routes.open()
        (route,) = agent.host.peers.routes
        assert not route.exceptions


async def test_a_route_is_refused_if_it_contains_the_address_from_which_the_operator_is_logged_in(tmp_path):
    async def logins_only(_host, *, ssh_connection, **_):
        return dict.fromkeys(map(ip_address, ssh_connection.split()[:1]), dependencies.LOGIN)

    async with running_agent(tmp_path) as agent:
        agent.patch.setattr(dependencies, "find", logins_only)
        with pytest.raises(UserError, match="logged in"):
            await agent.ask(ADD_ROUTE, network=OFFICE, gateways=(OTHER,), ssh_connection="172.20.0.9 40000 10.0.0.1 22")
        assert not [*agent.host.peers.routes]


async def test_each_change_of_a_route_is_on_disk_when_its_command_ends(tmp_path):
    def stored(file):
        guarded = saved_guard.read(tmp_path, state_dir=tmp_path).destinations.routed
        return agent.host.folder.read(file) or b"", [protected.network for protected in guarded]

    async with running_agent(tmp_path) as agent:
        await agent.ask(ADD_ROUTE, network=OFFICE, gateways=(OTHER,))
        content, guarded = stored(state_files.ROUTES)
        assert OFFICE.encode() in content and guarded == [OFFICE]
        await agent.ask(REMOVE_ROUTE, network=OFFICE)
        content, guarded = stored(state_files.ROUTES)
        assert OFFICE.encode() not in content and guarded == []
        await agent.services["RouteService"].set_signed({OFFICE: {"office": OTHER}})
        content, guarded = stored(state_files.SIGNED_ROUTES)
        assert OFFICE.encode() in content and guarded == [OFFICE]


async def test_the_former_and_the_new_networks_are_protected_while_a_host_waits_for_a_gateway(tmp_path):
    protected = []

    async def wait_for_gateways(_routes):
        protected.extend(str(route.network) for route in agent.host.peers.routes)

    async with running_agent(tmp_path) as agent:
        routes = agent.services["RouteService"]
        await routes.set_signed({OFFICE: {"office": OTHER}})
        agent.patch.setattr(routes._router, "_wait_for_gateways", wait_for_gateways)
        await routes.set_signed({"172.21.0.0/16": {"office": OTHER}})
        assert sorted(protected) == [OFFICE, "172.21.0.0/16"]


async def test_no_command_routes_the_mesh_itself_or_changes_the_route_of_an_option(tmp_path):
    async with running_agent(tmp_path, routes={ip_network(OFFICE): (OTHER,)}) as agent:
        for network in ("10.32.0.0/25", "172.20.1.0/24", OFFICE):
            with pytest.raises(UserError):
                await agent.ask(ADD_ROUTE, network=network, gateways=(LIAR,))
        with pytest.raises(UserError):
            await agent.ask(REMOVE_ROUTE, network=OFFICE)
        (status,) = agent.services["RouteService"].statuses()
        assert (status.network, status.peers) == (OFFICE, (OTHER,))


async def test_a_route_that_gets_another_gateway_still_leaves_out_what_the_host_needs(tmp_path):
    async with running_agent(tmp_path) as agent:
        for gateway, needed in ((OTHER, {ip_address("192.168.2.53"): "a resolver"}), (LIAR, {})):
            agent.patch.setattr(dependencies, "find", returning(needed))
            await agent.ask(ADD_ROUTE, network="192.168.0.0/16", gateways=(gateway,))
            agent.assert_verdicts("accept - lan > eth0 192.168.2.53 \n drop - lan > eth0 192.168.2.54")


@pytest.mark.parametrize(
    ("network", "is_gateway", "is_warned"),
    [("203.0.113.7", False, True), ("203.0.113.7", True, False), (OFFICE, False, False)],
)
async def test_a_host_that_sends_public_addresses_to_a_gateway_warns(tmp_path, network, is_gateway, is_warned):
    async with running_agent(tmp_path) as agent:
        gateway = agent.host.identity.name if is_gateway else OTHER
        added = await agent.ask(ADD_ROUTE, network=network, gateways=(gateway,))
        assert any("public addresses" in sentence for sentence in added.sentences) == is_warned


async def test_a_host_announces_and_opens_in_other_firewalls_only_the_routes_of_which_it_is_a_gateway(tmp_path):
    async with running_agent(tmp_path) as agent:
        own, routes = agent.host.identity.name, agent.services["RouteService"]
        agent.patch.setattr(routes._router._firewalls, "declare_routes", declare := Mock())
        await routes.set_signed({LAN: {"gateway": own}, OFFICE: {"gateway": OTHER}})
        assert [*declare.call_args.args[0]] == [ip_network(LAN)]
        assert agent.host.directory.attachment(own, ATTACHMENT) == LAN.encode()


async def test_only_a_route_of_the_mesh_file_leaves_the_clusters_nodes_unencrypted(tmp_path):
    async with running_agent(tmp_path) as agent:
        routes = agent.services["RouteService"]
        routes._router._cluster = ClusterAddresses(api_servers=("172.20.0.9",))
        await agent.ask(ADD_ROUTE, network=OFFICE, gateways=(OTHER,))
        agent.assert_verdicts("drop - lan > eth0 172.20.0.9")
        await routes.set_signed({OFFICE: {"office": OTHER}})
        agent.assert_verdicts("accept - lan > eth0 172.20.0.9")
