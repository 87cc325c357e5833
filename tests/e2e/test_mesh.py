"""A mesh as users have it: real agents, tunnels and packets."""

import json
import os

import pytest

from deploy.demo.capture import Capture
from tests.toolkit.agent import bring_up, kill_agent, leftovers, wait_until_well
from tests.toolkit.lab import running, wait_until
from tests.toolkit.pings import Pings
from tests.toolkit.remedies import follow_remedy

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.smoke
@pytest.mark.kernel_smoke
def test_pods_of_two_hosts_are_connected_in_ipv4_and_ipv6(running_pair):
    one, other = running_pair
    mine, theirs = one.add_pod("pod1"), other.add_pod("pod1")
    for source, destination in ((mine, theirs), (theirs, mine), (mine, mine), (one, mine), (one, theirs)):
        assert source.answers(str(destination.ipv4)), f"{source.name} → {destination.ipv4}"
        assert source.answers(str(destination.ipv6)), f"{source.name} → {destination.ipv6}"
    wait_until_well(one, other)
    (peer,) = [peer for peer in one.status()["peers"] if not peer["ourselves"]]
    assert (peer["nickname"], peer["tunnel"], peer["endpoint"]) == ("other", "live", "192.0.2.2:6783")
    assert peer["owned"] and peer["rtt_ms"] > 0 and peer["rx_bytes"] > 0
    assert all(map(mine.answers, peer["addresses"]))


@pytest.mark.smoke
@pytest.mark.kernel_smoke
def test_all_traffic_between_hosts_is_encrypted(pair, tmp_path):
    one, other = pair
    marker = b"wm in clear text"
    with Capture(one, "eth0", tmp_path) as capture:
        mine, theirs = bring_up(one, other)
        for address in (theirs.ipv4, theirs.ipv6):
            mine.run("ping", "-n", "-c3", "-i0.2", "-p", marker.hex(), str(address))
    verdict = capture.judge(port=6783, marker=marker)
    assert verdict.is_clean, verdict
    assert verdict.wireguard > 0 and verdict.tls > 0


@pytest.mark.kernel_smoke
@pytest.mark.parametrize("how", ["stop", pytest.param("kill -9", marks=pytest.mark.smoke)])
def test_a_restart_of_the_agent_loses_no_packet(pair, how):
    one, other = pair
    mine, theirs = bring_up(one, other)
    assert mine.answers(str(theirs.ipv4))

    name = other.status()["agent"]["name"]
    with Pings(mine, str(theirs.ipv4)) as flow:
        flow.wait_for_more()
        if how == "stop":
            other.weavemesh("stop")
        else:
            kill_agent(other)
        assert other.weavemesh("status", check=False).returncode == 3
        other.weavemesh("up")
        flow.wait_for_more()
    assert flow.lost_since_mark() == 0
    wait_until_well(other, one)
    assert theirs.cni("CHECK", config={"prevResult": theirs.result}).returncode == 0
    assert other.status()["agent"]["name"] == name
    assert len({theirs.ipv4, *(other.add_pod(f"more{number}").ipv4 for number in range(5))}) == 6


def test_a_pod_deleted_without_an_agent_is_cleaned_up_later(pair):
    one, _ = pair
    one.weavemesh("up")
    pod = one.add_pod("pod1")
    one.weavemesh("stop")
    refused = pod.cni("ADD", check=False)
    assert refused.returncode != 0 and json.loads(refused.stdout)["code"] == 11
    pod.cni("DEL")
    one.ip("netns", "del", "pod1")
    one.weavemesh("up")
    wait_until(lambda: one.status()["pods"] == [], what="the deferred DEL")


