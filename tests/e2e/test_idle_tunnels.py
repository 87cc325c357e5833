"""A first packet repairs an idle tunnel that has broken silently. `tests/simulation` has the times, and more cases."""

import socket

import pytest

from tests.toolkit import office
from tests.toolkit.agent import addresses_of, log_lines, path_of, start_mesh
from tests.toolkit.bad_links import UDP, dropping
from tests.toolkit.idle_tunnels import probe_rarely
from tests.toolkit.lab import wait_until
from weavemesh.mesh.connectivity.datagrams.check_packet import MAGIC

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

FIREWALL = """table inet wm-firewall {
    chain in { type filter hook input priority -10; iifname eth0 udp dport 6783 ct state new counter drop; }
    chain checks { type filter hook input priority -5; ip saddr 192.0.2.2 udp dport 6783 @th,64,32 0x%s counter; }
}"""


def wait_for_path(one, other, via):
    wait_until(lambda: path_of(one, other) == path_of(other, one) == (via, "live"), what=f"the path {via}")


@pytest.fixture
def idle(trio, tmp_path):
    probe_rarely(tmp_path, *trio)
    start_mesh(*trio)
    one, two, three = trio
    for ends in ((one, two), (one, three), (two, three)):
        wait_for_path(*ends, "direct")
    return trio


def test_one_datagram_moves_a_tunnel_that_is_cut_in_one_direction_to_a_relay(idle):
    one, two, three = idle
    address = addresses_of(three)[1]

    def send():
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sender:
            sender.sendto(b"?", (address, 9))

    def has_moved():
        # A reading of the counters hides a datagram if it also covers the tunnel's first handshake.
        two.call(send)
        return any("via=" in line and "via=direct" not in line for line in log_lines(two))

    with dropping(three, f"ip saddr 192.0.2.2 {UDP}"):
        wait_until(has_moved, what="a relay", interval_s=5)
        wait_for_path(two, three, one.name)
        assert two.reaches(address, 9)


@pytest.mark.long
def test_the_first_connection_of_a_pod_reaches_a_network_behind_an_idle_gateway(lab, idle):
    one, two, three = idle
    office.office_behind(lab, three)
    for machine in (three, two):
        machine.weavemesh("route", "add", office.NETWORK, "--via=three")
    pod = two.add_pod("client")
    office.wait_for_answer(pod)
    with dropping(two, f"ip saddr 192.0.2.3 {UDP}"):
        assert pod.reaches(office.PRINTER, 9, seconds=60)
        wait_for_path(two, three, one.name)


@pytest.mark.long
def test_a_firewall_that_has_forgotten_a_tunnel_is_reopened_and_then_gets_more_keepalives(idle):
    _, two, three = idle
    address = addresses_of(three)[0]

    def counted(chain):
        return int(three.nft(f"list chain inet wm-firewall {chain}").partition("packets ")[2].split()[0])

    def has_forgotten():
        flows = three.run("conntrack", "-L", "-p", "udp", "--dport", "6783").stdout
        return "=192.0.2.2 " not in flows

    for name in ("nf_conntrack_udp_timeout", "nf_conntrack_udp_timeout_stream"):
        three.run("sh", "-c", f"echo 40 >/proc/sys/net/netfilter/{name}")
    three.nft(FIREWALL % MAGIC.hex())
    wait_until(has_forgotten, what="the end of the flow", seconds=300)
    assert two.reaches(address, 9, seconds=60)
    wait_for_path(two, three, "direct")
    assert counted("in") > 0
    checks = counted("checks")

    def is_kept_open():
        assert not has_forgotten()
        return counted("checks") >= checks + 3

    wait_until(is_kept_open, what="three keepalives", seconds=300)
