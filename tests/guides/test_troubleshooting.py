"""The guides about NATs and troubleshooting."""

import socket
import sys
from contextlib import ExitStack
from functools import partial

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import connect, wait_for_name
from tests.toolkit.agent import wait_until_well
from tests.toolkit.lab import PROJECT, running, wait_until
from tests.toolkit.login import install
from tests.toolkit.mesh_file import found_mesh, invite
from tests.toolkit.nat import Internet

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

PATHS = (r"host[12]", r"\d+ %", r"no answer from .+")
"""What varies in a path: which of the public hosts relays, the loss, and the addresses that were tried."""
RESOLVER = "198.51.100.53"
STRICT = "add table inet filter; add chain inet filter forward { type filter hook forward priority 0; policy drop; }"
FORWARDED_PORT = """
add table ip router
add chain ip router in { type nat hook prerouting priority dstnat; }
add chain ip router out { type nat hook postrouting priority srcnat; }
add rule ip router in iif wan meta l4proto { tcp, udp } th dport 7000 dnat to 10.101.0.2:6783
add rule ip router out oif wan masquerade random
"""
NO_OTHER_UDP = """
add chain ip router through { type filter hook forward priority filter; }
add rule ip router through ct status dnat accept
add rule ip router through meta l4proto udp drop
"""


@pytest.fixture
def internet(lab):
    """With a resolver."""
    internet = Internet(lab)
    internet.core.ip("address", "add", RESOLVER, "dev", "lo")
    with running(internet.core.start(sys.executable, str(PROJECT / "tests/toolkit/dns_upstream.py"), RESOLVER)):
        yield internet


@pytest.fixture
def clouds(internet):
    """A mesh of two public hosts, and two behind NATs that allow no direct path between them."""
    addresses = {machine: internet.address(machine) for machine in map(internet.public, ("host1", "host2"))}
    sites = {"host3": internet.site("nat3", "port-restricted"), "host4": internet.site("nat4", "symmetric")}
    for name, site in sites.items():
        machine = internet.host(name, site)
        addresses[machine] = site.inside_address(machine)
    hosts = install(addresses, resolver=RESOLVER)
    connect(*hosts.values())
    return hosts


@follows("docs/guides/nat-and-firewalls.md", "Check the result")
@pytest.mark.usefixtures("clouds")
def test_checking_paths(guide):
    guide.repeat("netcheck", varying=PATHS)
    guide.repeat("status connections", varying=PATHS)


@follows("docs/guides/nat-and-firewalls.md", "Set the address of a host")
@pytest.mark.parametrize("service_host", ["host2"], indirect=True)
def test_a_forwarded_port(guide, lab, service_host):
    host1, router, host2 = lab.machine("host1"), lab.machine("router", forwarding=True), service_host
    lab.wire(host1, "wan=198.51.100.2/24", router, "wan=198.51.100.7/24")
    lab.wire(host2, "wan=10.101.0.2/24", router, "lan=10.101.0.1/24")
    host2.ip("route", "add", "default", "via", "10.101.0.1")
    router.nft(FORWARDED_PORT)
    install({host1: "198.51.100.2", host2: "10.101.0.2"})
    found_mesh(host1)
    host2.weavemesh(*invite(host1), "--enable")
    assert "`weavemesh set --advertise=" in host2.weavemesh("up", "--advertise=198.51.100.7", check=False).stderr
    router.nft(NO_OTHER_UDP)
    guide.run()
    connections = partial(host1.weavemesh, "status", "connections", check=False)
    wait_until(lambda: "198.51.100.7:7000" in connections().stdout, what="a path to the forwarded port")
    wait_until_well(host1, host2)


@follows(
    "docs/guides/troubleshooting.md",
    "Test the network with real packets",
    "Explain a path or a connection",
    "Read the status",
)
def test_finding_faults(guide, clouds, internet):
    host1 = clouds["host1"]
    guide.run("check")
    host1.nft(STRICT)
    guide.run("check", status=1)
    host1.nft("delete table inet filter")
    guide.repeat("why", varying=PATHS)
    internet.isolate(internet.address(clouds["host2"]), allowed=[])
    guide.repeat("status", status=1)


@follows("docs/guides/monitoring.md", "List connections")
def test_flows(guide, mesh, hosts):
    host1, host2 = mesh
    (web, _), (tool, _), (db, (db_address, _)) = map(host1.add_container, ("web", "tool", "db"))
    cache, (cache_address, _) = host2.add_container("cache")
    wait_for_name(host1, "cache")
    host1.apply_policy("policies: {database: {for: app=db, in: [{from: app=web}]}}")
    assert not tool.reaches(db_address, 5432, seconds=0.5)
    with ExitStack() as sockets:
        for server, address, count in (
            (db, (db_address, 5432), 5),
            (cache, (cache_address, 6379), 1),
            (hosts["laptop"], ("192.0.2.4", 443), 1),
        ):
            sockets.enter_context(server.call(partial(socket.create_server, address)))
            for _ in range(count):
                client = sockets.enter_context(web.call(partial(socket.create_connection, address)))
                # The lines are sorted by traffic.
                if server is cache:
                    client.send(b"?")
        guide.repeat("flows", varying=[r"\d+ [\d.]+ (?:B|KiB)"])
