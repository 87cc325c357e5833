"""Tests that the wireguard-go pod either runs wireguard-go with a clean environment or idles until it is terminated."""

import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.toolkit.waiting import block_until

# The real `hold` needs root, and would delete the tunnel device of this machine.
_PROGRAM = """from unittest.mock import AsyncMock; from weavemesh.kube import wireguard_pod
wireguard_pod.Userspace.hold = AsyncMock(); {}"""


def start(call, environment):
    return subprocess.Popen(
        [sys.executable, "-c", _PROGRAM.format(call)],
        env={**os.environ, **environment},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def test_the_process_becomes_wireguard_go_without_the_secret(tmp_path):
    program = tmp_path / "wireguard-go"
    program.write_text('#!/bin/sh\necho "$0 $@"\nenv\n')
    program.chmod(0o755)
    process = start(
        "wireguard_pod.become_wireguard('wm0')", {"PATH": f"{tmp_path}:/usr/bin:/bin", "WEAVEMESH_SECRET": "x"}
    )
    output, _ = process.communicate()
    assert output.splitlines()[0].endswith("--foreground wm0")
    assert "WEAVEMESH_SECRET" not in output


def test_a_missing_program_is_an_error(tmp_path):
    process = start("wireguard_pod.become_wireguard('wm0')", {"PATH": str(tmp_path)})
    _, errors = process.communicate()
    assert process.returncode != 0
    assert "wireguard-go is not in PATH" in errors


def test_the_idle_process_waits_for_a_signal():
    process = start("wireguard_pod.become_idle()", {"WEAVEMESH_SECRET": "x"})
    # `wchan` names the kernel function in which the process is sleeping.
    wait_channel = Path(f"/proc/{process.pid}/wchan")
    block_until(lambda: "sigtimedwait" in wait_channel.read_text())
    assert process.poll() is None
    assert b"WEAVEMESH_SECRET" not in Path(f"/proc/{process.pid}/environ").read_bytes()
    process.send_signal(signal.SIGTERM)
    process.communicate()
    assert process.returncode == 0
