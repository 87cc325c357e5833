"""Compares the cost of an agent with an earlier commit: python -m tests.bench.against_release [AGENTS [COMMIT]].

The default is 50 agents and release 0.3.0. Each version forms a mesh as in `many_agents`, one after the other. Both are
compiled to bytecode first, as an installed package is. It needs root, and the commit in the history of this clone.
"""

import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import mean, median

from tabulate import tabulate

from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.many_agents import Scene, form
from tests.toolkit.lab import PROJECT

PACKAGES = ("weavemesh", "gossip", "ipam_crdt")
SETTLE_S, IDLE_S = 45, 30
CALLS = 21


def wall_ms(act, *arguments):
    begin = time.monotonic()
    act(*arguments)
    return 1000 * (time.monotonic() - begin)


def children_cpu_ms(act, *arguments):
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    act(*arguments)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


def measure(source, count):
    subprocess.run([sys.executable, "-m", "compileall", "-q", *(source / name for name in PACKAGES)], check=True)
    with lab_keeping_logs() as lab:
        scene = Scene(lab, count)
        for site in scene.sites:
            site.machine.environment = {"PYTHONPATH": str(source), "PYTHONSAFEPATH": "1"}
        figures = {"time until all pairs have exchanged a ping, s": form(scene)}
        figures["CPU time until then, s"] = mean(site.cpu_s() for site in scene.sites)
        time.sleep(SETTLE_S)
        before = mean(site.cpu_s() for site in scene.sites)
        time.sleep(IDLE_S)
        figures["idle CPU time, % of a core"] = 100 * (mean(site.cpu_s() for site in scene.sites) - before) / IDLE_S
        figures["memory without pods, MiB"] = mean(site.memory_mib() for site in scene.sites)
        site = scene.sites[-1]
        figures["CPU time of `weavemesh status`, median, ms"] = median(
            children_cpu_ms(site.machine.status) for _ in range(CALLS)
        )
        pods = [site.machine.add_netns(f"pod{number}") for number in range(CALLS)]
        figures["CNI ADD with the start of nsenter, median, ms"] = median(wall_ms(pod.add) for pod in pods)
        site.machine.run("busybox", "nslookup", "pod0.mesh.internal", "169.254.1.1", check=False)
        figures[f"memory after {CALLS} pods and a DNS query, MiB"] = site.memory_mib()
        figures["version"] = site.machine.status()["agent"]["version"]
    return figures


def main():
    count = int(sys.argv[1]) if sys.argv[1:] else 50
    commit = sys.argv[2] if sys.argv[2:] else (PROJECT / "tests/released/0.3.0/commit").read_text().strip()
    with tempfile.TemporaryDirectory(prefix="wm-before-") as directory:
        archive = subprocess.check_output(["git", "-C", PROJECT, "archive", commit, *PACKAGES])
        subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
        Path(directory, "weavemesh/version.txt").write_text(commit[:8])
        earlier = measure(Path(directory), count)
    current = measure(PROJECT, count)
    rows = [
        (name, *(value if name == "version" else f"{value:.2f}" for value in (earlier[name], current[name])))
        for name in current
    ]
    print(tabulate(rows, headers=(f"{count} agents", "earlier", "this"), disable_numparse=True))


if __name__ == "__main__":
    main()