def test_packets_to_unknown_pods_are_dropped(pair):
    one, other = pair
    one.ip("route", "add", "default", "via", "192.0.2.2")
    mine, _ = bring_up(one, other)
    other.weavemesh("down")
    other.nft("table ip wm { chain in { type filter hook prerouting priority 0; ip daddr 10.32.0.0/12 counter; }; }")
    for address in ("10.47.255.200", "10.32.7.7"):  # the block of the peer that left, and our own
        assert not mine.answers(address, seconds=1)
    assert "packets 0 " in other.nft("list table ip wm")
    status = one.weavemesh("status", check=False)
    assert status.returncode == 1 and "other" in status.stdout


def test_down_removes_the_network_and_keeps_the_identity(pair):
    one, other = pair
    _, theirs = bring_up(one, other)
    theirs.cni("DEL")
    before = other.status()["agent"]["name"], other.status()["peers"][0]["owned"]
    other.weavemesh("down")
    assert leftovers(other) == []
    other.weavemesh("up")
    assert (other.status()["agent"]["name"], other.status()["peers"][0]["owned"]) == before


def test_reset_removes_everything_even_without_agent_and_state(pair):
    one, other = pair
    bring_up(one, other)
    kill_agent(other)
    other.run("sh", "-c", "rm -rf /var/lib/weavemesh /run/weavemesh")
    other.weavemesh("reset")
    # Without its socket, the DNS stand-in ends only when it notices that the tunnel device is gone.
    wait_until(lambda: not other.processes("dns-stand-in"), what="the stand-in's end")
    assert leftovers(other) == []
    again = other.weavemesh("reset")
    assert again.returncode == 0
    one.run("mkdir", "-p", "/var/lib/cni/weavemesh-tombstones")
    one.weavemesh("reset")
    assert leftovers(one) == []
    assert one.run("ls", "/var/lib/weavemesh", "/var/lib/cni/weavemesh-tombstones", check=False).stdout == ""


def test_connect_and_forget(pair):
    one, other = pair
    one.weavemesh("up")
    one.weavemesh("connect", "192.0.2.2")
    wait_until(lambda: one.status()["router"]["targets"][0]["reason"], what="the dial to fail")
    shown = one.weavemesh("status", "targets", check=False)
    assert shown.returncode == 1 and "192.0.2.2:6783" in shown.stdout
    one.weavemesh("connect", "--replace", "192.0.2.3")
    assert [target["address"] for target in one.status()["router"]["targets"]] == ["192.0.2.3:6783"]
    one.weavemesh("forget", "192.0.2.3")
    one.weavemesh("connect", "192.0.2.2")
    follow_remedy(one, "target-unreachable", choose="forget")
    assert one.status()["router"]["targets"] == []
    wait_until_well(one)
    assert leftovers(other) == []


def test_the_report_contains_no_secret(running_pair):
    one, _ = running_pair
    report = one.weavemesh("report").stdout
    secrets = [one.run("cat", "/etc/weavemesh/secret").stdout.strip()]
    keys = ("identity.key", "wireguard.key")
    secrets += [one.run("cat", f"/var/lib/weavemesh/{key}").stdout.split()[5] for key in keys]
    log = one.run("cat", "/run/weavemesh/agent.log").stdout
    arguments = one.run("ps", "axww", "-o", "args").stdout
    for secret in secrets:
        assert len(secret) > 20
        for text in (report, log, arguments, one.weavemesh("status", "--json", check=False).stdout):
            assert secret not in text
    assert json.loads(report)["agent"]["status"]["ok"] in (True, False)


def test_the_agent_ignores_garbage_on_its_port(pair):
    one, other = pair
    one.weavemesh("up")
    garbage = os.urandom(2000).hex()
    for text in (garbage, "GET / HTTP/1.1\r\n\r\n", "\x16\x03\x01\x02"):
        other.run("timeout", "2", "bash", "-c", "cat >/dev/tcp/192.0.2.1/6783", stdin=text, check=False)
    with running(other.start("bash", "-c", "exec 3<>/dev/tcp/192.0.2.1/6783; sleep 30")):
        other.weavemesh("up", "192.0.2.1")
    log = one.run("cat", "/run/weavemesh/agent.log").stdout
    assert "Traceback" not in log
    wait_until_well(one)
