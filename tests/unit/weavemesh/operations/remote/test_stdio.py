"""Tests that `weavemesh stdio` rejects invalid requests, and that neither it nor its command outlives the client."""

import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from weavemesh.operations.remote.messages import IDLE_S

PROGRAM = """
import signal, sys
from weavemesh.cli.main import main
from weavemesh.operations.remote import messages, server

signal.alarm = lambda seconds: print(seconds, file=sys.stderr, flush=True)
messages.IDLE_S = int(sys.argv[1])
server.END_S = 0.05
server.THIS_PROGRAM = ("sh", "-c")
sys.exit(main(["stdio"]))
"""
"""A `weavemesh stdio` that reports when it sets its timer, so that the test can expire it. It runs shell commands."""


@contextmanager
def stdio(folder, *, idle_s=IDLE_S):
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    environment = {**os.environ, "WEAVEMESH_RUN_DIR": str(folder)}
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM, str(idle_s)], bufsize=0, env=environment, **streams
    ) as process:
        try:
            assert "weavemesh" in json.loads(process.stdout.readline())
            assert int(process.stderr.readline()) == idle_s
            yield process
        finally:
            process.terminate()


def test_a_wrong_request_gets_an_error_and_each_line_sets_the_timer_again(tmp_path):
    wrong = [b"\xff", b"[]", b"{}", b'{"method": "GET", "target": "/ x"}', b'{"command": ["\\u0000"]}']
    with stdio(tmp_path) as process:
        output, timers = process.communicate(b"\n".join([*wrong, b"", b""]))
    assert [json.loads(line)["error"]["code"] for line in output.splitlines()] == len(wrong) * ["refused"]
    assert (process.returncode, [int(word) for word in timers.split()]) == (0, (len(wrong) + 1) * [IDLE_S])


def test_it_ends_when_its_timer_expires(tmp_path):
    with stdio(tmp_path) as process:
        process.send_signal(signal.SIGALRM)
        assert process.wait() == 1


@pytest.mark.parametrize(("command", "end"), [("sleep 3600", "input"), ("sleep 3600", "timer"), ("yes", "timer")])
def test_a_command_ends_with_it_even_if_nobody_reads(tmp_path, command, end):
    os.mkfifo(tmp_path / "alive")
    with stdio(tmp_path) as process:
        question = {"command": [f"trap '' TERM; exec 3>{tmp_path}/alive; echo; exec {command}"]}
        process.stdin.write(json.dumps(question).encode() + b"\n")
        with (tmp_path / "alive").open() as alive:
            assert int(process.stderr.readline()) == IDLE_S
            assert "output" in json.loads(process.stdout.readline())
            process.stdin.close() if end == "input" else process.send_signal(signal.SIGALRM)
            assert (process.wait(), alive.read()) == (1, "")


def test_a_silent_command_goes_on_while_the_client_answers(tmp_path):
    with stdio(tmp_path, idle_s=1) as process:
        process.stdin.write(b'{"command": ["exec sleep 3600"]}\n')
        for _ in range(3):
            assert int(process.stderr.readline()) == 1
            assert json.loads(process.stdout.readline()) == {"output": "", "notes": "", "exit_status": None}
            process.stdin.write(b"\n")
