"""Starves one real agent of many: python -m tests.bench.slow_agent [HOSTS], by default 20.

The agent gets 1 % of a core and is paused once, while datagrams flow through all its tunnels. All counts should be 0.
Real failures must still be noticed quickly, so it then measures the time until a tunnel whose direct path is cut is
relayed, and until all notice a dead host. The hosts are those of `many_agents`.
"""

import sys
import time
from statistics import median

from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.many_agents import CONNECT_S_MAX, Scene, measure_failure
from tests.toolkit.agent import addresses_of, path_of
from tests.toolkit.pings import Pings
from tests.toolkit.slow_agent import agent_pid, counting_disturbances, cpu_quota, paused

CPU_SHARE = 0.01
BEFORE_PAUSE_S, PAUSE_S, AFTER_PAUSE_S = 5, 4, 40
SETTLE_S = 10
CUTS = 3


def measure_starvation(scene):
    *others, slow = scene.sites
    with (
        counting_disturbances(slow.machine, [site.machine for site in others]) as counts,
        cpu_quota(slow.machine, CPU_SHARE),
    ):
        before_s = sum(site.cpu_s() for site in others)
        time.sleep(BEFORE_PAUSE_S)
        with paused(slow.pid):
            time.sleep(PAUSE_S)
        time.sleep(AFTER_PAUSE_S)
        spent_s = sum(site.cpu_s() for site in others) - before_s
    for kind, count in counts.items():
        show(kind, count)
    show("CPU time of all other agents", f"{spent_s:.1f} s")


def measure_cut(scene, one, other):
    """Drop all packets between two hosts. Return the longest gap in the pings through their tunnel, in seconds."""
    ends = f"{{ {one.address}, {other.address} }}"
    chain = f"type filter hook forward priority 0; ip saddr {ends} ip daddr {ends} drop;"
    with Pings(one.machine, addresses_of(other.machine)[0]) as pings:
        # The agents need some seconds to notice that the tunnel is busy.
        pings.wait_for_more(400)
        scene.router.nft(f"table inet wm-cut {{ chain pass {{ {chain} }}; }}")
        pings.wait_for_more(200)
    assert path_of(one.machine, other.machine)[0] != "direct"
    scene.router.nft("delete table inet wm-cut")
    return pings.longest_gap_s()


def show(label, value):
    print(f"  {label:<50}{value}", flush=True)


def main():
    count = int(sys.argv[1]) if sys.argv[1:] else 20
    with lab_keeping_logs() as lab:
        scene = Scene(lab, count)
        first = scene.sites[0]
        for site in scene.sites:
            site.machine.weavemesh("up", *([] if site is first else [first.address]))
            # Without this variable, `status` asks the agent's socket instead of starting Python.
            del site.machine.environment["PYTHONPATH"]
            site.pid = agent_pid(site.machine)
        scene.wait_until(scene.all_reachable, at_most_s=CONNECT_S_MAX, what="all know each other")
        time.sleep(SETTLE_S)
        print(f"{count} agents, one with {100 * CPU_SHARE:g} % of a core and a pause of {PAUSE_S} s", flush=True)
        measure_starvation(scene)
        time.sleep(SETTLE_S)
        gaps = [measure_cut(scene, *scene.sites[index : index + 2]) for index in range(CUTS)]
        show("a cut path is relayed after", f"{median(gaps):.1f} s median, {max(gaps):.1f} s at worst")
        time.sleep(SETTLE_S)
        measure_failure(scene)


if __name__ == "__main__":
    main()
