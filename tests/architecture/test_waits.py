"""No quick test sleeps, and none has a deadline that a busy machine would miss."""

import re

import pytest

from tests.toolkit.lab import PROJECT

SLEEP = re.compile(r"\b(?:time|asyncio)\.sleep\((?!0[,)])")
SIMULATED_TIME = re.compile(r"\bsimloop\b|\bmark\.simulated_time\b")
SHORT_DEADLINE = re.compile(
    r"\b(?:timeout\(|settimeout\(|timeout=|timeout_s=|deadline_s=)(?:[1-9]|[1-5]\d)(?:\.\d+)?[,)]"
)
"""Matches 1 to 59 seconds. A shorter time is meant to expire."""


def fixed_waits(source):
    """Return the lines that wait for a fixed time. A module that uses simulated time may sleep."""
    patterns = [SHORT_DEADLINE] if SIMULATED_TIME.search(source) else [SHORT_DEADLINE, SLEEP]
    candidates = (line for line in source.splitlines() if "sleep" in line or "timeout" in line or "deadline" in line)
    return [line.strip() for line in candidates if any(pattern.search(line) for pattern in patterns)]


def test_no_quick_test_has_a_fixed_wait():
    paths = [path for name in ("unit", "property", "simulation") for path in (PROJECT / "tests" / name).rglob("*.py")]
    waits = [f"{path.relative_to(PROJECT)}: {line}" for path in paths for line in fixed_waits(path.read_text())]
    assert not waits, "use tests/toolkit/waiting.py, or the marker `simulated_time`"


@pytest.mark.parametrize(
    "line",
    ["time.sleep(0.1)", "await asyncio.sleep(2 * INTERVAL_S)", "asyncio.timeout(5)", "agent.wait(timeout_s=15.0)"],
)
def test_each_kind_of_fixed_wait_is_found(line):
    assert fixed_waits(line)
