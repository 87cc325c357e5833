"""A member cannot take the relay or the paths away from other hosts: tried on real agents."""

import pytest

from tests.toolkit.agent import path_of
from tests.toolkit.inventor import inventor
from tests.toolkit.lab import wait_until
from tests.toolkit.nat import NatLab
from tests.toolkit.pings import Pings

pytestmark = [pytest.mark.root, pytest.mark.timeout(400)]


@pytest.fixture
def nats(lab):
    nats = NatLab(lab)
    nats.up(nats.hub)
    return nats


@pytest.fixture
def attacker(nats):
    machine = nats.equip(nats.internet.public("mallory"))
    with inventor(machine, nats.internet.address(nats.hub), program="tests.toolkit.path_attacker") as remote:
        remote.say("hosts 5")
        yield remote


def join_over_the_hub(nats, one, other):
    for machine in (one, other):
        nats.up(nats.equip(machine))
    wait_until(lambda: path_of(one, other) == path_of(other, one) == ("hub", "live"), what="the path over the relay")


def blocked_pair(nats):
    """Two public hosts that need a relay. The network lets forged source addresses pass."""
    internet = nats.internet
    one, other = internet.public("one"), internet.public("other")
    internet.block(internet.address(one), internet.address(other))
    internet.core.run("sh", "-c", "for file in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 >$file; done")
    return one, other


@pytest.mark.long
def test_a_relay_that_one_member_has_filled_forwards_for_others(nats, attacker):
    attacker.say("fill")
    join_over_the_hub(nats, nats.internet.behind("one", "symmetric"), nats.internet.behind("other", "symmetric"))
    shown = " ".join(nats.hub.weavemesh("status", check=False).stdout.split())
    assert "requests to relay packets" in shown and attacker.linked[0] in shown


def test_a_forged_source_address_does_not_end_an_allocation(nats, attacker):
    one, other = blocked_pair(nats)
    join_over_the_hub(nats, one, other)
    with Pings(one, nats.overlay_address(other)) as flow:
        flow.mark()
        attacker.say(f"forge {nats.internet.address(one)}")
        flow.wait_for_more(200)
    assert flow.lost_since_mark() == 0


@pytest.mark.long
def test_a_forged_source_address_does_not_prevent_an_allocation(nats, attacker):
    one, other = blocked_pair(nats)
    attacker.say(f"forge {nats.internet.address(one)}")
    join_over_the_hub(nats, one, other)
    with Pings(one, nats.overlay_address(other)) as flow:
        flow.mark()
        flow.wait_for_more(200)
    assert flow.lost_since_mark() == 0


@pytest.mark.long
def test_the_kernel_drops_a_flood_of_checks_and_others_get_paths(nats, attacker):
    attacker.begin("checks 400")
    join_over_the_hub(nats, nats.internet.behind("one", "symmetric"), nats.internet.behind("other", "symmetric"))
    packets = nats.hub.run("sh", "-c", "cat /sys/class/net/wan/statistics/[rt]x_packets").stdout
    received, sent = map(int, packets.split())
    assert sent < received / 4
