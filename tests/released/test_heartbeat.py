"""Control links to 0.6.0, which knows only the short heartbeat."""

import time

import pytest

from gossip.heartbeat import LONG_HEARTBEAT
from tests.toolkit.agent import peer_of, share_secret, start_mesh, wait_for_only
from tests.toolkit.bad_links import dropping
from tests.toolkit.lab import wait_until
from tests.toolkit.slow_agent import agent_pid, paused

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]


@pytest.mark.parametrize("old_source", ["0.6.0"], indirect=True)
@pytest.mark.parametrize("old_index", [0, 1], ids=["it listens", "it dials"])
def test_the_link_survives_idle_time_and_pauses_and_a_cut_is_noticed(lab, old_source, old_index):
    first, second = machines = lab.lan("first", "second")
    machines[old_index].environment["PYTHONPATH"] = str(old_source)
    share_secret(*machines)
    start_mesh(*machines)
    wait_for_only("versions-apart", *machines)

    def terminations():
        return [machine.status()["router"]["terminations"] for machine in machines]

    before = terminations()
    time.sleep(3 * LONG_HEARTBEAT.interval_s)
    for machine in machines:
        with paused(agent_pid(machine)):
            time.sleep(2 * LONG_HEARTBEAT.timeout_s)
        wait_for_only("versions-apart", *machines)
    assert terminations() == before

    with dropping(first, ""), dropping(second, ""):
        wait_until(lambda: not peer_of(first, second)["reachable"], what="the first host has lost the second")
        wait_until(lambda: not peer_of(second, first)["reachable"], what="the second host has lost the first")
    wait_for_only("versions-apart", *machines)
