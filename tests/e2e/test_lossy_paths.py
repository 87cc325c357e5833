"""A path that answers checks but loses the tunnel's packets is left, or else reported."""

import re
import time

import pytest

from tests.toolkit import agent, bad_links
from tests.toolkit.agent import (
    addresses_of,
    endpoint_of,
    log_lines,
    path_of,
    peer_of,
    start_mesh,
    wait_for_code,
    wait_until_well,
)
from tests.toolkit.bad_links import UDP, dropping, random_loss
from tests.toolkit.lab import running, wait_until
from tests.toolkit.nat import Company, wait_for_transport
from tests.toolkit.pings import Pings, every_ping_answered
from tests.toolkit.slow_agent import agent_pid, paused
from tests.toolkit.transfer import Transfer

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]


def wait_for_path(one, other, via):
    wait_until(lambda: path_of(one, other) == path_of(other, one) == (via, "live"), what=f"the path {via}", seconds=300)


def test_a_lossy_path_is_left_for_a_relay(trio):
    one, two, three = trio
    start_mesh(*trio)
    wait_until_well(*trio)
    with Pings(two, addresses_of(three)[0]), dropping(three, f"ip saddr 192.0.2.2 {UDP} {random_loss(60)}"):
        wait_for_path(two, three, one.name)
        wait_until_well(*trio)
        ends = (two, "three"), (three, "two")
        wait_until(
            lambda: any("% of the packets" in end.weavemesh("why", far).stdout for end, far in ends), what="the reason"
        )


@pytest.mark.long
def test_without_icmp_a_lossy_path_is_left_also_after_restarts_until_it_recovers(trio):
    one, two, three = trio
    start_mesh(*trio)
    wait_until_well(*trio)
    with (
        dropping(three, bad_links.TUNNEL_ICMP, f"ip saddr 192.0.2.2 {random_loss(40)}"),
        # One ping a second, which gets no answer, is about the least traffic that counts. The restarts need it too:
        # without ICMP, a slow restart fails the relayed path, and an idle tunnel may then stay on the lossy one.
        running(two.start("ping", "-q", addresses_of(three)[0])),
    ):
        wait_for_path(two, three, one.name)
        for machine in (two, three):
            machine.restart_agent()
            wait_for_path(two, three, one.name)
    wait_for_path(two, three, "direct")


@pytest.mark.long
def test_a_lossy_link_is_left_for_another_address(lab, pair):
    one, two = pair
    lab.wire(one, "eth1=198.51.100.1/24", two, "eth1=198.51.100.2/24")
    start_mesh(one, two)
    wait_until_well(one, two)
    with Pings(one, addresses_of(two)[0]) as pings:
        pings.wait_for_more(400)
        endpoints = {"192.0.2.2:6783", "198.51.100.2:6783"}
        endpoints.remove(bad := endpoint_of(one, two))
        with dropping(two, f"ip daddr {bad.partition(':')[0]} {UDP} {random_loss(40)}"):
            wait_until(lambda: endpoint_of(one, two) in endpoints and not peer_of(one, two)["loss"], what="the switch")
            pings.mark()
            pings.wait_for_more(2000, seconds=120)
    assert pings.lost_since_mark() <= 20 and path_of(one, two) == ("direct", "live")


@pytest.mark.long
def test_tcp_takes_over_where_only_handshakes_are_dropped(trio):
    one, two, three = trio
    with (
        dropping(three, bad_links.HANDSHAKES),
        dropping(two, bad_links.HANDSHAKES),
        dropping(one, bad_links.HANDSHAKES),
    ):
        start_mesh(*trio)
        wait_for_transport("tcp", three, one, two)
        assert three.answers(addresses_of(two)[0])
        assert "allow WireGuard on UDP port 6783" in wait_for_code(three, "udp-blocked")["remedy"]
        assert "its UDP port is open" in three.weavemesh("why", "two").stdout


@pytest.mark.long
def test_tcp_takes_over_from_throttled_udp(pair):
    one, two = pair
    near, far = agent.bring_up(one, two)
    wait_until_well(one, two)
    with (
        dropping(two, f"iifname eth0 {bad_links.THROTTLED}"),
        Transfer(near, far, str(far.ipv4), total_bytes=5_000_000) as transfer,
    ):
        wait_for_transport("tcp", one, two)
        transfer.finish(seconds=200)
        assert "UDP loses many packets" in wait_for_code(one, "udp-blocked")["sentence"]
    assert agent.mtu_of(one, two)[0] == 1420


@pytest.mark.long
def test_a_link_that_the_tunnel_fills_is_not_left_for_tcp_on_the_same_link(pair):
    one, two = pair
    start_mesh(one, two)
    wait_until_well(one, two)
    address = addresses_of(two)[0]
    # The short queue drops a fifth of the large packets, and hardly any small ones.
    one.run("sh", "-c", "tc qdisc add dev eth0 root tbf rate 4mbit burst 8kb limit 8kb")
    with running(two.start("iperf3", "-s")):
        wait_until(lambda: two.run("ss", "-Hltn", "sport = 5201").stdout, what="iperf3")
        one.run("iperf3", "-c", address, "-P8", "-Ccubic", "-n30M", timeout_s=600)
    assert not [line for machine in pair for line in log_lines(machine) if "transport=tcp" in line]


@pytest.mark.long
def test_hosts_behind_nats_escape_a_throttle_over_tcp_to_their_relay(lab):
    mesh = Company(lab, is_blocked=False)
    wait_for_transport("udp", mesh.office, mesh.hub, mesh.home)
    pings = mesh.office.start("ping", "-i0.02", "-s1100", mesh.overlay_address(mesh.home))
    with running(pings), dropping(mesh.firewall, f"iifname != wan {bad_links.THROTTLED}"):
        wait_for_transport("tcp", mesh.office, mesh.hub, mesh.home)


@pytest.mark.long
def test_loss_without_a_way_out_is_shown(pair):
    one, two = pair
    one.weavemesh("up", "--metrics-addr=127.0.0.1:6782")
    two.weavemesh("up", "192.0.2.1")
    wait_until_well(one, two)
    with (
        Pings(one, addresses_of(two)[0]),
        dropping(two, f"iifname eth0 {UDP} {random_loss(80)}", "tcp flags & syn == syn"),
    ):
        wait_for_code(one, "packet-loss")
        wait_until(
            lambda: re.search(r"[78]\d % loss, direct", one.weavemesh("status", check=False).stdout), what="the loss"
        )
        wait_until(lambda: re.search(r"loss [78]\d %", one.weavemesh("why", two.name).stdout), what="the loss in `why`")
        metrics = one.run("curl", "-s", "http://127.0.0.1:6782/metrics").stdout
        assert float(re.search(r"weavemesh_peer_loss\{.*\} (.*)", metrics)[1]) > 0.5
    wait_until_well(one, two)


@pytest.mark.long
def test_a_relayed_tunnel_survives_a_pause_of_a_minute_at_either_end(trio):
    one, two, three = trio
    with dropping(three, f"ip saddr 192.0.2.2 {UDP}"):
        start_mesh(*trio)
        wait_for_path(two, three, one.name)
        with every_ping_answered(two, addresses_of(three)[0]):
            for slow, other in ((two, three), (three, two)):
                with paused(agent_pid(slow)):
                    time.sleep(10)
                    assert agent.codes_of(other) in (["agent-slow"], ["peer-unreachable"])
                    time.sleep(50)
                wait_until_well(*trio)
