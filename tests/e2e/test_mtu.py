"""Each path gets its own MTU on its routes: no packets are lost, jumbo frames are used, and restarts keep it."""

import subprocess
import time

import pytest

from tests.toolkit.agent import addresses_of, bring_up, kill_agent, mtu_of, path_of, share_secret, wait_until_well
from tests.toolkit.lab import running, wait_until
from tests.toolkit.nat import NatLab
from tests.toolkit.transfer import Transfer
from weavemesh.mesh.connectivity.service import POLL_INTERVAL_IDLE_S

pytestmark = pytest.mark.timeout(600)

NARROW, PASSES = 1300, 1216
"""The MTU between two hosts, and the largest common size that then passes through a tunnel."""
_MAXIMUM_SEGMENT = """
import socket, sys
family = socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET
with socket.create_server((sys.argv[1], 0), family=family) as listening:
    print(listening.getsockname()[1], flush=True)
    connection, _ = listening.accept()
    print(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG), flush=True)
"""
_CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2]))).recv(1)"
_TIMESTAMPS_BYTES = 12
IDLE_S = 180
"""One in 16 probes through an idle tunnel is a long one, here one each 64 s. 3 s without its answer show that the MTU
has fallen.
"""


@pytest.fixture
def nats(lab):
    yield NatLab(lab)


def pair(nats):
    """Two public hosts with a direct path and a known MTU."""
    one, other = nats.internet.public("one"), nats.internet.public("other")
    for machine in (nats.hub, nats.equip(one), nats.equip(other)):
        nats.up(machine)
    wait_until(lambda: path_of(one, other) == path_of(other, one) == ("direct", "live"), what="a path")
    wait_for_mtu(one, other, 1420)
    return one, other


def narrow(nats, *machines):
    """Long packets to these hosts are lost: routers drop those of wireguard-go, and fragment those of the kernel."""
    for machine in machines:
        nats.internet.drop_fragments(machine)
        nats.internet.set_mtu(machine, NARROW)


def wait_for_mtu(one, other, packet_bytes):
    wait_until(
        lambda: mtu_of(one, other) == mtu_of(other, one) == (packet_bytes, True),
        seconds=IDLE_S,
        what=f"packets of {packet_bytes}",
    )


def wait_for_routes(machine, peer, packet_bytes):
    """The routes to a peer get their MTU a moment after the status shows it."""
    addresses = addresses_of(peer)
    wait_until(
        lambda: all(f"mtu lock {packet_bytes} " in machine.ip("route", "get", address) for address in addresses),
        what=f"routes for packets of {packet_bytes}",
    )


def segment_bytes(sender, receiver, address):
    """The largest segment of a new connection, without options."""
    with running(receiver.start("python3", "-c", _MAXIMUM_SEGMENT, address, stdout=subprocess.PIPE)) as listening:
        assert listening.stdout is not None
        port = listening.stdout.readline().strip()
        sender.run("python3", "-c", _CONNECT, address, port)
        shown = listening.stdout.readline()
        listening.stdout.close()
    return int(shown) + _TIMESTAMPS_BYTES


def test_a_transfer_continues_when_the_path_mtu_falls_without_icmp(nats):
    one, other = pair(nats)
    a, b = one.add_pod("a"), other.add_pod("b")
    with Transfer(a, b, str(b.ipv4), total_bytes=40_000_000, bytes_per_second=1e7) as transfer:
        transfer.wait_for(10_000_000, seconds=60)
        narrow(nats, one, other)
        transfer.wait_for(25_000_000, seconds=60)
        transfer.wait_for(39_000_000, seconds=60)
        assert transfer.segment_bytes() == PASSES - 40 - _TIMESTAMPS_BYTES
        transfer.finish(seconds=60)
    wait_for_mtu(one, other, PASSES)
    assert f"  {PASSES}  " in one.weavemesh("status", "connections", check=False).stdout
    assert f"packets of up to {PASSES} bytes" in one.weavemesh("why", "other").stdout
    assert f"packets of up to {PASSES} bytes" in one.weavemesh("check", "other").stdout
    assert segment_bytes(a, b, str(b.ipv4)) == PASSES - 40
    assert segment_bytes(b, a, str(a.ipv6)) == PASSES - 60
    assert mtu_of(one, nats.hub) == (1420, True), "the MTU of the other path must not change"


@pytest.mark.long
def test_a_transfer_continues_on_a_path_that_passes_fragments(nats):
    """Only the kernel's WireGuard lets routers fragment its packets."""
    one, other = pair(nats)
    a, b = one.add_pod("a"), other.add_pod("b")
    # An agent notices traffic on a new tunnel only after it has read that tunnel's counters once.
    time.sleep(POLL_INTERVAL_IDLE_S)
    for machine in (one, other):
        nats.internet.set_mtu(machine, NARROW)
    with Transfer(a, b, str(b.ipv4), total_bytes=5_000_000) as transfer:
        transfer.finish(seconds=60)
    wait_for_mtu(one, other, 1420 if one.status()["encryption"]["datapath"] == "kernel" else PASSES)


