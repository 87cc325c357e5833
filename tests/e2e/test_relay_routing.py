"""Two hosts behind symmetric NATs reach each other although the kernel of their only relay cannot forward."""

import pytest

from tests.toolkit.agent import path_of
from tests.toolkit.lab import wait_until
from tests.toolkit.nat import NatLab, wait_for_transport

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

SECOND = "203.0.113.2"


def join_behind_nats(nats, target):
    nats.up(nats.hub)
    machines = [nats.equip(nats.internet.behind(name, "symmetric")) for name in ("one", "other")]
    for machine in machines:
        machine.weavemesh("up", target)
    return machines


def wait_for_relay(one, other, transport):
    wait_until(lambda: path_of(one, other) == path_of(other, one) == ("hub", "live"), what="the relayed path")
    wait_for_transport(transport, one, other)


@pytest.mark.long
def test_a_relay_forwards_at_a_second_interface_that_is_routed_by_source(lab):
    nats = NatLab(lab)
    hub, core = nats.hub, nats.internet.core
    lab.wire(hub, f"second={SECOND}/30", core, "second=203.0.113.1/30")
    hub.ip("route", "add", "default", "via", "203.0.113.1", "table", "100")
    hub.ip("rule", "add", "from", SECOND, "table", "100")
    # The first interface admits nothing, and its provider drops foreign sources.
    leg, first = nats.internet.leg(hub), nats.internet.address(hub)
    rules = f"iifname {leg} ip saddr != {first} drop; oifname {leg} drop;"
    core.nft(f"table ip wm_provider {{ chain forward {{ type filter hook forward priority 0; {rules} }}; }}")
    one, other = join_behind_nats(nats, SECOND)
    wait_for_relay(one, other, "udp")
    assert one.answers(nats.overlay_address(other))


@pytest.mark.long
def test_tcp_takes_over_from_a_relay_that_forwards_nothing(lab):
    nats = NatLab(lab)
    nats.hub.nft(
        "table ip wm_firewall { chain forward { type filter hook forward priority 0; meta l4proto udp drop; }; }"
    )
    one, other = join_behind_nats(nats, nats.internet.address(nats.hub))
    wait_for_relay(one, other, "tcp")
    # The two ends move to TCP one after the other, and each move can lose packets.
    address = nats.overlay_address(other)
    wait_until(lambda: one.answers(address, seconds=1), what="a ping through the relay")
