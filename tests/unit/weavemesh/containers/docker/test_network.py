"""The agent changes only its own Docker networks, and connects and starts only containers that belong in the mesh."""

from ipaddress import ip_network
from unittest.mock import AsyncMock, Mock

import pytest

from tests.unit.weavemesh.containers.docker.fake_dockerd import container_id
from weavemesh.containers.docker import cutoff, daemon, driver, gateway_bridge, network, restarts
from weavemesh.containers.docker.engine_api import GATEWAY_BRIDGE, NETWORK, EngineError

IPV4 = "10.32.0.0/12"
IPV6 = "fd57::/96"
OTHER = "10.64.0.0/12"
IN_USE = {"web": "10.32.0.2"}
CREATE = "POST /networks/create"
FIXED = {"IPAMConfig": {"IPv4Address": "10.32.0.9"}}


@pytest.fixture(autouse=True)
def _containers_that_down_has_cut_off(monkeypatch):
    monkeypatch.setattr(cutoff, "waiting_containers", lambda: {"connected-later", "in-own-network"})


async def ensure(*subnets):
    return await network.ensure([ip_network(subnet) for subnet in subnets])


@pytest.mark.parametrize(
    ("actual", "members", "wanted", "is_replaced"),
    [
        ([IPV4], None, [IPV4], False),
        ([OTHER], None, [IPV4], True),
        ([IPV4], None, [IPV4, IPV6], True),
        ([IPV4], IN_USE, [IPV4, IPV6], False),
        ([IPV4, IPV6], IN_USE, [IPV4], False),
    ],
)
async def test_only_an_unused_network_with_other_subnets_is_replaced(dockerd, actual, members, wanted, is_replaced):
    dockerd.add_network(NETWORK, *actual, members=members)
    assert await ensure(*wanted) == ("id-new" if is_replaced else "id-weavemesh")
    assert dockerd.changes == (["DELETE /networks/id-weavemesh", CREATE] if is_replaced else [])


@pytest.mark.parametrize(
    ("kind", "members", "sentence"), [("bridge", None, "another driver"), (NETWORK, IN_USE, "another mesh")]
)
async def test_a_network_of_somebody_else_is_left_alone(dockerd, kind, members, sentence):
    dockerd.add_network(NETWORK, OTHER, driver=kind, members=members)
    with pytest.raises(EngineError, match=sentence):
        await ensure(IPV4)
    assert not dockerd.changes


@pytest.mark.parametrize("subnets", [[IPV4], [IPV4, IPV6]])
async def test_a_new_network_takes_its_addresses_from_the_mesh(dockerd, subnets):
    await ensure(*subnets)
    (created,) = dockerd.contents
    assert created["IPAM"] == {"Driver": NETWORK, "Config": [{"Subnet": subnet} for subnet in subnets]}
    assert created["EnableIPv6"] == (IPV6 in subnets)


async def test_only_former_members_are_connected_to_a_new_network(dockerd):
    dockerd.add_network("own", IPV4)
    dockerd.add_network("bridge", driver="bridge")
    dockerd.add_container("outsider", networks={"bridge": {}})
    dockerd.add_container("started-in-it", mode=NETWORK)
    dockerd.add_container("connected-later", networks={"bridge": {}})
    dockerd.add_container("in-own-network", networks={"own": {}})
    dockerd.add_container("stopped", is_running=False, networks={NETWORK: {"NetworkID": "id-old", **FIXED}})
    dockerd.add_container("running", networks={NETWORK: {"NetworkID": "id-old"}})
    dockerd.add_container("never-started", is_running=False, mode=NETWORK, networks={NETWORK: {"NetworkID": ""}})
    dockerd.refused.add("POST /networks/weavemesh/connect started-in-it")
    await ensure(IPV4)
    connected = ("started-in-it", "connected-later", "stopped")
    assert dockerd.changes == [CREATE, *(f"POST /networks/weavemesh/connect {name}" for name in connected)]
    assert dockerd.contents[-1]["EndpointConfig"] == FIXED


async def test_containers_without_an_interface_are_all_disconnected_before_any_is_connected(dockerd):
    members = {"wired": "10.32.0.2", "one": "10.32.0.3", "two": "10.32.0.9", "ended": "10.32.0.5"}
    dockerd.add_network("own", IPV4, members=members)
    dockerd.add_network("bridge", driver="bridge", members={"wired": "172.17.0.2"})
    for name in members:
        dockerd.add_container(name, is_running=name != "ended", networks={"own": FIXED if name == "two" else {}})
    await network.rejoin(AsyncMock(return_value={"10.32.0.2"}))
    assert dockerd.changes == [
        "POST /networks/id-own/disconnect one",
        "POST /networks/id-own/disconnect two",
        "POST /networks/own/connect one",
        "POST /networks/own/connect two",
    ]
    assert dockerd.contents[-1]["EndpointConfig"] == FIXED


