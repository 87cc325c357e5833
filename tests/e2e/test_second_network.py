"""Two hosts share two networks, such as a LAN and a VPN."""

import pytest

from tests.toolkit.agent import bring_up, endpoint_of, wait_until_connected
from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


def test_tunnel_returns_to_the_first_network_after_a_cut(lab, pair):
    one, other = pair
    pods = bring_up(one, other)
    wait_until_connected(*pods)
    lab.wire(one, "vpn0", other, "vpn0")
    for number, machine in enumerate(pair, start=1):
        machine.ip("address", "add", f"198.51.100.{number}/24", "dev", "vpn0")
    wait_until(lambda: len(other.status()["router"]["own_endpoints"]) == 2, what="the second address")

    def endpoints():
        return endpoint_of(one, other), endpoint_of(other, one)

    one.nft('table netdev wmcut { chain in { type filter hook ingress device "eth0" priority 0; policy drop; }; }')
    wait_until(lambda: endpoints() == ("198.51.100.2:6783", "198.51.100.1:6783"), what="the second network")
    wait_until_connected(*pods)
    one.nft("delete table netdev wmcut")
    wait_until(lambda: endpoints() == ("192.0.2.2:6783", "192.0.2.1:6783"), what="the first network")
    wait_until_connected(*pods)
