"""Packet filters of other programs: packets of pods pass, or `status` names the remedy."""

import pytest

from tests.toolkit.agent import addresses_of, bring_up, start_mesh, wait_until_connected, wait_until_well
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import running, wait_until
from tests.toolkit.remedies import follow_remedy
from tests.toolkit.skips import require

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

START_UFW = "sed -i s/^ENABLED=.*/ENABLED=yes/ /etc/ufw/ufw.conf; ufw --force enable"


def connects(source, destination):
    """Whether a new TCP connection works in both directions. Nothing listens at the port, so the other end
    refuses it.
    """
    return "refused" in source.run("busybox", "nc", "-w1", str(destination.ipv4), "9", check=False).stderr


@pytest.mark.long
@pytest.mark.parametrize("variant", ["nft", "legacy"])
def test_pods_are_connected_despite_iptables_rules_in_forward(pair, variant):
    one, other = pair
    programs = [f"iptables-{variant}", f"ip6tables-{variant}"]
    if one.run(programs[0], "-S", check=False).returncode != 0:
        pytest.skip(f"needs a kernel with {variant} iptables")

    def iptables(*arguments):
        return "".join(one.run(program, *arguments).stdout for program in programs)

    iptables("-P", "FORWARD", "DROP")
    mine, theirs = bring_up(one, other)
    neighbour = one.add_pod("pod2")
    wait_until_connected(mine, theirs, neighbour)
    wait_until(lambda: mine.answers("192.0.2.2", seconds=1), what="the way out")

    iptables("-F", "FORWARD")
    wait_until_connected(mine, theirs)
    iptables("-I", "FORWARD", "-j", "REJECT")
    wait_until_connected(mine, theirs)
    wait_until_well(one)

    # A more specific rule of the user still holds.
    iptables("-I", "FORWARD", "-i", "wm+", "-o", "wm0", "-j", "DROP")
    wait_until(lambda: not mine.answers(str(theirs.ipv4), seconds=1), what="the rule to hold")
    wait_until_connected(mine, neighbour)

    one.weavemesh("down")
    left = ["-P FORWARD DROP", "-A FORWARD -i wm+ -o wm0 -j DROP", "-A FORWARD -j REJECT"]
    for found, wanted in zip(iptables("-S", "FORWARD").splitlines(), 2 * left, strict=True):
        assert found.startswith(wanted)


def test_docker_and_ufw_let_pods_pass_and_keep_their_own_rules(pair):
    require("dockerd", "ufw")
    one, other = pair
    with dockerd(one):
        assert "-P FORWARD DROP" in one.run("iptables", "-S", "FORWARD").stdout
        one.run("sh", "-c", START_UFW)
        one.run("ufw", "allow", "6783")
        start_mesh(one, other)
        mine, theirs = one.add_pod("pod1"), other.add_pod("pod1")
        wait_until_connected(mine, theirs)
        wait_until(lambda: connects(theirs, mine), what="a new connection")
        wait_until_well(one)
        assert not theirs.reaches(addresses_of(one)[0], 9, seconds=1)
    with dockerd(one):
        one.run("ufw", "reload")
        wait_until(lambda: connects(theirs, mine), what="a new connection after both began anew")
        wait_until_connected(mine, theirs)

        one.run("ufw", "route", "deny", "proto", "tcp", "to", str(mine.ipv4))
        wait_until(lambda: not connects(theirs, mine), what="the rule of ufw to hold")
        assert theirs.answers(str(mine.ipv4))
        one.run("iptables", "-I", "DOCKER-USER", "-s", str(mine.ipv4), "-j", "DROP")
        wait_until(lambda: not mine.answers(str(theirs.ipv4), seconds=1), what="the rule in DOCKER-USER to hold")


@pytest.mark.long
def test_firewalld_lets_pods_pass_after_a_reload(pair):
    require("firewalld", "dbus-daemon")
    one, other = pair
    one.run("mkdir", "-p", "/run/dbus")
    bus = one.start("dbus-daemon", "--system", "--nofork", "--nopidfile")
    with running(bus), running(one.start("firewalld", "--nofork", "--nopid")):
        wait_until(lambda: one.run("firewall-cmd", "--state", check=False).returncode == 0, what="firewalld")
        one.run("firewall-cmd", "--permanent", "--add-port=6783/tcp", "--add-port=6783/udp")
        one.run("firewall-cmd", "--reload")
        start_mesh(one, other)
        mine, theirs = one.add_pod("pod1"), other.add_pod("pod1")
        wait_until_connected(mine, theirs, one.add_pod("pod2"))
        one.run("firewall-cmd", "--reload")
        wait_until_connected(mine, theirs)
        wait_until(lambda: mine.answers("192.0.2.2", seconds=1), what="the way out")
        wait_until_well(one)
        one.weavemesh("down")
        assert one.run("firewall-cmd", "--zone=trusted", "--list-interfaces").stdout.strip() == ""


@pytest.mark.long
def test_status_names_a_chain_that_drops_packets_and_the_remedy(pair):
    one, other = pair
    mine, theirs = bring_up(one, other)
    wait_until_well(one)
    one.run(
        "nft",
        "add table inet strict; add chain inet strict every { type filter hook forward priority 5; policy drop; }",
    )
    (problem,) = wait_until(lambda: one.status()["problems"], what="the chain to be noticed")
    assert "inet strict every" in problem["sentence"]
    assert not mine.answers(str(theirs.ipv4), seconds=1)
    follow_remedy(one, problem)
    wait_until_well(one)
    assert mine.answers(str(theirs.ipv4)) and mine.answers(str(theirs.ipv6))
