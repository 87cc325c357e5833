"""Connections to a kubelet go only to the confirmed peer of its node, and only through a tunnel that works."""

import time
from ipaddress import ip_address, ip_network
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from tests.toolkit.nft_evaluator import assert_verdicts
from tests.unit.weavemesh.directory_host import OTHER
from weavemesh.access.kubelets.service import SESSION_LIFETIME_S, KubeletService
from weavemesh.containers.pods.model import PodAddress
from weavemesh.mesh.directory.model import NodeAddresses
from weavemesh.mesh.directory.nodes import NodePeer

MESH = ip_network("10.32.0.0/12")
OWN = "172.21.0.11"
FAR = "172.22.0.12"
FORWARDED = f"nat:10.32.0.200 wmv1 10.32.0.2 > eth0 {FAR} tcp/10250"
DIRECT = f"accept wmv1 10.32.0.2 > eth0 {FAR} tcp/10250"


def node(peer, address):
    return NodeAddresses(peer=peer, internal=(address,), addresses=(address,))


def service_with(
    *, is_confirmed=True, answers_probes=True, session_age_s=0, is_up=True, local=(OWN,), listed=(), refused=()
):
    """Return the service and the table of nodes on the node n1, whose tunnel to the node n2 ends at a NAT."""
    host = Mock()
    host.config = SimpleNamespace(node="uid/n1", interface="wm0", node_networks=())
    host.nodes.nodes = {"n1": node("", OWN), "n2": node(OTHER, FAR)}
    host.nodes.confirmed.return_value = {"n2": NodePeer(OTHER, "10.32.0.200", None)} if is_confirmed else {}
    host.peers.routes.nodes = dict.fromkeys(map(ip_address, listed), OTHER)
    host.peers.known.return_value = [SimpleNamespace(name=OTHER, public_key="key")]
    endpoint = SimpleNamespace(address=ip_address("203.0.113.9"))
    tunnel = SimpleNamespace(public_key="key", endpoint=endpoint, last_handshake=time.time() - session_age_s)
    kernel = SimpleNamespace(
        observe=AsyncMock(return_value=SimpleNamespace(up=is_up, peers=[tunnel])),
        host_addresses=AsyncMock(return_value=tuple(map(ip_address, local))),
    )
    probes = Mock(health=lambda _: SimpleNamespace(is_alive=answers_probes))
    addresses = SimpleNamespace(address_of=lambda _: PodAddress(ip_address("10.32.0.1"), None), mesh=lambda: [MESH])
    service = KubeletService(
        host, kernel=kernel, probes=probes, addresses=addresses, refused=lambda: set(map(ip_address, refused))
    )
    return service, host.nodes.nodes


async def check(rows, service=None, **facts):
    service = service or service_with(**facts)[0]
    await service._reconcile()
    assert_verdicts(rows, service._table._declared, addresses={})


@pytest.mark.parametrize(
    ("facts", "wanted"),
    [
        ({}, FORWARDED),
        ({"answers_probes": False}, FORWARDED),
        ({"session_age_s": SESSION_LIFETIME_S + 1}, FORWARDED),
        ({"answers_probes": False, "session_age_s": SESSION_LIFETIME_S + 1}, DIRECT),
        ({"is_up": False}, DIRECT),
        ({"is_confirmed": False}, DIRECT),
        ({"local": (OWN, FAR)}, DIRECT),
    ],
)
async def test_a_kubelet_is_reached_through_the_mesh_only_if_that_leads_to_its_node(facts, wanted):
    await check(wanted, **facts)


async def test_a_kubelet_in_a_listed_network_is_forwarded_only_while_its_node_refuses_its_address():
    await check(DIRECT, listed=[FAR])
    await check(FORWARDED, listed=[FAR], refused=[FAR])


async def test_a_node_forwards_members_only_to_a_kubelet_at_one_of_its_own_addresses():
    await check(f"nat:{OWN} wm0 10.32.0.200 > - 10.32.0.1 tcp/10250")
    await check("accept wm0 10.32.0.200 > - 10.32.0.1 tcp/10250", local=())


async def test_a_node_forwards_only_what_arrives_through_the_tunnel_to_its_kubelet():
    await check("accept eth0 172.21.0.99 > - 10.32.0.1 tcp/10250")


@pytest.mark.parametrize("address", ["10.32.0.7", OWN])
async def test_a_node_takes_neither_a_pods_address_nor_one_that_this_node_has_behind_a_nat(address):
    service, nodes = service_with(local=())
    nodes.update(n1=node("", "172.21.0.99"), n2=node(OTHER, address))
    await service._reconcile()
    nodes["n1"] = node("", OWN)
    await check(f"accept wmv1 10.32.0.2 > eth0 {address} tcp/10250", service)


async def test_a_second_claim_does_not_end_the_forwarding_but_a_direct_answer_does():
    service, nodes = service_with()
    await check(FORWARDED, service)
    nodes["n3"] = node("", FAR)
    await check(FORWARDED, service)
    service.stop_forwarding(ip_address(FAR))
    await check(DIRECT, service)
