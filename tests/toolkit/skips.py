"""Skips tests that lack a program, and knows which skips CI and `make test-all` accept."""

import os
import shutil
from pathlib import Path

import pytest

from tests.toolkit.lab import PROJECT

STRICT_VARIABLE = "WEAVEMESH_STRICT_SKIPS"

EXPECTED_ON_HOST = {
    # The guests' kernel has these, and `make test-kernel` fails if it skips them.
    "needs a kernel with WireGuard",
    "needs a kernel with netem",
    "needs a kernel with macvlan",
    "needs a kernel with multipath routes",
    "needs a kernel with legacy iptables",
    "needs a kernel with IPVS",
    "needs a kernel with ESP",
    # These run only if the host's kernel allows it.
    "needs a kernel without WireGuard",
    "needs a kernel with SCTP",
    "needs a kernel with table ownership",
}
EXPECTED_IN_GUEST = {
    "needs a kernel without WireGuard",
    "needs a kernel with table ownership",
    "needs a kernel with xt_CONNMARK",
}


def require(*programs):
    for program in programs:
        if shutil.which(program) is None:
            pytest.skip(f"needs {program}: see CONTRIBUTING.md")


def fail_unexpected_skip(report):
    """Turn the report of a skipped test or module into a failure, unless skips are allowed or this one is expected."""
    if not report.skipped or hasattr(report, "wasxfail") or not os.environ.get(STRICT_VARIABLE):
        return
    reason = report.longrepr[-1].removeprefix("Skipped: ")
    is_guest = "wm_share=" in Path("/proc/cmdline").read_text()
    if reason not in (EXPECTED_IN_GUEST if is_guest else EXPECTED_ON_HOST):
        report.outcome = "failed"
        report.longrepr = f"unexpected skip: {reason} ({Path(__file__).relative_to(PROJECT)} lists the expected ones)"
