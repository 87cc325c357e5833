"""A tunnel prefers a private network, as the byte counters of the interfaces show."""

from functools import partial

import pytest

from tests.toolkit.agent import addresses_of, log_lines, peer_of, start_mesh
from tests.toolkit.bad_links import UDP, dropping, random_loss
from tests.toolkit.lab import wait_until
from tests.toolkit.pings import Pings
from tests.toolkit.private_network import PRIVATE, PUBLIC, link_in_use, wait_for_link

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]


def has_chosen(machine, endpoint_start):
    return any("event=path-changed" in line and f"endpoint={endpoint_start}" in line for line in log_lines(machine))


def test_hosts_that_restart_while_their_private_link_is_down_return_to_it_and_leave_it_only_for_loss(lab, pair):
    one, two = pair
    lab.wire(one, "eth1=10.1.0.1/24", two, "eth1=10.1.0.2/24")
    one.weavemesh("up", "--advertise=10.1.0.1")
    two.weavemesh("up", "10.1.0.1", "--advertise=10.1.0.2")
    wait_for_link(one, two, PRIVATE)

    one.ip("link", "set", PRIVATE, "down")
    one.restart_agent("--advertise=10.1.0.1")
    two.restart_agent("--advertise=10.1.0.2")
    wait_for_link(one, two, PUBLIC)
    with Pings(one, addresses_of(two)[0]) as pings:
        # The first search for a path ends meanwhile.
        pings.wait_for_more(1000, seconds=120)
        pings.mark()
        one.ip("link", "set", PRIVATE, "up")
        wait_for_link(one, two, PRIVATE)
        pings.wait_for_more()
    # A new session, if the move needs one, loses the pings in flight.
    assert pings.lost_since_mark() <= 50
    assert peer_of(one, two)["endpoint_source"] == "advertised"

    with Pings(one, addresses_of(two)[0], interval_s=0.1), dropping(two, f"iifname {PRIVATE} {UDP} {random_loss(40)}"):
        wait_for_link(one, two, PUBLIC)
    wait_for_link(one, two, PRIVATE)


def test_a_unique_local_network_that_appears_later_wins_over_public_ipv6(lab, pair):
    one, two = pair
    for number, machine in enumerate(pair, start=1):
        machine.ip("address", "add", f"2001:db8::{number}/64", "dev", PUBLIC, "nodad")
    start_mesh(one, two)
    lab.wire(one, "eth1=fd00:1::1/64", two, "eth1=fd00:1::2/64")
    # The private link also carries the tunnel during a trial, which fails if an agent stops.
    for machine in pair:
        wait_until(partial(has_chosen, machine, "[fd00:1::"), what=f"the move of {machine.name}", seconds=300)
    wait_for_link(one, two, PRIVATE)
    two.restart_agent()
    assert link_in_use(one, two) == PRIVATE
