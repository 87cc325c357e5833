"""What the guard's table lets pass, above all at a boot in an unknown network."""

import socket
from ipaddress import ip_interface

import pytest
from msgspec.structs import replace

from tests.toolkit.lab import wait_until
from tests.toolkit.leaks import COUNTING, PORT, leaked, leaves
from weavemesh.linux.nftables import ruleset
from weavemesh.mesh.guard.bypass import Bypass, Server
from weavemesh.mesh.guard.table import Destinations, Protected

pytestmark = pytest.mark.root

GUARDED = Destinations(
    tunnel="wm0", ranges=(Protected("10.32.0.0/12"),), routed=(Protected("172.20.0.0/16"), Protected("fd20::/48"))
)


def guard(machine, *, at_boot):
    machine.call_async(lambda: ruleset.apply(GUARDED.table(at_boot=at_boot)))
    machine.nft(COUNTING)


@pytest.mark.parametrize(
    ("own", "router", "passing", "dropped"),
    [
        ("172.20.5.2/16", "172.20.5.1", "172.20.9.9", "10.32.0.9"),
        ("172.20.5.2/24", "172.20.5.1", "172.20.5.9", "172.20.9.9"),
        ("172.16.0.2/12", "172.16.0.1", "172.17.0.9", "172.20.9.9"),
        ("10.33.0.2/24", "10.33.0.1", "10.33.0.9", "10.32.0.9"),
        ("fd20::2/64", "fd20::1", "fd20::9", "fd20:0:0:1::9"),
    ],
    ids=["same prefix", "longer prefix", "shorter prefix", "the mesh's range", "IPv6"],
)
def test_connected_networks_win_at_boot(lab, machine, own, router, passing, dropped):
    guard(machine, at_boot=True)
    lab.wire(machine, f"eth0={own}", lab.machine("router"), "eth0")
    machine.ip("route", "add", "default", "via", router)
    assert leaves(machine, router) and leaves(machine, passing) and not leaves(machine, dropped)
    machine.run("nft", "--check", "--file", "-", stdin=machine.nft("list ruleset"))


def test_a_point_to_point_uplink_is_no_connected_network(machine):
    guard(machine, at_boot=True)
    machine.ip("tuntap", "add", "eth0", "mode", "tun")
    machine.ip("address", "add", "192.0.2.1", "dev", "eth0")
    machine.ip("link", "set", "eth0", "up")
    machine.ip("route", "add", "default", "dev", "eth0")
    assert leaves(machine, "203.0.113.9") and not leaves(machine, "10.32.0.9")


def test_dhcp_and_neighbour_discovery_always_pass(lab, machine):
    def renew():
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.bind(("", 68))
            return client.sendto(b"renew", ("172.20.0.1", 67))

    guard(machine, at_boot=False)
    router = lab.machine("router")
    lab.wire(machine, "eth0=fd20::2/64", router, "eth0=fd20::1/64")
    machine.ip("address", "add", "172.20.0.2/24", "dev", "eth0")
    assert machine.call(renew) and not leaves(machine, "172.20.0.1")
    wait_until(
        lambda: not router.answers("fd20::2", seconds=0.2) and "lladdr" in router.ip("neigh", "show", "fd20::2"),
        what="the advertisement",
    )


def test_a_host_still_reaches_its_own_network_after_the_interface_is_renamed(lab, machine):
    inside = Protected("172.20.0.0/16", (("172.20.0.0/16", "lan0"),), is_local=True)
    machine.call_async(lambda: ruleset.apply(Destinations(tunnel="wm0", routed=(inside,)).table()))
    machine.nft(COUNTING)
    lab.wire(machine, "eth0=172.20.0.2/16", lab.machine("router"), "eth0")
    assert leaves(machine, "172.20.0.9")


@pytest.mark.parametrize("at_boot", [False, True])
def test_only_the_hosts_own_packets_reach_a_router_in_the_range(lab, machine, at_boot):
    bypass = Bypass(addresses=("192.0.2.1", "172.30.0.2"), servers=(Server("10.33.0.1"),), ssh_ports=(22,))
    machine.call_async(
        lambda: ruleset.apply(replace(GUARDED, bypass=bypass, spares_bridged=True).table(at_boot=at_boot))
    )
    machine.nft(COUNTING)
    router, guest = lab.machine("router"), lab.machine("guest")
    lab.wire(machine, "eth0=192.0.2.1/24", router, "eth0=192.0.2.2/24")
    # The guest has an address that the host once had.
    lab.wire(machine, "eth1=172.30.0.1/24", guest, "eth0=172.30.0.2/24")
    machine.ip("route", "add", "default", "via", "192.0.2.2")
    guest.ip("route", "add", "default", "via", "172.30.0.1")
    machine.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    assert leaves(machine, "10.33.0.1") and not leaves(machine, "10.33.0.2")
    for address in ("10.33.0.1", "203.0.113.9"):
        guest.run("bash", "-c", f"echo secret >/dev/udp/{address}/{PORT}")
    wait_until(lambda: leaked(machine) > 1, what="the packet to the unprotected address")
    assert leaked(machine) == 2
    machine.run("nft", "--check", "--file", "-", stdin=machine.nft("list ruleset"))


def test_a_host_answers_tcp_from_the_range_at_boot_but_opens_no_connection(lab, machine):
    guard(machine, at_boot=True)
    router = lab.machine("router")
    lab.wire(machine, "eth0=192.0.2.1/24", router, "eth0=192.0.2.2/24")
    machine.ip("route", "add", "default", "via", "192.0.2.2")
    router.ip("address", "add", "10.40.1.2", "dev", "lo")
    router.ip("route", "add", "192.0.2.1", "dev", "eth0", "src", "10.40.1.2")
    assert router.reaches("192.0.2.1", 2222) and not machine.reaches("10.40.1.2", 22, seconds=0.5)


@pytest.mark.parametrize(("port", "is_answered"), [(PORT, False), (22, True)], ids=["plain", "ssh"])
@pytest.mark.parametrize(
    ("own", "client", "uplink", "router"),
    [
        ("172.20.0.2/24", "172.20.0.9/24", "192.0.2.1/24", "192.0.2.2"),
        ("fd20::2/64", "fd20::9/64", "2001:db8::1/64", "2001:db8::2"),
    ],
    ids=["IPv4", "IPv6"],
)
def test_at_boot_only_ssh_replies_leave_through_another_interface_than_the_clients(
    lab, machine, own, client, uplink, router, port, is_answered
):
    office, address = lab.machine("office"), ip_interface(own)
    network = str(address.network)
    inside = Protected(network, ((network, "lan0"),), is_local=True)
    table = replace(GUARDED, routed=(inside,), bypass=Bypass(ssh_ports=(22,))).table(at_boot=True)
    machine.call_async(lambda: ruleset.apply(table))
    machine.nft(COUNTING.replace(f"udp dport {PORT}", f"tcp sport {port}"))
    lab.wire(machine, f"lan0={own}", office, f"eth0={client}")
    lab.wire(machine, f"eth0={uplink}", lab.machine("router"), "eth0")
    machine.ip("route", "add", "default", "via", router)
    with (
        machine.call(lambda: socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)) as server,
        office.call(lambda: socket.create_connection((str(address.ip), port), 30)),
        server.accept()[0] as connection,
    ):
        machine.ip("route", "delete", network)
        connection.send(b"secret")
        assert bool(leaked(machine)) == is_answered
        machine.run("nft", "--check", "--file", "-", stdin=machine.nft("list ruleset"))
