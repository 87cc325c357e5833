"""Grows one mesh of real agents in waves: python -m tests.bench.growing_mesh [HOSTS …], by default 25, 75 and 150.

At each size it measures an idle agent, and what happens when one more host joins: the time from its `up` until it has
exchanged a ping with all others, and the CPU time that this costs each of them. Then it cuts hosts off, and measures
the time until all notice, and until each has recovered after its return. If a step fails, the missing figures read
"failed", and the exit status is 1. The hosts are those of `many_agents`. `gossip_scale --growth` simulates the gossip
of larger meshes.

All hosts share this machine's CPUs. A joining agent needs seconds of CPU time, so in a mesh of more than 100 it gets a
higher priority until the mesh has settled. A returning host gets no such help.
"""

import os
import sys
import time
from contextlib import closing, suppress
from pathlib import Path
from statistics import mean, median

from tabulate import tabulate

from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.many_agents import CONNECT_S_MAX, READY_S_MAX, Scene, count_problems, measure_failure
from tests.bench.pair_pings import PairPings

WAVE_HOSTS_MAX, WAVE_PAIRS_MAX = 15, 300
"""Limits of one wave: its hosts, and the new pairs that they form. Larger waves starve the running agents."""
WAVE_PAUSE_S = 2
"""Pause between rounds of pings during a wave. Frequent pings would make the agents probe their tunnels."""
EQUAL_SHARE_HOSTS_MAX, JOINING_NICENESS = 100, -10
SETTLED_IDLE_SHARE, SETTLE_SAMPLE_S, SETTLE_SAMPLES_MAX = 0.1, 3, 20
"""The mesh has settled after a wave once the CPUs are idle for this share of one sample."""
SETTLE_S, IDLE_S = 20, 20
JOINS = 3
JOIN_TAIL_S = 6
"""After the last ping, a newcomer still measures MTUs and publishes its links. That counts as its cost."""
ROWS = {
    "join": "one more host reaches all, median, s",
    "worst join": "the same at worst, s",
    "join cost": "CPU time that this costs each other agent, ms",
    "idle": "CPU time of an idle agent, % of a core",
    "memory": "memory of an idle agent, MiB",
    "failure": "all notice a failed host, s",
    "recovery": "a returning host has recovered, median, s",
    "worst recovery": "the same at worst, s",
}


