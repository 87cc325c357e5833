"""Only a failed connection makes a node unreachable, and only an answer in the own network frees its kubelet."""

import asyncio
from ipaddress import ip_address, ip_network
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from weavemesh.access.kubelets.requests import ForwardedKubelet
from weavemesh.access.nodes.reachability import FAILURES_MIN, ReachabilityCheck, subnets_of
from weavemesh.mesh.directory.model import NodeAddresses

OWN = "172.21.0.11"


@pytest.fixture
def tested(monkeypatch):
    async def run(address, *, answers, networks=(), is_running=True, rounds=FAILURES_MIN):
        async def connect(*_):
            if not answers:
                raise TimeoutError
            return None, Mock()

        monkeypatch.setattr(asyncio, "open_connection", connect)
        monkeypatch.setattr("weavemesh.access.nodes.reachability.subnets_of", lambda _: [ip_network("172.21.0.0/20")])
        addresses = {"own": OWN, "other": address}
        host = Mock(config=SimpleNamespace(node="cluster/own", port=6783, node_networks=[*map(ip_network, networks)]))
        host.nodes.nodes = {
            name: NodeAddresses(peer=name, internal=(ip,), addresses=()) for name, ip in addresses.items()
        }
        host.nodes.service_ranges, host.peers.routes.nodes = (), {}
        host.pool.networks.return_value = (ip_network("10.32.0.0/12"),)
        host.mesh.core.reachable.return_value = {"other"} if is_running else set()
        kubelets = Mock(forwarded=[ForwardedKubelet(node="other", address=address, mesh_address="10.32.0.2")])
        check = ReachabilityCheck(host, kubelets=kubelets)
        for _ in range(rounds):
            await check._test(retest=False)
        return SimpleNamespace(problems=await check.problems(), notes=[*check.status_lines()], kubelets=kubelets)

    return run


async def test_an_unreachable_node_brings_advice(tested):
    (problem,) = (await tested("172.22.0.12", answers=False)).problems
    assert problem.code == "nodes-unreachable"
    assert problem.remedy.endswith("--node-network 172.21.0.0/16 --node-network 172.22.0.0/16")


@pytest.mark.parametrize(
    "facts", [{"answers": True}, {"answers": False, "rounds": 1}, {"answers": False, "is_running": False}]
)
async def test_a_peered_node_one_failure_or_a_stopped_agent_is_no_problem(tested, facts):
    result = await tested("172.22.0.12", **facts)
    assert not result.problems and not result.notes
    result.kubelets.stop_forwarding.assert_not_called()


async def test_clouds_with_the_same_subnet_get_only_a_note_and_keep_their_kubelets(tested):
    result = await tested("172.21.0.12", answers=False, networks=["172.21.0.0/16"])
    assert not result.problems and result.notes
    result.kubelets.stop_forwarding.assert_not_called()


async def test_smaller_networks_are_advised_only_for_a_node_outside_the_own_subnet(tested):
    inside = await tested("172.21.9.12", answers=False)
    assert not inside.problems and inside.notes
    (problem,) = (await tested("172.21.16.12", answers=False)).problems
    assert problem.remedy.endswith("--node-network 172.21.0.0/20 --node-network 172.21.16.0/20")


def test_a_node_reads_its_subnet_from_the_interface_with_its_address():
    assert subnets_of(NodeAddresses(peer="", internal=("127.0.0.1",), addresses=())) == [ip_network("127.0.0.0/8")]
    assert subnets_of(None) == []


async def test_a_kubelet_in_the_own_network_is_reached_without_the_mesh(tested):
    result = await tested("172.21.0.12", answers=True, networks=["172.21.0.0/16"])
    result.kubelets.stop_forwarding.assert_called_once_with(ip_address("172.21.0.12"))
