"""The guard's stored exceptions hold where they were made, and the boot form is safe in any state of the host."""

import fcntl
import socket
import struct
from contextlib import suppress
from functools import partial
from ipaddress import ip_network

import pytest
from msgspec.structs import replace

from tests.toolkit.lab import wait_until
from tests.toolkit.leaks import COUNTING, PORT, leaked, leaves
from weavemesh.access.overlap.plan import Needs, plan
from weavemesh.access.overlap.surroundings import surroundings_in
from weavemesh.access.routes import host_routes
from weavemesh.access.routes.decision import Facts, decide
from weavemesh.linux.host_view import HostViewer
from weavemesh.linux.nftables import ruleset
from weavemesh.mesh.guard.bypass import Bypass
from weavemesh.mesh.guard.table import Destinations, Protected, of_routes

pytestmark = pytest.mark.root
both_forms = pytest.mark.parametrize("at_boot", [False, True])

TUNSETIFF, IFF_TUN = 0x400454CA, 1
RANGE = ip_network("10.32.0.0/12")
GUARDED = Destinations(tunnel="wm0", ranges=(Protected(str(RANGE)),), spares_bridged=True)
UPLINK = "ip link add eth0 up type veth peer name wire; ip link set wire up"
FLUSH = "ip address flush dev eth0 scope global; ip -6 route flush dev eth0 proto boot"
HOME = "ip address add 192.168.1.2/24 dev eth0; ip route add default via 192.168.1.1"
CAFE = "ip address add 192.168.8.2/24 dev eth0; ip route add default via 192.168.8.1"


def shell(machine, *scripts):
    machine.run("sh", "-ec", "\n".join(scripts))


def install(machine, destinations, *, at_boot):
    machine.call_async(lambda: ruleset.apply(destinations.table(at_boot=at_boot)))
    machine.nft(COUNTING)
    machine.run("nft", "--check", "--file", "-", stdin=machine.nft("list ruleset"))


def with_route(machine, network, *, is_gateway=False):
    """Return what the agent stores for a route to the network, where the machine is now."""
    network = ip_network(network)
    host = machine.call(lambda: host_routes.read(HostViewer("wm0"), [network]))
    routed = tuple(of_routes([decide(Facts(network=network, is_gateway=is_gateway), host).routed]))
    exits = {prefix: host.exits(ip_network(prefix)) for protected in routed for prefix, _ in protected.exceptions}
    return replace(GUARDED, routed=routed, exits={prefix: known for prefix, known in exits.items() if known})


@both_forms
@pytest.mark.parametrize(
    ("here", "there", "network", "address"),
    [
        (f"{HOME}; ip route add 172.20.0.0/16 via 192.168.1.7", CAFE, "172.20.0.0/16", "172.20.1.9"),
        (HOME, CAFE, "192.168.0.0/17", "192.168.100.9"),
        (
            f"{HOME}; ip route add default via 192.168.1.1 table 9; ip rule add pref 9 lookup 9",
            CAFE,
            "192.168.1.0/24",
            "192.168.1.9",
        ),
        (
            "ip address add fd01::2/64 dev eth0 nodad; ip route add fd20::/48 via fe80::7 dev eth0",
            "ip address add fd08::2/64 dev eth0 nodad; ip route add ::/0 via fe80::1 dev eth0",
            "fd20::/48",
            "fd20::9",
        ),
    ],
    ids=["through a router", "the rest by default", "policy routing", "link-local router"],
)
def test_a_gateway_keeps_its_path_until_it_moves(machine, at_boot, here, there, network, address):
    shell(machine, UPLINK, here)
    install(machine, with_route(machine, network, is_gateway=True), at_boot=at_boot)
    assert leaves(machine, address)
    shell(machine, FLUSH, there)
    assert not leaves(machine, address) and leaves(machine, "fd99::9" if ":" in address else "203.0.113.9")


