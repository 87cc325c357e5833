"""Where UDP is blocked, tunnels use TCP: with nothing to configure, visibly, and only as long as they must."""

import json

import pytest

from tests.toolkit import agent
from tests.toolkit.agent import (
    kill_agent,
    log_lines,
    path_of,
    share_secret,
    wait_for_code,
    wait_until_connected,
    wait_until_well,
)
from tests.toolkit.lab import running, wait_until
from tests.toolkit.nat import Company, NatLab, allow_udp, block_udp, transport_of, wait_for_transport
from tests.toolkit.pings import Pings
from tests.toolkit.remedies import follow_remedy

pytestmark = pytest.mark.timeout(600)


def streams_of(machine):
    return machine.status()["router"]["streams"]


@pytest.mark.kernel_smoke
@pytest.mark.long
def test_a_blocked_host_reaches_all_others_and_says_so_until_that_is_accepted(lab):
    mesh = Company(lab)
    hub, home, office = mesh.hub, mesh.home, mesh.office
    pods = [machine.add_pod("pod") for machine in (hub, home, office)]
    wait_until_connected(*pods)
    wait_for_transport("tcp", office, hub, home)
    mesh.internet.set_mtu(mesh.firewall, 1280)
    assert (path_of(office, hub), path_of(office, home)) == (("direct", "live"), ("hub", "live"))
    wait_until(
        lambda: pods[2].run("ping", "-c1", "-W1", "-Mdo", "-s1392", str(pods[1].ipv4), check=False).returncode == 0,
        what="a full packet",
    )

    problem = wait_for_code(office, "udp-blocked")
    assert agent.without_ids(problem["sentence"]).startswith(
        "UDP is blocked between this host and hub, so packets use TCP"
    )
    assert problem["remedy"].startswith("open UDP port 6783, or accept TCP on either host")
    wait_for_code(hub, "udp-blocked")
    wait_until_well(home)
    shown = office.weavemesh("status", check=False)
    assert shown.returncode == 1 and "TCP, direct" in shown.stdout and "TCP, relayed by hub" in shown.stdout
    assert "127.87." not in json.dumps([machine.status() for machine in (hub, home, office)])
    assert "the path uses TCP" in office.weavemesh("why", "home").stdout
    wait_until(lambda: "the path uses TCP" in home.weavemesh("why", "hub", "office").stdout, what="the report")
    assert "TCP" not in office.weavemesh("why", "hub", "home").stdout
    assert "a firewall probably blocks UDP" in office.weavemesh("netcheck").stdout
    metrics = hub.run("curl", "-s", "http://127.0.0.1:6782/metrics").stdout
    assert "weavemesh_paths_over_tcp 1.0" in metrics and "weavemesh_streams 1.0" in metrics

    follow_remedy(office, problem)
    wait_until_connected(*pods)
    wait_until(
        lambda: all(stream["is_needed"] for stream in streams_of(hub) or [{"is_needed": False}]), what="the stream"
    )
    wait_until_well(hub, home, office)

    kill_agent(hub)
    hub.weavemesh("up")
    wait_until_connected(*pods)


def test_tunnels_move_to_tcp_and_back_and_the_stream_closes(lab):
    mesh = Company(lab, is_blocked=False)
    wait_for_transport("udp", mesh.office, mesh.hub, mesh.home)
    with Pings(mesh.office, mesh.overlay_address(mesh.hub)) as pings:
        pings.wait_for_more()
        block_udp(mesh.firewall)
        wait_for_transport("tcp", mesh.office, mesh.hub, mesh.home)
        pings.wait_for_more()
        pings.mark()
        allow_udp(mesh.firewall)
        wait_for_transport("udp", mesh.office, mesh.hub, mesh.home)
        wait_until(lambda: not streams_of(mesh.hub) and not streams_of(mesh.office), what="the end of the stream")
        pings.wait_for_more()
    assert pings.lost_since_mark() <= 10
    wait_until_well(mesh.hub, mesh.home, mesh.office)


