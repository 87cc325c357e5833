"""Runs the parts that have not passed on this source, records each result, and prints one table."""

import os
import platform
import re
import signal
import subprocess
import time
from collections import Counter

from tabulate import tabulate

from tests.all import records
from tests.all.parts import without_selection

ATTEMPTS = "build/test-all"
"""Has the logs, and the last attempt at each part in this checkout."""

_COUNTS = ("passed", "failed", "skipped", "retries")
_SUMMARY = re.compile(r"^(?:\d+ \w+,? )+in [\d.]+s", re.MULTILINE)
_TIMED_OUT = 124
_UNCOMMITTED = "passed, uncommitted"


def run(project, parts, *, limit_s):
    """Return whether all parts have passed, even if only with uncommitted changes."""
    try:
        for name, part in parts.items():
            done = ("passed",) if records.clean_commit(project) else ("passed", _UNCOMMITTED)
            if _state(project, name, part)["result"] not in done:
                _attempt(project, name, part, limit_s=limit_s)
    finally:
        outcomes = report(project, parts)
    return outcomes <= {"passed", _UNCOMMITTED}


def report(project, parts):
    """Print the state of the parts, and return the set of their results."""
    states = {name: _state(project, name, part) for name, part in parts.items()}
    rows = [
        [
            name,
            state["result"],
            (state.get("commit") or "")[:8],
            state.get("seed"),
            *(state.get(column, 0) for column in ("minutes", *_COUNTS)),
        ]
        for name, state in states.items()
    ]
    _, outcomes, _, _, *numbers = zip(*rows, strict=True)
    rows.append(["total", f"{outcomes.count('passed')} of {len(parts)}", "", None, *map(sum, numbers)])
    headers = ("part", "result", "commit", "seed", "minutes", *_COUNTS)
    print("\n" + tabulate(rows, headers, floatfmt=".1f", disable_numparse=[2]) + "\n")
    for name, state in states.items():
        if state["result"] == "outdated" and (
            changed := records.changed_files(project, parts[name], commit=state["commit"])
        ):
            print(f"{name} is outdated by {changed[0]}" + f" and {len(changed) - 1} more" * (len(changed) > 1))
    if _UNCOMMITTED in outcomes:
        print("A part is recorded only if it passes without uncommitted changes. Commit them, and run it again.")
    return set(outcomes)


def _state(project, name, part):
    source, record = records.source_of(project, part), records.read(project / records.RECORDS, name)
    if record.get("source") == source:
        return record
    attempt = records.read(project / ATTEMPTS, name)
    # Whoever removes a record wants to repeat the part.
    if attempt.get("source") == source and attempt["result"] != "passed":
        return attempt
    return {"result": "outdated", "commit": record["commit"]} if record else {"result": "not run"}


def _attempt(project, name, part, *, limit_s):
    source, commit = records.source_of(project, part), records.clean_commit(project)
    earlier = records.read(project / ATTEMPTS, name)
    is_retry = earlier.get("source") == source and not earlier["result"].startswith("passed")
    retries = earlier["retries"] + 1 if is_retry else 0
    # The seed follows from the source, so that a failure cannot go away by drawing another, on any machine.
    seed = int(os.environ.get("WEAVEMESH_FIRST_SEED") or int(source, 16) % 10**9)
    result = {"result": "interrupted", "commit": commit, "source": source, "seed": seed, "retries": retries}
    records.write(project / ATTEMPTS, name, result)

    log = project / ATTEMPTS / f"{name}.{retries + 1}.log"
    variables = {"WEAVEMESH_FIRST_SEED": str(seed), "WEAVEMESH_SEEDS": "100", "WEAVEMESH_STRICT_SKIPS": "1"}
    print(f"{name}:", *map("=".join, variables.items()), part.command, ">", log.relative_to(project), flush=True)
    result |= _execute(project, part.command, log, variables, limit_s=limit_s)
    result["retries"] += retries
    result["machine"] = f"Linux {platform.release()}, {platform.freedesktop_os_release()['PRETTY_NAME']}"

    if records.source_of(project, part) != source:
        result["result"] = "changed meanwhile"
    elif result["result"] == "passed" and commit is None:
        result["result"] = _UNCOMMITTED
    if result["result"] == "passed":
        records.write(project / records.RECORDS, name, result)
    records.write(project / ATTEMPTS, name, result)


def _execute(project, command, log, variables, *, limit_s):
    # SIGINT lets pytest clean up. `timeout` sends it to the whole process group.
    limited = ["timeout", "--signal=INT", "--kill-after=60", str(limit_s), "sh", "-c", command]
    # Colours would hide the summaries. The durations show where a part spends its minutes.
    environment = (
        without_selection() | variables | {"PY_COLORS": "0", "PYTEST_ADDOPTS": "--durations=0 --durations-min=10"}
    )
    began = time.monotonic()
    with log.open("w") as output:
        process = subprocess.Popen(
            limited, cwd=project, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment
        )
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
    minutes = round((time.monotonic() - began) / 60, 1)
    return {"result": result, "minutes": minutes, **{column: counts[column] for column in _COUNTS}}
