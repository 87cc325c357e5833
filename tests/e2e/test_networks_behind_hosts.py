"""A member reaches only addresses of the mesh through a tunnel, whatever it does with its own WireGuard device."""

import pytest

from tests.toolkit.agent import bring_up, wait_until_connected

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


def test_member_reaches_neither_the_lan_nor_other_addresses_of_a_host(lab, pair):
    one, two = pair
    lab.wire(two, "lan0=172.20.0.1/24", lab.machine("printer"), "eth0=172.20.0.9/24")
    mine, theirs = bring_up(one, two)
    wait_until_connected(mine, theirs)
    assert theirs.answers("172.20.0.9")

    one.weavemesh("stop")  # the agent would undo the change
    key, *allowed = one.run("wg", "show", "wm0", "allowed-ips").stdout.split()
    one.run("wg", "set", "wm0", "peer", key, "allowed-ips", ",".join((*allowed, "172.20.0.0/24")))
    one.ip("route", "add", "172.20.0.0/24", "dev", "wm0")
    assert mine.answers(str(theirs.ipv4))
    assert not mine.answers("172.20.0.9", seconds=2)
    assert not mine.answers("172.20.0.1", seconds=2)

    two.weavemesh("stop")
    two.nft("flush", "chain", "inet", "weavemesh-pods", "sources")
    assert mine.answers("172.20.0.9"), "only the packet filter was in the way"