@pytest.mark.long
def test_a_flood_closes_no_link_and_a_new_secret_ends_the_stream(lab):
    mesh = Company(lab)
    hub, office = mesh.hub, mesh.office
    wait_for_transport("tcp", office, hub)
    mesh.firewall.run(
        "tc", "qdisc", "add", "dev", "wan", "root", "tbf", "rate", "10mbit", "burst", "32kb", "latency", "50ms"
    )
    address = mesh.overlay_address(hub)
    (stream,), before = streams_of(office), office.status()
    with running(hub.start("iperf3", "-s", "-1")):
        wait_until(lambda: hub.run("ss", "-Hltn", "sport = :5201").stdout, what="iperf3")
        flood = json.loads(
            office.run("iperf3", "-c", address, "-u", "-b100M", "-l1300", "-n100M", "-J", timeout_s=300).stdout
        )
    after = office.status()
    assert flood["end"]["sum_received"]["bytes"] > 0
    assert after["agent"]["memory_bytes"] - before["agent"]["memory_bytes"] < 16 * 2**20, "the agent queues packets"
    assert not [line for line in log_lines(office) if "event=stream-closed" in line]
    assert [
        link["since_s"] >= after["generated_at"] - before["generated_at"] for link in after["router"]["connections"]
    ] == [True]
    assert streams_of(office)[0]["address"] == stream["address"]

    share_secret(mesh.home, hub)
    wait_until(lambda: not streams_of(hub) and not streams_of(office), what="the end of the stream")
    assert not office.answers(address, seconds=2)


@pytest.mark.long
def test_hosts_behind_nats_use_the_relay_over_tcp_if_its_ports_are_closed(lab):
    nats = NatLab(lab)
    nats.hub.run(
        "nft",
        "add table ip wm_cloud; add chain ip wm_cloud in { type filter hook prerouting priority -400; }; "
        "add rule ip wm_cloud in iif wan udp dport != 6783 drop",
    )
    one, other = (nats.equip(nats.internet.behind(name, "symmetric")) for name in ("one", "other"))
    for machine in (nats.hub, one, other):
        nats.up(machine)
    wait_for_transport("tcp", one, other)
    assert transport_of(one, nats.hub) == "udp"
    assert "open UDP ports 26783 to 26910 of the relay" in wait_for_code(one, "udp-blocked")["remedy"]
    nats.hub.nft("delete table ip wm_cloud")
    wait_for_transport("udp", one, other)
    wait_until_well(nats.hub, one, other)


@pytest.mark.long
@pytest.mark.parametrize("blocked", ["", "meta l4proto udp"], ids=["all", "udp"])
def test_hosts_use_a_relay_at_another_address_if_its_ports_answer_only_there(lab, blocked):
    """That happens behind a full-tunnel VPN, whose host has been reached outside the VPN while it was down."""
    hub, one, other = lab.lan("hub", "one", "other")
    hub.ip("address", "add", "192.0.2.101/24", "dev", "eth0")
    share_secret(hub, one, other)
    agent.start_mesh(hub, one, other)
    wait_until_well(hub, one, other)
    closed = (
        f"ip saddr 192.0.2.{number} ip daddr {agent.endpoint_of(machine, hub).partition(':')[0]} udp dport != 6783 drop"
        for number, machine in enumerate((one, other), start=2)
    )
    chain = "chain in { type filter hook prerouting priority -400;"
    hub.nft(f"table ip wm_cloud {{ {chain} {'; '.join(closed)}; }}; }}")
    one.nft(f"table ip wm_cut {{ {chain} ip saddr 192.0.2.3 {blocked} drop; }}; }}")
    with Pings(one, agent.addresses_of(other)[0], interval_s=0.1):
        wait_until(
            lambda: path_of(one, other) == ("hub", "live") and transport_of(one, other) == "udp",
            what="the relay over UDP",
            seconds=300,
        )
