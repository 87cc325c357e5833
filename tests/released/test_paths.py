"""Paths to hosts of earlier releases. 0.4.0 runs no trials, and takes a silent agent for a broken path."""

import time

import pytest

from tests.toolkit.agent import addresses_of, path_of, peer_of, restart_from, share_secret, start_mesh, wait_for_code
from tests.toolkit.bad_links import UDP, dropping, random_loss
from tests.toolkit.lab import running, wait_until
from tests.toolkit.pings import Pings, every_ping_answered
from tests.toolkit.private_network import PRIVATE, PUBLIC, link_in_use, wait_for_link
from tests.toolkit.slow_agent import agent_pid, paused

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]


@pytest.mark.parametrize("old_source", ["0.4.0"], indirect=True)
def test_a_pause_loses_nothing_a_cut_is_relayed_and_loss_is_reported(lab, old_source):
    relay, old, new = machines = lab.lan("relay", "old", "new")
    old.environment["PYTHONPATH"] = str(old_source)
    share_secret(*machines)
    start_mesh(*machines)

    def wait_for_path(via):
        wait_until(lambda: path_of(old, new) == path_of(new, old) == (via, "live"), what=f"the path {via}")

    wait_for_path("direct")
    with every_ping_answered(new, addresses_of(old)[0]):
        for machine in (old, new):
            with paused(agent_pid(machine)):
                time.sleep(8)
            wait_for_path("direct")
    with Pings(new, addresses_of(old)[0]):
        with dropping(new, f"ip saddr 192.0.2.2 {UDP}"):
            wait_for_path(relay.name)
        wait_for_path("direct")
        with dropping(new, f"ip saddr 192.0.2.2 {UDP} {random_loss(30)}"):
            wait_for_code(new, "packet-loss")


@pytest.mark.parametrize("old_source", ["0.5.0"], indirect=True)
def test_a_lossy_path_is_left_together_with_a_host_that_also_runs_trials_for_idle_tunnels(lab, old_source):
    relay, old, new = machines = lab.lan("relay", "old", "new")
    old.environment["PYTHONPATH"] = str(old_source)
    share_secret(*machines)
    start_mesh(*machines)

    def wait_for_path(via):
        paths = (via, "live")
        wait_until(lambda: path_of(old, new) == path_of(new, old) == paths, what=f"the path {via}", seconds=300)

    wait_for_path("direct")
    pings = new.start("ping", "-q", addresses_of(old)[0])
    with running(pings), dropping(old, f"ip saddr 192.0.2.3 {UDP} {random_loss(40)}"):
        wait_for_path(relay.name)
    wait_for_path("direct")


@pytest.mark.parametrize("old_source", ["0.5.0"], indirect=True)
@pytest.mark.parametrize("old_index", [0, 1], ids=["it controls", "it follows"])
def test_a_private_network_that_comes_up_late_is_taken_with_a_host_that_prefers_none(lab, pair, old_source, old_index):
    one, two = pair
    lab.wire(one, "eth1=10.1.0.1/24", two, "eth1=10.1.0.2/24")
    with dropping(two, f"iifname {PRIVATE}"):
        start_mesh(one, two)
        by_name = {peer_of(two, one)["name"]: one, peer_of(one, two)["name"]: two}
        old = by_name.pop(sorted(by_name)[old_index])
        (new,) = by_name.values()
        restart_from(old, old_source)
        wait_for_link(new, old, PUBLIC)
    with Pings(new, addresses_of(old)[0], interval_s=0.1) as pings:
        wait_for_link(new, old, PRIVATE)
        pings.wait_for_more(300, seconds=120)
    assert link_in_use(new, old) == PRIVATE