@pytest.mark.long
def test_a_transfer_continues_when_a_router_reports_a_smaller_mtu(lab):
    """The sender's kernel then fragments single packets, but refuses the batches of a current wireguard-go."""
    one, other, router = lab.machine("one"), lab.machine("other"), lab.machine("router", forwarding=True)
    lab.wire(one, "eth0=192.0.2.1/24", router, "eth0=192.0.2.254/24")
    lab.wire(other, "eth0=198.51.100.1/24", router, "eth1=198.51.100.254/24")
    one.ip("route", "add", "default", "via", "192.0.2.254")
    other.ip("route", "add", "default", "via", "198.51.100.254")
    share_secret(one, other)
    a, b = bring_up(one, other)
    wait_for_mtu(one, other, 1420)
    router.ip("route", "add", "198.51.100.1", "dev", "eth1", "mtu", "lock", "1400")
    for address in (str(b.ipv4), str(b.ipv6)):
        with Transfer(a, b, address, total_bytes=5_000_000) as transfer:
            transfer.finish(seconds=60)
    if one.status()["encryption"]["datapath"] != "kernel":
        wait_until(lambda: mtu_of(one, other) == (1328, True), seconds=IDLE_S, what="packets that need no fragments")


@pytest.mark.long
def test_hosts_in_a_network_with_an_mtu_of_1450_need_no_option(lab):
    """The MTU of clouds whose networks are made with VXLAN."""
    one, other = lab.lan("one", "other")
    share_secret(one, other)
    for machine in (one, other):
        machine.ip("link", "set", "eth0", "mtu", "1450")
    a, b = bring_up(one, other)
    assert "mtu 1370" in a.run("ip", "link", "show", "eth0").stdout
    wait_for_mtu(one, other, 1370)
    for address in (str(b.ipv4), str(b.ipv6)):
        with Transfer(a, b, address, total_bytes=1_000_000) as transfer:
            transfer.finish(seconds=60)
    counters = one.run("nstat", "-asz", "IpFragCreates").stdout
    assert counters.split()[-2] == "0", "packets of the tunnel were too long for the network"
    for address in (str(b.ipv4), str(b.ipv6)):
        a.run("ping", "-n", "-c1", "-W10", "-s4000", address)
    wait_until_well(one, other)


@pytest.mark.long
def test_a_restarted_agent_keeps_the_path_mtu(nats):
    one, other = pair(nats)
    narrow(nats, one, other)
    wait_for_mtu(one, other, PASSES)
    wait_for_routes(one, other, PASSES)
    routes = one.ip("route", "show", "proto", "87"), one.ip("-6", "route", "show", "proto", "87")
    assert all(f"mtu lock {PASSES}" in shown for shown in routes)
    kill_agent(one)
    before = changed_routes(one)
    one.weavemesh("up")
    wait_for_mtu(one, other, PASSES)
    assert changed_routes(one) == before
    assert (one.ip("route", "show", "proto", "87"), one.ip("-6", "route", "show", "proto", "87")) == routes


def changed_routes(machine):
    return machine.run("cat", "/run/weavemesh/agent.log").stdout.count("changing the route")


@pytest.mark.long
def test_jumbo_frames_are_used_where_they_pass(nats):
    one, other = nats.internet.public("one"), nats.internet.public("other")
    for machine in (one, other):
        nats.internet.allow_jumbo_frames(machine, 9000)
    nats.internet.drop_fragments(nats.hub)
    for machine in (nats.hub, nats.equip(one), nats.equip(other)):
        nats.up(machine)
    wait_for_mtu(one, other, 8920)
    a, b = one.add_pod("a"), other.add_pod("b")
    pings = ("ping", "-n", "-c", "1", "-W", "3", "-M", "do", "-s")
    # The routes of both hosts change a moment later.
    wait_until(
        lambda: a.run(*pings, str(8920 - 28), str(b.ipv4), check=False).returncode == 0,
        what="a jumbo frame",
    )
    # The network of the hub has an MTU of 1500: 1440 bytes and 60 for WireGuard over IPv4.
    wait_until(lambda: mtu_of(one, nats.hub) == (1440, True), what="the hub's MTU")
    wait_for_routes(one, nats.hub, 1440)
    refused = a.run(*pings, str(8920 - 28), nats.overlay_address(nats.hub), check=False)
    assert "mtu = 1440" in refused.stdout and refused.returncode != 0
    assert a.run(*pings, str(1420 - 28), nats.overlay_address(nats.hub)).returncode == 0


@pytest.mark.long
def test_each_path_has_its_own_mtu(nats):
    one, other = pair(nats)
    narrow(nats, nats.hub)
    ends = nats.internet.address(one), nats.internet.address(other)
    for source, destination in (ends, ends[::-1]):
        nats.internet.block(source, destination)
    wait_until(lambda: path_of(one, other) == path_of(other, one) == ("hub", "live"), what="the relay")
    wait_for_mtu(one, other, PASSES)
    for source, destination in (ends, ends[::-1]):
        nats.internet.unblock(source, destination)
    wait_until(lambda: path_of(one, other)[0] == path_of(other, one)[0] == "direct", what="the direct path")
    wait_for_mtu(one, other, 1420)


@pytest.mark.long
def test_the_option_mtu_sets_the_upper_limit(nats):
    one, other = nats.internet.public("one"), nats.internet.public("other")
    nats.up(nats.hub)
    nats.up(nats.equip(one), "--mtu", "1300")
    nats.up(nats.equip(other))
    wait_until(lambda: mtu_of(one, other) == (1300, True), what="packets of 1300")
    wait_until(lambda: mtu_of(other, one) == (1420, True), what="packets of 1420 the other way")
    assert "mtu 1300" in one.add_pod("a").run("ip", "link", "show", "eth0").stdout
