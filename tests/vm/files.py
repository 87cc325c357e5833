"""Runs each test file in a guest of its own, several at a time: python -m tests.vm.files [--guests N] FILE…

Arguments such as FILE::TEST select tests, and those of one file share a guest.
A guest has one CPU, and all tests take hours. This way they use more CPUs, and a guest that hangs costs only one file.
A file that passes gets one line, unless PYTEST_ADDOPTS is set, for example to `--durations=5`.
"""

import argparse
import os
import re
import subprocess
import sys
import textwrap
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from queue import SimpleQueue

MEMORY_MIB = 2048


@dataclass(frozen=True)
class Result:
    """What pytest has printed for one file."""

    file: str
    status: int
    output: str

    @property
    def summary(self) -> str:
        found = re.findall(r"^\d+ \w+.* in [\d.]+s.*", self.output, re.MULTILINE)
        return found[-1] if found else "no result"

    @property
    def counts(self) -> Counter[str]:
        return Counter({outcome: int(count) for count, outcome in re.findall(r"(\d+) (\w+),? ", self.summary)})

    @property
    def is_clean(self) -> bool:
        """Whether all tests passed in the first guest."""
        return not self.status and set(self.counts) == {"passed"} and "starting again" not in self.output


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.vm.files")
    parser.add_argument("--guests", type=int, default=2, help="how many run at a time; each needs a CPU and 2 GiB")
    parser.add_argument("files", nargs="+", metavar="FILE")
    options = parser.parse_args()
    cpus, free_cpus = sorted(os.sched_getaffinity(0)), SimpleQueue[int]()
    for number in range(options.guests):
        free_cpus.put(cpus[number % len(cpus)])

    selections: dict[str, list[str]] = {}
    for argument in options.files:
        selections.setdefault(argument.partition("::")[0], []).append(argument)

    began, results = time.monotonic(), []
    pool = ThreadPoolExecutor(options.guests)
    try:
        for run in as_completed([pool.submit(_run, *selection, free_cpus) for selection in selections.items()]):
            results.append(result := run.result())
            if not result.is_clean or os.environ.get("PYTEST_ADDOPTS"):
                # The indentation keeps `make test-all` from counting this summary as well as the total.
                print(textwrap.indent(result.output.rstrip(), "  "))
            print(f"[{len(results)}/{len(selections)}] {result.file}: {result.summary}", flush=True)
    finally:
        pool.shutdown(cancel_futures=True)

    if failed := [result.file for result in results if result.status]:
        print("These files failed:", *failed)
    counts = sum((result.counts for result in results), Counter[str]())
    outcomes = ", ".join(f"{count} {outcome}" for outcome, count in sorted(counts.items()))
    print(f"{outcomes or 'no result'} in {time.monotonic() - began:.0f}s")
    return 1 if failed else 0


def _run(file: str, tests: list[str], free_cpus: SimpleQueue[int]) -> Result:
    cpu = free_cpus.get()
    in_a_guest = [sys.executable, "-m", "tests.vm", "pytest", f"-m{MEMORY_MIB}", "--", "-q", "--color=no", *tests]
    try:
        done = subprocess.run(
            ["taskset", "--cpu-list", str(cpu), *in_a_guest],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            check=False,
        )
    finally:
        free_cpus.put(cpu)
    return Result(file, done.returncode, done.stdout)


if __name__ == "__main__":
    sys.exit(main())
