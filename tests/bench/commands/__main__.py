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
DIMENSIONS = (*Size._fields, "all")
"""The last doubles the others together, which reveals a cost that grows with the product of two."""


def half_of(size, dimension):
    return size._replace(**{name: value // 2 for name, value in size._asdict().items() if dimension in (name, "all")})


def measure_all(size, lines, options):
    """Print a row for each line, and return their costs. Those that fail are left out."""
    print(f"\n{', '.join(f'{value:,} {name}' for name, value in size._asdict().items())}", flush=True)
    costs = {}
    with mesh_of(size) as mesh:
        AgentClock(mesh).wait_until_quiet()
        print_row("seconds", "command", "agent", "together", "target", "wall", "DNS waits")
        for line in lines:
            refuse_internal_errors(mesh)
            try:
                rounds = [measure(mesh, line) for _ in range(1 if line.is_last else options.rounds)]
                waits_s = [dns_wait_s(mesh, line) for _ in range(options.rounds) if line.times_dns]
            except Failed as error:
                print(f"{line.title} FAILED: {error}", flush=True)
                continue
            cost = costs[line] = Cost(*map(median, zip(*rounds, strict=True)))
            figures = (f"{value:.2f}" for value in (cost.command_s, cost.agent_s, cost.cpu_s))
            verdict = "MISSED" if line.target_s and cost.cpu_s > line.target_s else ""
            wait = f"{median(waits_s):.3f}" if waits_s else ""
            print_row(line.title, *figures, line.target_s or "", f"{cost.wall_s:.2f}", wait, verdict)
        if options.keep:
            keep(mesh)
        refuse_internal_errors(mesh)
    return costs


def refuse_internal_errors(mesh):
    if errors := logged_internal_errors(mesh.host):
        raise SystemExit(f"failed: the agent has logged an internal error: {errors[0]}")


def keep(mesh):
    variables = " ".join(f"{name}={value}" for name, value in mesh.host.environment.items())
    mesh.write("run", f'#!/bin/sh\ncd "$(dirname "$0")" && exec env {variables} "$@"\n')
    print(f"The agent is process {mesh.agent_pid()}. Ctrl-C or SIGTERM removes the mesh. To run a command:")
    print(" ", *mesh.host.command("sh", "/run/bench/run", "weavemesh", "status"), flush=True)
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT, signal.SIGTERM})
    signal.sigwait({signal.SIGINT, signal.SIGTERM})


def print_growth(costs, halved):
    print()
    print_row("growth of the CPU time with twice the", *halved)
    for line, cost in costs.items():
        factors = [cost.cpu_s / half[line].cpu_s for half in halved.values() if line in half]
        if len(factors) == len(halved):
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
    parser.add_argument("--double", nargs="*", choices=DIMENSIONS, help="compare with half of these, or of each")
    parser.add_argument("--keep", action="store_true", help="keep the mesh after the last line, as for a profiler")
    return parser.parse_args()


def main():
    options = parse_options()
    # A script's background job ignores SIGINT. Commands would inherit that, and `ui` would never end.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    lines = [line for line in LINES if re.match("|".join(options.patterns), line.title)]
    given = {name: value for name in Size._fields if (value := getattr(options, name)) is not None}
    is_one = given or options.keep or options.double is not None
    results = []
    for name in [options.mesh] if options.mesh else ["large"] if is_one else SIZES:
        size = SIZES[name]._replace(**given)
        results.append(measure_all(size, lines, options))
    if options.double is not None:
        halved = {name: measure_all(half_of(size, name), lines, options) for name in options.double or DIMENSIONS}
        print_growth(results[-1], halved)
        results += halved.values()
    return any(len(costs) < len(lines) for costs in results)


if __name__ == "__main__":
    sys.exit(main())
