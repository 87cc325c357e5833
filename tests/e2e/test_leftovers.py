"""After a downgrade, the agent removes the tables and interfaces of the later release, and nothing else."""

import json
import re

import pytest

from tests.toolkit.agent import bring_up, undisturbed, wait_until_connected, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.multicast import Member, every_datagram_once

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

LATER_TABLES = {
    *(f"table {family} weavemesh-later" for family in ("inet", "netdev", "ip", "ip6", "bridge", "arp")),
    "table ip weavemesh-pods",
}
LATER_LINK = "wmlater"


def tables(host):
    """Without the letter that the table of the policies changes at each start."""
    return {re.sub(r"-[a-z]$", "", line) for line in host.nft("list tables").splitlines()}


def links(host):
    return {link["ifname"]: link["ifindex"] for link in json.loads(host.ip("-json", "link"))}


def leave_behind(host):
    host.nft("; ".join(f"add {table}" for table in LATER_TABLES))
    host.ip("link", "add", LATER_LINK, "type", "bridge")
    host.ip("link", "set", LATER_LINK, "alias", "weavemesh broadcast")


def test_a_start_removes_only_what_a_later_release_has_left(pair):
    one, other = pair
    mine, theirs = bring_up(one, other)
    wait_until_connected(mine, theirs)
    one.apply_policy("policies: {closed: {for: app=db, in: none}}")
    one.nft("add table inet weavemeshed; add table inet weavemesh-services; add table inet weavemesh-kubelets")
    one.ip("link", "add", "wmbr0", "type", "bridge")
    one.ip("link", "add", "wmpod", "type", "veth", "peer", "name", "eth1", "netns", mine.name)
    one.ip("link", "set", "wmpod", "alias", "weavemesh pod")

    with Member(mine, "239.1.1.1") as member, every_datagram_once(theirs, member), undisturbed(mine, theirs):
        one.weavemesh("stop")
        tables_before, links_before = tables(one), links(one)
        leave_behind(one)
        one.weavemesh("up")
        wait_until(lambda: not tables(one) & LATER_TABLES, what="the removal of the tables")
        assert links(one) == links_before
        assert tables(one) == tables_before
    wait_until_well(one)


@pytest.mark.long
def test_down_removes_it_too(pair):
    one, _ = pair
    one.weavemesh("up")
    one.weavemesh("stop")
    leave_behind(one)
    one.weavemesh("down")
    assert not tables(one)
    assert links(one).keys() == {"lo", "eth0"}
