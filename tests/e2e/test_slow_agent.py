"""One agent gets almost no CPU time, while its tunnels keep carrying packets."""

import time

import pytest

from tests.toolkit.agent import peer_of, start_mesh, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.slow_agent import agent_pid, counting_disturbances, paused

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

PAUSES_S = (0.5, 0.5, 6, 0.5, 0.5, 2, 2, 0.5, 0.5)
"""The sum is well below the time for which a silent link is kept, so the agent need not get any work done."""
TURN_S = 0.005


def test_a_starved_agent_disturbs_no_tunnel_and_causes_no_work(trio):
    one, slow, three = trio
    start_mesh(*trio)
    wait_until_well(*trio)
    wait_until(lambda: [peer["link_count"] for peer in one.status()["peers"]] == [2, 2, 2], what="all control links")
    pid = agent_pid(slow)
    with counting_disturbances(slow, [one, three]) as counts:
        for pause_s in PAUSES_S:
            with paused(pid):
                time.sleep(pause_s)
            time.sleep(TURN_S)
        wait_until_well(*trio)
    assert not any(counts.values()), str(counts)


@pytest.mark.long
def test_a_paused_agent_keeps_its_links_and_postpones_a_new_key(trio):
    one, slow, three = trio
    start_mesh(one, slow)
    wait_until_well(one, slow)
    terminations = one.status()["router"]["terminations"]
    with paused(agent_pid(slow)):
        time.sleep(10)
        assert one.status()["router"]["terminations"] == terminations
        assert "the key was not changed" in one.weavemesh("rotate-key", check=False).stderr
        three.weavemesh("up", "192.0.2.1")
        three.add_pod("web")
        wait_until(lambda: not peer_of(one, slow)["reachable"], what="the end of the link")
    wait_until_well(*trio)
