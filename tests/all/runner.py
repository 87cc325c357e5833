"""Runs parts one after another, stores each result so that a run can resume, and prints one table."""

import json
import os
import re
import secrets
import signal
import subprocess
import time
from collections import Counter

from tabulate import tabulate

_COUNTS = ("passed", "failed", "skipped", "retries")
_SUMMARY = re.compile(r"^(?:\d+ \w+,? )+in [\d.]+s", re.MULTILINE)
_TIMED_OUT = 124


def run(parts, directory, *, limit_s):
    """Run the parts that have not passed according to the directory, and return whether all have passed now."""
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / "results.json"
    # A resumed run keeps its seed, so that a failure cannot go away by drawing another.
    seed = os.environ.get("WEAVEMESH_FIRST_SEED") or str(secrets.randbelow(10**9))
    seed, results = json.loads(path.read_text()) if path.exists() else (seed, {})

    def store(name, **changes):
        results.setdefault(name, {}).update(changes)
        path.with_suffix(".new").write_text(json.dumps([seed, results]))
        path.with_suffix(".new").replace(path)

    variables = {"WEAVEMESH_FIRST_SEED": seed, "WEAVEMESH_SEEDS": "100", "WEAVEMESH_STRICT_SKIPS": "1"}
    print(settings := " ".join(map("=".join, variables.items())), flush=True)
    try:
        for name, command in parts.items():
            if results.get(name, {}).get("result") != "passed":
                attempt = results.pop(name, {}).get("attempt", 0) + 1
                log = directory / f"{name}.{attempt}.log"
                print(f"{name}: {command} > {log}", flush=True)
                store(name, attempt=attempt, result="interrupted")
                store(name, **_run_part(command, log, variables, limit_s=limit_s))
    finally:
        print(f"\n{_table(parts, results)}\n\n{settings}\nTo start again with new seeds, remove {directory}")
    return all(results[name]["result"] == "passed" for name in parts)


def _run_part(command, log, variables, *, limit_s):
    # SIGINT lets pytest clean up. `timeout` sends it to the whole process group.
    limited = ["timeout", "--signal=INT", "--kill-after=60", str(limit_s), "sh", "-c", command]
    # A selection or colours in the caller's environment would change what is counted.
    environment = os.environ | variables | dict.fromkeys(("MAKEFLAGS", "PYTEST_ADDOPTS", "WEAVEMESH_SEED"), "")
    environment["PY_COLORS"] = "0"
    began = time.monotonic()
    with log.open("w") as output:
        process = subprocess.Popen(limited, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment)
        try:
            process.wait()
        finally:
            process.send_signal(signal.SIGINT)
            process.wait()
    text = log.read_text(errors="replace")
    counts = Counter(retries=text.count("starting again in a new guest"))
    for count, outcome in re.findall(r"(\d+) (\w+)", " ".join(_SUMMARY.findall(text))):
        counts["failed" if outcome.startswith("error") else outcome] += int(count)
    result = {0: "passed", _TIMED_OUT: "timed out"}.get(process.returncode, "failed")
    return {"result": result, "minutes": (time.monotonic() - began) / 60, **counts}


def _table(parts, results):
    rows = []
    for name in parts:
        result = Counter(results.get(name, {"result": "not run", "attempt": 1}))
        result["retries"] += result["attempt"] - 1
        rows.append([name, result["result"], result["minutes"], *(result[column] for column in _COUNTS)])
    _, outcomes, *numbers = zip(*rows, strict=True)
    rows.append(["total", f"{outcomes.count('passed')} of {len(parts)}", *map(sum, numbers)])
    return tabulate(rows, ("part", "result", "minutes", *_COUNTS), floatfmt=".1f")
