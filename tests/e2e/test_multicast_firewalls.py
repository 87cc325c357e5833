"""Firewalls of the hosts let packets to groups pass, or `status` names the remedy."""

import shutil

import pytest

from tests.toolkit.agent import bring_up, wait_until_well
from tests.toolkit.lab import running, wait_until
from tests.toolkit.multicast import Member, wait_until_served
from tests.toolkit.remedies import follow_remedy

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

GROUPS = ("239.1.1.1", "ff05::1234")
ALL_BUT_GROUPS = (
    'policy drop; ct state established accept; meta {0}ifname {{ "lo", "eth0" }} accept; '
    "meta l4proto {{ tcp, udp }} th dport {{ 53, 6784 }} accept"
)


def assert_joins_are_found_by_queries(mine, theirs):
    """No agent hears these joins, so the next one must ask."""
    mine.machine.weavemesh("stop")
    # Otherwise the next agent might hear a repeated report.
    mine.run("sysctl", "net.ipv4.conf.eth0.igmpv3_unsolicited_report_interval=1")
    mine.run("sysctl", "net.ipv6.conf.eth0.mldv2_unsolicited_report_interval=1")
    with Member(mine, GROUPS[0]) as ipv4, Member(mine, GROUPS[1]) as ipv6, Member(theirs, "239.2.2.2") as far:
        mine.machine.weavemesh("up")
        wait_until_served(theirs, ipv4, ipv6)
        wait_until_served(mine, far)
        wait_until_well(mine.machine)


@pytest.mark.skipif(not shutil.which("ufw"), reason="needs the program ufw: see CONTRIBUTING.md")
def test_ufw_that_denies_both_directions(pair):
    one, other = pair
    one.run("sh", "-c", "sed -i s/^ENABLED=.*/ENABLED=yes/ /etc/ufw/ufw.conf; ufw default deny outgoing")
    one.run("sh", "-ec", "ufw allow 6783; ufw allow out 6783; ufw --force enable")
    assert_joins_are_found_by_queries(*bring_up(one, other))


@pytest.mark.skipif(not shutil.which("firewalld"), reason="needs the program firewalld: see CONTRIBUTING.md")
def test_firewalld(pair):
    one, other = pair
    one.run("mkdir", "-p", "/run/dbus")
    bus = one.start("dbus-daemon", "--system", "--nofork", "--nopidfile")
    with running(bus), running(one.start("firewalld", "--nofork", "--nopid")):
        wait_until(lambda: one.run("firewall-cmd", "--state", check=False).returncode == 0, what="firewalld")
        one.run("firewall-cmd", "--add-port=6783/tcp", "--add-port=6783/udp")
        assert_joins_are_found_by_queries(*bring_up(one, other))


def add_chain(host, family, hook):
    rules = ALL_BUT_GROUPS.format(hook[0])
    host.nft(f"table {family} strict {{ chain {hook} {{ type filter hook {hook} priority 0; {rules}; }}; }}")


def follow_remedies(host, *sentences):
    wait_until(lambda: sorted(p["sentence"] for p in host.status()["own_problems"]) == [*sentences], what=sentences[0])
    for problem in host.status()["own_problems"]:
        follow_remedy(host, problem)
    wait_until_well(host)


def test_a_table_of_nftables_is_a_problem_only_where_groups_need_it(pair):
    one, other = pair
    mine, theirs = bring_up(one, other)
    add_chain(one, "inet", "input")
    for family in ("ip", "ip6"):
        add_chain(one, family, "output")
    wait_until_well(one)
    with Member(theirs, GROUPS[0]) as far:
        follow_remedies(one, "the nftables chain ip strict output drops packets to multicast groups")
        wait_until_served(mine, far)
    with Member(mine, GROUPS[0]) as near:
        follow_remedies(
            one,
            "the nftables chain inet strict input drops packets to multicast groups",
            "the nftables chain ip strict output drops the queries for the IPv4 groups of containers",
            "the nftables chain ip6 strict output drops the queries for the IPv6 groups of containers",
        )
        wait_until_served(theirs, near)
    wait_until(lambda: not one.status()["multicast"]["groups"], what="the end of all groups")
    assert_joins_are_found_by_queries(mine, theirs)