@both_forms
def test_a_bridged_container_keeps_a_local_part_until_its_host_moves(lab, machine, at_boot):
    def sends():
        before = leaked(machine)
        shell(container, *(f"bash -c 'echo >/dev/udp/{address}/{PORT}'" for address in ("172.20.1.9", "203.0.113.9")))
        # The answer to this ping shows that both packets have been handled.
        container.answers("172.17.0.1")
        return leaked(machine) - before == 2

    container = lab.machine("container")
    lab.wire(machine, "eth1=172.17.0.1/24", container, "eth0=172.17.0.2/24")
    container.ip("route", "add", "default", "via", "172.17.0.1")
    shell(machine, UPLINK, HOME, "ip address add 172.20.1.2/24 dev eth0; sysctl -qw net.ipv4.ip_forward=1")
    install(machine, with_route(machine, "172.20.0.0/16"), at_boot=at_boot)
    assert sends()
    shell(machine, FLUSH, CAFE)
    assert not sends()


@both_forms
def test_a_vpn_keeps_its_local_part_with_any_address(machine, at_boot):
    vpn = "ip address add 172.20.1.{0}/24 dev eth0"
    # A TUN device has a carrier only while a process has it open.
    with machine.call(partial(open, "/dev/net/tun", "r+b", buffering=0)) as device:
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"eth0", IFF_TUN))
        shell(machine, "ip link set eth0 up", vpn.format(1))
        install(machine, with_route(machine, "172.20.0.0/16"), at_boot=at_boot)
        shell(machine, FLUSH, vpn.format(2))
        assert leaves(machine, "172.20.1.9")


def test_every_next_hop_of_a_multipath_route_stays_usable(machine):
    hops = "nexthop", "via", "192.168.1.7", "nexthop", "via", "192.168.2.7"
    shell(machine, UPLINK, HOME, "ip address add 192.168.2.2/24 dev eth0")
    if machine.run("ip", "route", "add", "172.20.0.0/16", *hops, check=False).returncode != 0:
        pytest.skip("needs a kernel with multipath routes")
    install(machine, with_route(machine, "172.20.0.0/16", is_gateway=True), at_boot=False)
    assert all(leaves(machine, f"172.20.1.{number}") for number in range(1, 9))


@both_forms
@pytest.mark.parametrize(
    "way",
    [
        "via 192.168.1.7",
        "dev eth0",
        "via inet6 fe80::7 dev eth0",
        "nexthop dev eth0 nexthop via 192.168.1.7",
        "nhid 1",
    ],
)
def test_no_form_of_route_makes_an_exception(machine, at_boot, way):
    shell(machine, UPLINK, HOME)
    machine.run("sh", "-c", "sysctl -qw net.ipv4.nexthop_compat_mode=0; ip nexthop add id 1 dev eth0", check=False)
    for network in ("172.20.0.0/25", "10.40.0.0/24"):
        if machine.run("ip", "route", "add", network, *way.split(), check=False).returncode != 0:
            pytest.skip("needs a kernel with multipath routes")
    install(machine, with_route(machine, "172.20.0.0/24"), at_boot=at_boot)
    assert not leaves(machine, "172.20.0.9") and not leaves(machine, "10.40.0.9")


@pytest.mark.parametrize(
    ("script", "network", "address"),
    [
        ("ip address add 192.168.9.2 peer 172.20.0.9 dev eth0", "172.20.0.0/24", "172.20.0.9"),
        ("ip address add fd20::2/64 dev eth0 nodad", "fd20::/48", "fd20::9"),
        ("ip address add fd20::2/128 dev eth0 nodad; ip route add fd20::/64 dev eth0", "fd20::/48", "fd20::9"),
    ],
    ids=["point-to-point", "SLAAC", "DHCPv6"],
)
def test_an_address_of_the_host_makes_an_exception(machine, script, network, address):
    shell(machine, UPLINK, script)
    install(machine, with_route(machine, network), at_boot=False)
    assert leaves(machine, address)


def test_a_router_and_a_resolver_in_the_range_stay_behind_at_boot(machine):
    def stored():
        host = surroundings_in(HostViewer("wm0").read("all"), ranges=[RANGE], gateways=())
        return plan(Needs(ranges=(RANGE,), resolvers=(RANGE[53],)), host).bypass

    def resolves():
        with socket.socket(type=socket.SOCK_DGRAM) as client, suppress(PermissionError):
            return client.sendto(b"query", (str(RANGE[53]), 53))

    vpc = "ip address add 10.40.0.{}/24 dev eth0; ip route add default via 10.40.0.1"
    shell(machine, UPLINK, vpc.format(4))
    install(machine, replace(GUARDED, bypass=machine.call(stored)), at_boot=True)
    shell(machine, FLUSH, vpc.format(5))
    assert machine.call(resolves) and leaves(machine, "10.40.0.1")
    shell(machine, FLUSH, CAFE)
    assert not machine.call(resolves) and not leaves(machine, "10.40.0.1")


