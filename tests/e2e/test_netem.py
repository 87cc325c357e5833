"""Paths with delay, jitter and loss: the faster relay is used, and a few lost packets do not change the path.

Needs netem, which the kernel of the guests has (`make test-kernel`).
"""

import time

import pytest

from tests.toolkit.agent import path_of
from tests.toolkit.lab import wait_until
from tests.toolkit.nat import NatLab

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

WATCHED_S = 20


def add_netem(machine, *how):
    """Delay or drop the packets that a machine sends to the internet. Skips without netem."""
    done = machine.run("tc", "qdisc", "replace", "dev", "wan", "root", "netem", *how, check=False)
    if done.returncode != 0:
        pytest.skip("needs a kernel with netem")


def paths_seen(one, other):
    """All paths that are shown during a certain time."""
    seen, ends_at = set(), time.monotonic() + WATCHED_S
    while time.monotonic() < ends_at:
        seen |= {path_of(one, other), path_of(other, one)}
    return seen


def test_the_faster_of_two_relays_is_chosen_and_kept(lab):
    nats = NatLab(lab)
    near = nats.equip(nats.internet.public("near"))
    one, other = (nats.equip(nats.internet.public(name)) for name in ("one", "other"))
    addresses = nats.internet.address(one), nats.internet.address(other)
    nats.internet.block(*addresses)
    nats.internet.block(*reversed(addresses))
    add_netem(nats.hub, "delay", "100ms", "10ms")
    add_netem(near, "delay", "10ms", "3ms", "loss", "2%")
    for machine in (nats.hub, near, one, other):
        nats.up(machine)
    wait_until(
        lambda: path_of(one, other) == path_of(other, one) == ("near", "live"), what="the path over the near relay"
    )
    assert paths_seen(one, other) == {("near", "live")}


def test_a_direct_path_with_packet_loss_is_kept(lab):
    nats = NatLab(lab)
    one, other = (nats.equip(nats.internet.public(name)) for name in ("one", "other"))
    add_netem(one, "delay", "40ms", "15ms", "loss", "5%")
    for machine in (nats.hub, one, other):
        nats.up(machine)
    wait_until(lambda: path_of(one, other) == path_of(other, one) == ("direct", "live"), what="a direct path")
    assert paths_seen(one, other) == {("direct", "live")}
