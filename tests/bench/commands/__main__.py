"""Times every command on a small and on a large mesh, as root: python -m tests.bench.commands [PATTERN ...].

One real agent has containers, policies and connections, and the other hosts are emulated. The agent's CPU time counts
until it is idle again, with the programs that it runs, but without wireguard-go. A line fails unless its command has
the expected exit status and output. WM_TEST_SOURCE=DIR measures the agent and the commands of another checkout.

"DNS waits" is the longest time in which a container got no response to a query. It needs an idle machine.
"""

import argparse
import re
import signal
import sys
from statistics import median

from tests.bench.commands.mesh import SIZES, Size, mesh_of
from tests.bench.commands.table import LINES
from tests.bench.commands.timing import AgentClock, Cost, Failed, dns_wait_s, measure
from tests.toolkit.agent import logged_internal_errors

TITLE_COLUMNS = 44
GROWTH_MAX = 2.2
"""A doubled dimension may double a cost. The rest allows for noise."""


def measure_all(size, lines, options):
    """Print a row for each line, and return their costs. Those that fail are left out."""
    print(f"\n{', '.join(f'{value:,} {name}' for name, value in size._asdict().items())}", flush=True)
    costs = {}
    with mesh_of(size) as mesh:
        AgentClock(mesh).wait_until_quiet()
        print_row("seconds", "command", "agent", "together", "target", "wall", "DNS waits")
        for line in lines:
            try:
                rounds = [measure(mesh, line) for _ in range(options.rounds)]
                waits_s = [dns_wait_s(mesh, line) for _ in range(options.rounds) if line.times_dns]
            except Failed as error:
                print(f"{line.title} FAILED: {error}", flush=True)
                continue
            cost = costs[line] = Cost(*map(median, zip(*rounds, strict=True)))
            figures = (f"{value:.2f}" for value in (cost.command_s, cost.agent_s, cost.cpu_s))
            verdict = "MISSED" if cost.cpu_s > line.target_s else ""
            wait = f"{median(waits_s):.3f}" if waits_s else ""
            print_row(line.title, *figures, f"{line.target_s:g}", f"{cost.wall_s:.2f}", wait, verdict)
        if options.keep:
            keep(mesh)
        if errors := logged_internal_errors(mesh.host):
            raise SystemExit(f"failed: the agent has logged an internal error: {errors[0]}")
    return costs


def keep(mesh):
    variables = " ".join(f"{name}={value}" for name, value in mesh.host.environment.items())
    mesh.write("run", f'#!/bin/sh\ncd "$(dirname "$0")" && exec env {variables} "$@"\n')
    print(f"The agent is process {mesh.agent_pid()}. Ctrl-C or SIGTERM removes the mesh. To run a command:")
    print(" ", *mesh.host.command("sh", "/run/bench/run", "weavemesh", "status"), flush=True)
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT, signal.SIGTERM})
    signal.sigwait({signal.SIGINT, signal.SIGTERM})


def print_growth(costs, doubled):
    print()
    print_row("CPU time after doubling", *doubled)
    for line, cost in costs.items():
        factors = [larger[line].cpu_s / cost.cpu_s for larger in doubled.values() if line in larger]
        if len(factors) == len(doubled):
            verdict = "TOO STEEP" if max(factors) > GROWTH_MAX else ""
            print_row(line.title, *(f"{factor:.1f}" for factor in factors), verdict)


def print_row(title, *cells):
    print(f"{title:<{TITLE_COLUMNS}}{''.join(f'{cell:>12}' for cell in cells)}".rstrip(), flush=True)


def parse_options():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("patterns", nargs="*", metavar="PATTERN", help="only the lines that begin with this regex")
    parser.add_argument("--mesh", choices=SIZES, help="default: both, or the large one if a dimension is given")
    for name, value in SIZES["large"]._asdict().items():
        parser.add_argument(f"--{name}", type=int, metavar="N", help=f"{value} in the large mesh")
    parser.add_argument("--rounds", type=int, default=1, help="print the median of so many runs of each line")
    parser.add_argument("--double", nargs="*", choices=Size._fields, help="double these dimensions in turn, or all")
    parser.add_argument("--keep", action="store_true", help="keep the mesh after the last line, as for a profiler")
    return parser.parse_args()


def main():
    options = parse_options()
    lines = [line for line in LINES if re.match("|".join(options.patterns), line.title)]
    given = {name: value for name in Size._fields if (value := getattr(options, name)) is not None}
    is_one = given or options.keep or options.double is not None
    results = []
    for name in [options.mesh] if options.mesh else ["large"] if is_one else SIZES:
        size = SIZES[name]._replace(**given)
        results.append(measure_all(size, lines, options))
    if options.double is not None:
        doubled = {
            name: measure_all(size._replace(**{name: 2 * getattr(size, name)}), lines, options)
            for name in options.double or Size._fields
        }
        print_growth(results[0], doubled)
        results += doubled.values()
    return any(len(costs) < len(lines) for costs in results)


if __name__ == "__main__":
    sys.exit(main())