def test_another_plugins_bridge_is_no_exception_once_it_is_the_uplink(machine):
    install(machine, replace(GUARDED, ranges=(Protected(str(RANGE), ((str(RANGE), "eth0"),)),)), at_boot=True)
    shell(machine, UPLINK, HOME, "ip address add 10.32.0.1/24 dev eth0")
    assert leaves(machine, "10.32.0.9") and not leaves(machine, "10.40.0.9")


def test_the_boot_form_needs_no_further_kernel_module():
    stored = replace(
        GUARDED, bypass=Bypass(addresses=("192.0.2.1",), ssh_ports=(22,), client_networks=("10.40.0.0/24",))
    )
    rules = (rule for chain in stored.table(at_boot=True).chains for rule in chain.rules)
    used = {expression.name for rule in rules for part in rule for expression in part}
    assert used <= {"bitwise", "cmp", "dynset", "immediate", "lookup", "meta", "payload", "rt"}


@pytest.mark.parametrize(("prefix", "length"), [("172.20.0.", 24), ("fd20::", 64)])
def test_the_boot_form_spares_bridged_frames_but_not_the_hosts_own(lab, machine, prefix, length):
    machine.run("sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=1")
    guests = [lab.machine(f"guest{number}") for number in (1, 2)]
    shell(machine, "sysctl -qw net.bridge.bridge-nf-call-ip6tables=1; ip link add eth0 up type bridge", HOME)
    shell(machine, "ip address add fd01::2/64 dev eth0 nodad; ip route add ::/0 via fd01::1")
    for number, guest in enumerate(guests, start=1):
        lab.wire(machine, f"tap{number}", guest, f"eth0={prefix}{number}/{length}")
        machine.ip("link", "set", f"tap{number}", "master", "eth0")
    install(machine, replace(GUARDED, routed=(Protected(f"{prefix}0/{length}"),)), at_boot=True)
    wait_until(lambda: guests[0].answers(f"{prefix}2"), what="the other guest")
    assert not leaves(machine, f"{prefix}2")


@pytest.mark.parametrize("port", [22, 80])
def test_the_boot_form_keeps_replies_to_a_member_from_leaving_after_a_flush(lab, machine, port):
    """A stopped agent's routing rules lead the packets from a gateway's own address past the tunnel."""
    member = lab.machine("member")
    lab.wire(machine, "wm0=10.32.0.1/12", member, "wm0=10.40.0.9/12")
    member.ip("route", "add", "192.168.1.2", "via", "10.32.0.1")
    shell(machine, UPLINK, HOME, "ip route add default via 192.168.1.1 table 9; ip rule add from 192.168.1.2 lookup 9")
    shell(machine, "sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.wm0.rp_filter=0")
    bypass = Bypass(addresses=("192.168.1.2",), ssh_ports=(22,))
    install(machine, replace(with_route(machine, "192.168.1.0/24", is_gateway=True), bypass=bypass), at_boot=True)
    machine.nft('insert rule inet wm_leaks out oifname "eth0" ip daddr 10.40.0.9 counter')
    assert not member.reaches("192.168.1.2", port, seconds=0.3) and leaked(machine) == 0


def test_an_ssh_session_survives_the_boot_form_although_its_client_is_silent(lab, machine):
    router = lab.machine("router")
    lab.wire(machine, "eth0=192.0.2.1/24", router, "eth0=192.0.2.2/24")
    machine.ip("route", "add", "default", "via", "192.0.2.2")
    router.ip("address", "add", "10.40.1.2", "dev", "lo")
    with (
        machine.call(lambda: socket.create_server(("", 22))) as server,
        router.call(lambda: socket.create_connection(("192.0.2.1", 22), 60, ("10.40.1.2", 0))) as client,
        server.accept()[0] as session,
    ):
        install(machine, replace(GUARDED, bypass=Bypass(ssh_ports=(22,))), at_boot=True)
        session.send(b"reloaded")
        assert client.recv(8) == b"reloaded"