class GrowingMesh:
    """The sites of the scene are those that run. The others wait for their turn."""

    def __init__(self, scene, pings):
        self.scene, self._pings = scene, pings
        self._waiting, scene.sites = scene.sites, []

    def add(self, count, *, pause_s=0):
        """Start `count` agents. Return the seconds until they have exchanged a ping with all hosts."""
        wave, self._waiting = self._waiting[:count], self._waiting[count:]
        sites = self.scene.sites
        self._pings.expect_all([site.machine for site in wave], and_with=[site.machine for site in sites])
        sites += wave
        niceness = JOINING_NICENESS if len(sites) > EQUAL_SHARE_HOSTS_MAX else 0
        begin = time.monotonic()
        for site in wave:
            site.start(*([] if site is sites[0] else [sites[0].address]), niceness=niceness)
        self.scene.wait_until(
            self._pings.send_round, at_most_s=READY_S_MAX, what="all pings are answered", pause_s=pause_s
        )
        took_s = time.monotonic() - begin
        for site in wave:
            site.find_pid()
        return took_s

    def grow_to(self, size):
        while (missing := size - len(self.scene.sites)) > 0:
            count = min(WAVE_HOSTS_MAX, WAVE_PAIRS_MAX // (len(self.scene.sites) or 1) or 1, missing)
            took_s = self.add(count, pause_s=WAVE_PAUSE_S)
            print(f"  {len(self.scene.sites)} hosts after a wave of {took_s:.1f} s", flush=True)
            settle(self.scene.sites[-count:])

    def measure(self, figures):
        """Add each of ROWS to `figures` as soon as it is known."""
        sites = self.scene.sites
        time.sleep(SETTLE_S)
        before = mean_cpu_s(sites)
        time.sleep(IDLE_S)
        idle = (mean_cpu_s(sites) - before) / IDLE_S
        memory = mean(site.memory_mib() for site in sites)
        print(f"  an idle agent needs {100 * idle:.2f} % of a core and {memory:.1f} MiB", flush=True)
        figures |= {"idle": 100 * idle, "memory": memory}
        times, costs = zip(*(self._measure_join(idle) for _ in range(JOINS)), strict=True)
        figures |= {"join": median(times), "worst join": max(times), "join cost": 1000 * median(costs)}
        count_problems(sites)
        settle()
        recoveries = []
        figures["failure"] = measure_failure(self.scene, on_return=lambda site: recoveries.append(self._recover(site)))
        figures |= {"recovery": median(recoveries), "worst recovery": max(recoveries)}

    def _recover(self, returned):
        """Return the seconds until a host has exchanged a ping with all others, gossip reaches all, and all its paths
        are direct.
        """
        begin, others = time.monotonic(), [site.machine for site in self.scene.sites if site is not returned]
        self._pings.expect_all([returned.machine], and_with=others)
        self.scene.wait_until(
            lambda: self._pings.send_round() and self.scene.all_reachable() and has_direct_paths(returned),
            at_most_s=CONNECT_S_MAX,
            what=f"host{returned.number} has recovered",
            pause_s=1,
        )
        took_s = time.monotonic() - begin
        print(f"  host{returned.number} has recovered {took_s:.1f} s after its return", flush=True)
        settle()
        return took_s

    def _measure_join(self, idle):
        others = list(self.scene.sites)
        begin, before = time.monotonic(), mean_cpu_s(others)
        took_s = self.add(1)
        time.sleep(JOIN_TAIL_S)
        cost_s = mean_cpu_s(others) - before - idle * (time.monotonic() - begin)
        print(
            f"  one more host reaches {len(others)} after {took_s:.1f} s, for {1000 * cost_s:.0f} ms each", flush=True
        )
        settle(self.scene.sites[-1:])
        return took_s, cost_s


def has_direct_paths(site):
    report = site.status()
    return report is not None and all(peer.ourselves or peer.via == "direct" for peer in report.peers)


def settle(newcomers=()):
    """Wait until the CPUs have time to spare, and then give the new agents the same priority as the others."""
    for _ in range(SETTLE_SAMPLES_MAX):
        before = idle_cpu_s()
        time.sleep(SETTLE_SAMPLE_S)
        if idle_cpu_s() - before > SETTLED_IDLE_SHARE * SETTLE_SAMPLE_S * os.cpu_count():
            break
    for site in newcomers:
        for thread in os.listdir(f"/proc/{site.pid}/task"):
            with suppress(ProcessLookupError):
                os.setpriority(os.PRIO_PROCESS, int(thread), os.nice(0))


def idle_cpu_s():
    return float(Path("/proc/uptime").read_text().split()[1])


def mean_cpu_s(sites):
    return mean(site.cpu_s() for site in sites)


def main():
    sizes = sorted(map(int, sys.argv[1:])) or [25, 75, 150]
    results = {size: {} for size in sizes}
    try:
        with lab_keeping_logs() as lab:
            scene = Scene(lab, sizes[-1] + JOINS * len(sizes))
            with closing(PairPings([site.machine for site in scene.sites])) as pings:
                mesh = GrowingMesh(scene, pings)
                for size, figures in results.items():
                    mesh.grow_to(size)
                    mesh.measure(figures)
    finally:
        rows = [(label, *(figures.get(row) for figures in results.values())) for row, label in ROWS.items()]
        print(tabulate(rows, headers=("hosts", *map(str, results)), floatfmt=".2f", missingval="failed"))


if __name__ == "__main__":
    main()
