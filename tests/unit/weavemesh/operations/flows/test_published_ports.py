"""`flows` lists each visitor of a published port once, with the container as its server."""

from ipaddress import IPv4Address, ip_address
from types import SimpleNamespace

import pytest

from tests.unit.weavemesh.sample_directory import SampleDirectory
from tests.unit.weavemesh.sample_policy import SampleEndpoints
from weavemesh.linux.netlink.conntrack import Connection
from weavemesh.mesh.directory.model import Description, Entry, PublishedPort
from weavemesh.operations.flows.own_pods import OwnPods

PROXY, WEB = "10.32.0.2", "10.32.0.3"
PUBLISHED = (
    PublishedPort("tcp", "0.0.0.0", 8080, 80),
    PublishedPort("tcp", "::", 8080, 80),
    PublishedPort("tcp", "127.0.0.1", 9000, 90),
    PublishedPort("tcp", "0.0.0.0", 53, 53),
)


@pytest.fixture
def pods(monkeypatch):
    host = ("192.0.2.1", "2001:db8::1", "172.18.0.1", "10.32.0.1")
    monkeypatch.setattr(OwnPods, "_host_addresses", {ip_address(address).packed for address in host})
    monkeypatch.setattr(Connection, "started_at", 20.0)
    directory, bridged = SampleDirectory(), {}
    for address, on_bridge, published in ((PROXY, "172.18.0.2", PUBLISHED), (WEB, "172.18.0.3", ())):
        docker = Description(address, joined_at=10.0, published=published, engine_forwards_ports=True)
        bridged[ip_address(on_bridge)] = entry = Entry(IPv4Address(address), address, "container", description=docker)
        directory.put(address, entry)
    directory.bridged = lambda: bridged
    return OwnPods(directory, in_mesh=lambda address: bridged[address].address, mesh=SampleEndpoints().networks())


def listed(pods, client, target, nat=None, *, protocol=6):
    """Return the client, server and port under which a conntrack entry is listed, or None."""
    (target, target_port), (server, port) = target, nat or target
    client, target, server = (ip_address(address).packed for address in (client, target, server))
    connection = Connection(client, target, target_port, server, port, protocol, SimpleNamespace())
    if not pods.has(connection):
        return None
    connection = pods.in_mesh(connection)
    return str(ip_address(connection.client)), str(ip_address(connection.server)), connection.port


@pytest.mark.parametrize(
    ("client", "target", "nat", "expected"),
    [
        ("203.0.113.7", ("192.0.2.1", 8080), ("172.18.0.2", 80), ("203.0.113.7", PROXY, 80)),
        ("192.0.2.1", ("192.0.2.1", 8080), ("172.18.0.2", 80), ("192.0.2.1", PROXY, 80)),
        ("203.0.113.7", ("172.18.0.2", 80), None, ("203.0.113.7", PROXY, 80)),
        # Through the userland proxy, whose own connection is left out.
        ("2001:db8::7", ("2001:db8::1", 8080), None, ("2001:db8::7", PROXY, 80)),
        ("127.0.0.1", ("127.0.0.1", 9000), None, ("127.0.0.1", PROXY, 90)),
        ("172.18.0.3", ("192.0.2.1", 8080), None, (WEB, PROXY, 80)),
        ("172.18.0.1", ("172.18.0.2", 80), None, None),
        # The same ports of other servers.
        ("172.18.0.3", ("203.0.113.7", 8080), None, (WEB, "203.0.113.7", 8080)),
        ("192.0.2.1", ("203.0.113.7", 8080), None, None),
        ("203.0.113.7", ("192.0.2.1", 9000), None, None),
        ("203.0.113.7", ("192.0.2.1", 81), ("172.17.0.2", 8080), None),
        (WEB, ("10.32.0.1", 53), None, (WEB, "10.32.0.1", 53)),
        ("172.18.0.1", ("172.18.0.2", 22), None, ("172.18.0.1", PROXY, 22)),
    ],
)
def test_a_connection_is_listed_with_its_real_ends(pods, client, target, nat, expected):
    assert listed(pods, client, target, nat) == expected


def test_a_port_is_published_for_one_protocol(pods):
    assert listed(pods, "203.0.113.7", ("192.0.2.1", 8080), protocol=17) is None


@pytest.mark.parametrize("nat", [None, ("172.18.0.2", 80)])
def test_a_container_does_not_inherit_the_visitors_of_an_earlier_one(pods, monkeypatch, nat):
    monkeypatch.setattr(Connection, "started_at", 5.0)
    assert listed(pods, "203.0.113.7", ("192.0.2.1", 8080), nat) is None
