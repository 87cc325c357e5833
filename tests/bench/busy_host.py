"""What an idle agent costs on a host that is busy with other work, as root: python -m tests.bench.busy_host.

It prints a Markdown table, with Debian sid's Nebula beside weavemesh (see `nebula`). No program uses the tunnels. Costs
are those of the agent or of Nebula, with their threads and the commands that they run, but without wireguard-go.

Each host has one of the `host_loads`, first at rest, and then while it changes. The benchmark also prints the CPU time
of one periodic look at the sockets and at the conntrack entries, and fails if the former exceeds `LOOK_MS_MAX`.
"""

import argparse
import os
import signal
import subprocess
import sys
import time
from ipaddress import ip_network
from pathlib import Path
from statistics import median

from tabulate import tabulate

from tests.bench import host_loads
from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.host_loads import CHANGES_PER_S, LOADS
from tests.bench.nebula import Nebula, Weavemesh, cpu_s
from tests.toolkit.lab import children_of
from weavemesh.linux import tcp_sockets
from weavemesh.linux.netlink import conntrack

LOOK_MS_MAX = 25
RANGE = ip_network("10.32.0.0/12")


def form(lab, count):
    """Return the formed meshes of weavemesh and Nebula."""
    meshes = Weavemesh(lab, count), Nebula(lab, count)
    for mesh in meshes:
        mesh.form()
        for site in mesh.scene.sites:
            site.find_pid()
    return meshes


def rates(meshes, options, *counters):
    """Return by how much each counter grows in a second, as a list over the hosts of each mesh."""

    def read():
        return {
            (mesh, counter): [counter(Path(f"/proc/{site.pid}")) for site in mesh.scene.sites]
            for counter in counters
            for mesh in meshes
        }

    time.sleep(options.settle)
    before = read()
    time.sleep(options.seconds)
    return [
        [(end - begin) / options.seconds for begin, end in zip(before[key], ends, strict=True)]
        for key, ends in read().items()
    ]


def start_load(machine, name):
    """Set a load up, and return the process that keeps it."""
    process = machine.start(sys.executable, host_loads.__file__, name, stdout=subprocess.PIPE, stderr=2)
    if not process.stdout.readline():
        raise SystemExit(f"FAILED: the load {name} cannot be set up")
    return process


def look_ms(machine, look):
    """Return the median CPU time of a function on that machine."""

    def measure():
        began = time.thread_time()
        look()
        return 1000 * (time.thread_time() - began)

    return median(machine.call(measure) for _ in range(11))


def measure_loads(lab, options):
    names = ["nothing", *options.loads]
    meshes = ours, _ = form(lab, len(names))
    loads = [start_load(machine, name) for mesh in meshes for machine, name in zip(mesh.machines, names, strict=True)]
    at_rest = rates(meshes, options, cpu_s)
    for load in loads:
        os.kill(children_of(load.pid)[0], signal.SIGUSR1)
    changing = rates(meshes, options, cpu_s)
    if any(load.poll() is not None for load in loads):
        raise SystemExit("FAILED: a load has ended")
    for mesh in meshes:
        mesh.ping_all_pairs()

    shares = zip(names, *at_rest, *changing, strict=True)
    rows = [(LOADS[name].__doc__, *(100 * share for share in row)) for name, *row in shares]
    headers = "% of a core, on a host with", "at rest", "Nebula", f"{CHANGES_PER_S} changes a second", "Nebula"
    print(tabulate(rows, headers, tablefmt="github", floatfmt=".2f"))
    machines = dict(zip(names, ours.machines, strict=True))
    if "conntrack" in names:
        # An agent does this only for policies with domains, which these hosts lack.
        took_ms = look_ms(machines["conntrack"], lambda: conntrack.connections(lambda _: False))
        print(f"\nA look at the conntrack entries takes {took_ms:.0f} ms of CPU time.")
    if "sockets" in names:
        took_ms = look_ms(machines["sockets"], lambda: tcp_sockets.read(remote_in=RANGE))
        print(f"\nA look at the sockets takes {took_ms:.0f} ms of CPU time.")
        if took_ms > LOOK_MS_MAX:
            raise SystemExit(f"FAILED: that is more than {LOOK_MS_MAX} ms")


def main():
    loads = [name for name in LOADS if name != "nothing"]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--loads", nargs="+", choices=loads, default=loads)
    parser.add_argument("--settle", type=float, default=45, help="seconds before each measurement")
    parser.add_argument("--seconds", type=float, default=120, help="length of each measurement")
    options = parser.parse_args()
    with lab_keeping_logs() as lab:
        measure_loads(lab, options)


if __name__ == "__main__":
    main()
