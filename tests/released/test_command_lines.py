"""Each command line does what it did in 0.2.0, and `--on` works between releases."""

import json
import os
import shlex
import signal
import socket
import subprocess
import sys

import pytest

from tests.released.command_lines import observe, parsed_by
from tests.released.record import neighbour, recorded
from tests.toolkit.lab import PROJECT
from weavemesh.api.agent_process import SOCKET_NAME
from weavemesh.cli import kubectl, main

RELEASE = "0.2.0"
RECORDED = recorded("command-lines")[RELEASE]
PROGRAMS = {"weavemesh": main.main, "kubectl weavemesh": kubectl.main}
EXTENDED = {
    "forget a b": ['/v1/forget {"targets":["a:6783","b:6783"],"hosts":["a","b"],"removed":null}'],
    "rmpeer n3": ['/v1/forget {"targets":[],"hosts":[],"removed":"n3"}', '/v1/ring/remove {"peer":"n3"}'],
    "rmpeer --without-secret": ['/v1/forget {"targets":[],"hosts":[],"removed":""}', '/v1/ring/remove {"peer":null}'],
}
"""These lines now also forget a host by its name. Older agents ignore the added fields."""


@pytest.fixture
def observed(tmp_path_factory, monkeypatch, capfd, preloaded_weavemesh):
    def observed(line, program=main.main):
        def run(words):
            (folder / "bin/weavemesh").write_text(f'#!/bin/sh\nexec {shlex.join(preloaded_weavemesh)} "$@"\n')
            return program(words), capfd.readouterr().out

        folder = tmp_path_factory.mktemp("line")
        monkeypatch.chdir(folder)
        return observe(line, folder, run)

    return observed


@pytest.mark.parametrize(("program", "line"), [(program, line) for program in PROGRAMS for line in RECORDED[program]])
def test_a_line_does_the_same(observed, program, line):
    extended = {"requests": EXTENDED[line]} if program == "weavemesh" and line in EXTENDED else {}
    assert observed(line, PROGRAMS[program]) == RECORDED[program][line] | extended


@pytest.mark.parametrize("old_source", [RELEASE], indirect=True)
def test_a_host_with_the_release_understands_the_words_that_it_gets(observed, old_source):
    lines = {line: observed(f"--on idle {line}") for line in RECORDED["forwarded"]}
    accepted = [seen for seen in lines.values() if "forwarded" in seen]
    for seen, parsed in zip(accepted, parsed_by(old_source, [seen["forwarded"] for seen in accepted]), strict=True):
        seen["forwarded"] = parsed
    assert lines == RECORDED["forwarded"]


@pytest.mark.slow
@pytest.mark.parametrize(("old", "old_source"), [("caller", RELEASE), ("host", neighbour())], indirect=["old_source"])
def test_on_works_between_a_release_and_this_source(tmp_path_factory, old_source, old):
    """Requests and whole commands both pass through `weavemesh stdio`."""
    caller, host = (old_source, PROJECT) if old == "caller" else (PROJECT, old_source)

    def output(line):
        folder, printed = tmp_path_factory.mktemp("line"), []

        def run(words):
            script = f'#!/bin/sh\nPYTHONPATH={host} exec {sys.executable} -m weavemesh "$@"\n'
            (folder / "bin/weavemesh").write_text(script)
            environment = {**os.environ, "PYTHONPATH": str(caller)}
            command = [sys.executable, "-m", "weavemesh", *words]
            done = subprocess.run(command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True, check=False)
            printed.append(done.stdout)
            return done.returncode, done.stdout

        assert observe(line, folder, run)["status"] == 0
        return printed[0]

    assert [json.loads(line)["answer"]["ok"] for line in output("--on n2,n3 status --json").splitlines()] == [True] * 2
    assert output("--on n2 policy apply -f a").endswith(" created\n")
    assert (json.loads(output("--json --on n2 version"))["answer"]["version"] == neighbour()) == (old == "host")
    assert "fingerprint" in output("secret --write new --on n2")


def test_ctrl_c_is_status_130(tmp_path):
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(tmp_path / SOCKET_NAME))
        silent.listen()
        command = [sys.executable, "-m", "weavemesh", "status", "--run-dir", tmp_path]
        # A test run in the background of a shell ignores SIGINT, and its children would inherit that.
        with subprocess.Popen(["env", "--default-signal=INT", *command]) as process, silent.accept()[0]:
            process.send_signal(signal.SIGINT)
            assert process.wait() == 130
