"""Runs random histories for a given time, or repeats one: `make test-histories`."""

import argparse
import secrets
import sys
import time
import traceback
from collections import Counter

from tests.histories.history import SETTLE_S, history_in
from tests.toolkit.agent import log_lines
from tests.toolkit.lab import Lab

STEPS_PER_HISTORY = 40
LOG_LINES_SHOWN = 12


def run(seed, steps, *, deadline, settle_s, totals):
    """Run one history, with random steps unless `steps` lists some. Return whether the laws held.

    If they did, the counts of what was checked are added to `totals`.
    """
    print(f"seed {seed}", flush=True)
    with Lab() as lab:
        try:
            with history_in(lab, seed=seed, settle_s=settle_s) as history:
                for text in steps or (history.choose() for _ in range(STEPS_PER_HISTORY)):
                    print(f"  {text}", end="", flush=True)
                    print(f" ({history.perform(text):.0f} s)", flush=True)
                    if not steps and time.monotonic() > deadline:
                        break
                print(f"  checked: {dict(history.laws.counts)}", flush=True)
                totals.update(history.laws.counts)
        except Exception:
            print(f"\n{traceback.format_exc(limit=-3)}")
            for machine in lab.machines:
                lines = [line for line in log_lines(machine) if line and "event=kernel-changed" not in line]
                print(*(f"{machine.name}: {line}\n" for line in lines[-LOG_LINES_SHOWN:]), sep="", end="", flush=True)
            return False
    return True


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.histories", description=__doc__)
    parser.add_argument("--minutes", type=float, default=10, help="how long to run random histories")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6), help="the seed of the first history")
    parser.add_argument("--steps", default="", help="run only these steps, separated by semicolons")
    parser.add_argument("--settle", type=float, default=SETTLE_S, help="seconds within which the laws must hold")
    options = parser.parse_args()
    steps = [text.strip() for text in options.steps.split(";") if text.strip()]
    began = time.monotonic()
    deadline, results, totals = began + 60 * options.minutes, [], Counter()
    while not results or (not steps and time.monotonic() < deadline):
        results.append(
            run(options.seed + len(results), steps, deadline=deadline, settle_s=options.settle, totals=totals)
        )
    for suffix, destinations in (("", "any destination"), ("_inside", "the mesh and its routed networks")):
        if sampled := totals[f"sampled{suffix}"]:
            print(f"`why` decided {totals[f'decided{suffix}'] / sampled:.1%} of {sampled} probes to {destinations}")
    print(f"`why` referred to another host for {totals['referred']} of {totals['sampled']} probes")
    print(f"{results.count(True)} passed, {results.count(False)} failed in {time.monotonic() - began:.0f}s")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
