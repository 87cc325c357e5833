"""`weavemesh check` and `weavemesh status` when packets of pods are lost: their messages, and their clean-up."""

import json
import re
from contextlib import contextmanager
from ipaddress import IPv4Network

import pytest

from tests.toolkit.agent import kill_agent, start_mesh, wait_until_well, without_ids
from tests.toolkit.lab import BIN, running, wait_until
from tests.toolkit.remedies import follow_remedy

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

_CHAIN = "add table inet other-program; add chain inet other-program f { type filter hook forward priority 0; }"
_CLOSE_TUNNEL = "add table inet other-program; add chain inet other-program f { type filter hook input priority 0; }"


@contextmanager
def filtered(machine, chain, rule):
    """Another program has this packet filter during the block."""
    machine.run("nft", f"{chain}; add rule inet other-program f {rule}")
    try:
        yield
    finally:
        machine.run("nft", "delete table inet other-program")


def checked(machine, *peers):
    """The report of `weavemesh check`, with its lines by destination: the nickname of a peer."""
    result = machine.weavemesh("check", *peers, "--json", check=False)
    report = json.loads(result.stdout)
    assert report["ok"] is (result.returncode == 0), report
    ends = (re.sub(r"a pod on (\S+) \(.*", r"\1", line["destination"]) for line in report["lines"])
    report["lines"] = dict(zip(ends, report["lines"], strict=True))
    return report


def test_check_names_the_place_where_packets_stop(pair):
    one, other = pair
    start_mesh(one, other)
    wait_until_well(one, other)
    sound = checked(one)
    assert sound["ok"], sound
    assert [line["ok"] for line in sound["lines"].values()] == [True, True, True]
    assert "IPv4 and IPv6, packets of up to 1420 bytes" in sound["lines"]["other"]["sentence"]

    with filtered(other, _CHAIN, "drop"):
        there, here = checked(one, "other"), checked(other, "one")
    assert "which does not forward them to its containers" in there["lines"]["other"]["sentence"], there
    assert there["lines"]["a pod on this host"]["ok"] and there["lines"]["outside the mesh"]["ok"]
    assert there["problems"] and there["problems"][0]["remedy"]
    assert "stop on this host" in here["lines"]["one"]["sentence"], here
    assert not here["lines"]["outside the mesh"]["ok"]

    with filtered(one, _CHAIN, "ip6 version 6 drop"):
        assert checked(one)["lines"]["other"]["sentence"].startswith("IPv6 packets stop on this host")
    with filtered(other, _CHAIN, "meta length gt 1000 drop"):
        sentence = checked(one)["lines"]["other"]["sentence"]
    assert sentence.startswith("packets of 1420 bytes stop on") and " other" in sentence

    with filtered(other, _CLOSE_TUNNEL, "udp dport 6783 drop"):
        closed = checked(one)
    assert "packets stop between this host and" in closed["lines"]["other"]["sentence"], closed
    assert "UDP port 6783" in closed["problems"][0]["remedy"], closed

    other.weavemesh("stop")
    assert "its agent does not answer" in checked(one)["lines"]["other"]["sentence"]


@pytest.mark.long
def test_check_leaves_nothing_when_agents_are_killed(pair):
    one, other = pair
    start_mesh(one, other)
    wait_until_well(one, other)
    with filtered(other, _CHAIN, "drop"), running(one.start(str(BIN / "weavemesh"), "check")):
        wait_until(lambda: all("wmv" in machine.ip("-o", "link") for machine in pair), what="pods on both hosts")
        kill_agent(one)
    wait_until(lambda: not any("wmv" in machine.ip("-o", "link") for machine in pair), what="the end of the pods")
    one.weavemesh("up")
    wait_until(lambda: all(len(m.status()["ipam"]["active"]) == 1 for m in pair), what="their addresses to be free")


@pytest.mark.long
def test_status_reports_a_full_disk(pair):
    one, _ = pair
    one.run("mkdir", "-p", "/var/lib/weavemesh")
    one.run("mount", "-t", "tmpfs", "-o", "size=1m,mode=0700", "wmsdisk", "/var/lib/weavemesh")
    one.weavemesh("up")
    wait_until_well(one)
    one.run("dd", "if=/dev/zero", "of=/var/lib/weavemesh/filler", "bs=4k", check=False)
    for _ in range(2):  # before the agent has tried to write, and after
        (problem,) = one.status()["problems"]
        assert problem["code"] == "disk-full", problem
        assert checked(one)["problems"] == one.status()["problems"]
    one.run("rm", "/var/lib/weavemesh/filler")
    wait_until_well(one)
    assert checked(one)["ok"]


@pytest.mark.long
def test_status_reports_a_setting_that_the_agent_cannot_change(pair):
    one, other = pair
    start_mesh(one, other)
    wait_until_well(one, other)
    other.run(
        *("sh", "-ec"),
        "mkdir /run/proc; mount -t proc proc /run/proc; mount --bind /proc/sys /proc/sys;"
        "mount -o remount,bind,ro /proc/sys; echo 0 >/run/proc/sys/net/ipv4/ip_forward",
    )
    (problem,) = other.status()["problems"]
    assert problem["subject"] == "net.ipv4.ip_forward"
    told = checked(one, "other")["problems"]
    assert "other says: net.ipv4.ip_forward is 0" in without_ids(told[0]["sentence"]), told


def test_status_reports_conflicting_routes_and_rules(pair):
    one, other = pair
    start_mesh(one, other)
    wait_until_well(one, other)
    (peer,) = [peer for peer in one.status()["peers"] if not peer["ourselves"]]
    part = f"{IPv4Network(peer['owned'][0]).broadcast_address - 255}/24"
    one.ip("route", "add", "blackhole", part)
    (problem,) = one.status()["problems"]
    assert f"another route on this host drops packets for {part}" in problem["sentence"]
    one.ip("route", "delete", part)
    wait_until_well(one)

    one.run("sh", "-c", "ip route add default dev eth0 table 100; ip rule add pref 100 to 10.0.0.0/8 lookup 100")
    (problem,) = one.status()["problems"]
    assert "a routing rule on this host sends packets for" in problem["sentence"]
    follow_remedy(one, problem)
    wait_until_well(one)