async def test_only_networks_of_the_mesh_are_removed(dockerd):
    dockerd.add_network("bridge", driver="bridge", members=IN_USE)
    dockerd.add_network("own", IPV4, members=IN_USE)
    assert await network.remove("absent") == []
    await network.remove_all()
    assert dockerd.changes == ["POST /networks/id-own/disconnect web", "DELETE /networks/id-own"]


@pytest.mark.parametrize(("includes_own", "removed"), [(False, [NETWORK]), (True, [NETWORK, "own"])])
async def test_the_networks_of_users_are_removed_only_on_request(dockerd, tmp_path, monkeypatch, includes_own, removed):
    monkeypatch.setattr(daemon, "process_id", lambda: "1")
    monkeypatch.setattr(driver, "SOCKET", tmp_path / "plugin.sock")
    dockerd.add_network(NETWORK, IPV4)
    dockerd.add_network("own", IPV4)
    await driver.remove_networks(include_user_networks=includes_own)
    assert dockerd.changes == [f"DELETE /networks/id-{name}" for name in removed]


@pytest.mark.parametrize("has_address", [False, True])
async def test_the_forward_policy_is_set_even_before_the_network_can_be_created(dockerd, monkeypatch, has_address):
    monkeypatch.setattr(daemon, "process_id", lambda: "1")
    monkeypatch.setattr(driver, "POLL_INTERVAL_S", -1.0)
    monkeypatch.setattr(driver.forward_policy, "update", update := Mock())
    dockerd.add_network("own", IPV4, members=IN_USE)
    dockerd.add_container("web")
    addresses = Mock(host=lambda: "10.32.0.1" if has_address else None, mesh=lambda: [ip_network(IPV4)])
    plugin = Mock(wired_addresses=AsyncMock(return_value=set()))
    await driver.DockerNetwork(plugin, addresses, run_dir=None)._reconcile()
    update.assert_called_once()
    rejoined = ["POST /networks/id-own/disconnect web", "POST /networks/own/connect web"]
    assert dockerd.changes == ([*rejoined, CREATE] if has_address else [])


async def test_only_containers_that_the_mesh_has_kept_from_restarting_are_started(dockerd):
    dockerd.add_network(NETWORK, IPV4)
    dockerd.add_network("bridge", driver="bridge")
    failed = {"is_running": False, "networks": {NETWORK: {}}, "error": 'plugin "weavemesh"', "restart": "always"}
    sidecar = failed | {"networks": None, "error": "cannot join"}
    dockerd.add_container("web", **failed)
    dockerd.add_container("sidecar", **sidecar, mode=f"container:{container_id('web')}")
    dockerd.add_container("other-sidecar", **sidecar, mode="container:fixed")
    dockerd.add_container("fixed", **failed | {"networks": {NETWORK: FIXED}})
    dockerd.add_container("stopped-on-purpose", **failed | {"error": ""})
    dockerd.add_container("broken", **failed | {"error": "no such file"})
    dockerd.add_container("once", **failed | {"restart": "no"})
    dockerd.add_container("outsider", **failed | {"networks": {"bridge": {}}})
    dockerd.refused.add("POST /containers/fixed/start")
    assert [problem.subject for problem in await restarts._start_all()] == ["fixed"]
    assert dockerd.changes == [f"POST /containers/{name}/start" for name in ("fixed", "web", "sidecar")]


LOCALHOST_ONLY = {"com.docker.network.bridge.host_binding_ipv4": "127.0.0.1"}
ICC = "com.docker.network.bridge.enable_icc"


@pytest.fixture
def gateway(monkeypatch):
    settings = {"default-network-opts": {"bridge": {**LOCALHOST_ONLY, ICC: "true"}}}
    monkeypatch.setattr(daemon, "settings", lambda: settings)
    monkeypatch.setattr(daemon, "process_id", lambda: "1")
    monkeypatch.setattr(gateway_bridge, "_has_interface", lambda: False)
    return gateway_bridge.GatewayBridge()


async def test_the_gateway_bridge_gets_the_defaults_but_never_connects_containers(dockerd, gateway):
    await gateway.ensure()
    (created,) = dockerd.contents
    assert created["Options"] == {**LOCALHOST_ONLY, ICC: "false", "com.docker.network.bridge.name": GATEWAY_BRIDGE}


@pytest.mark.parametrize(("options", "is_reported"), [(None, True), (LOCALHOST_ONLY, False)])
async def test_an_existing_gateway_bridge_without_the_defaults_is_reported(dockerd, gateway, options, is_reported):
    dockerd.add_network(GATEWAY_BRIDGE, driver="bridge", options=options)
    await gateway.ensure()
    assert not dockerd.changes
    assert bool(await gateway.problems()) == is_reported
