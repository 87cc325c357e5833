"""Tests the program's error messages, exit statuses and startup imports."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.unit.weavemesh.program import PROJECT
from weavemesh.base.errors import missing_package
from weavemesh.base.state_directory import DEFAULT_STATE_DIR
from weavemesh.cli.main import WEAVEMESH, main
from weavemesh.cli.shared.invocation import Invocation

SLOW = (
    "asyncio",
    "cryptography",
    "pyroute2",
    "ssl",
    "yaml",
    "weavemesh.cli.up",
)
"""Modules that client commands must not import, because each import takes tens of milliseconds."""


def python(*arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **variables):
    """Run Python with this project on its path, and with additional environment variables."""
    command = [sys.executable, "-P", *arguments]
    environment = {**os.environ, "PYTHONPATH": str(PROJECT), **variables}
    return subprocess.run(command, env=environment, stdout=stdout, stderr=stderr, text=True, check=False)


def test_an_error_is_one_line_with_the_remedy(tmp_path, capsys):
    assert main(["status", "--run-dir", str(tmp_path)]) == 3
    out, err = capsys.readouterr()
    assert out == ""
    assert err == (
        f"weavemesh: no weavemesh agent runs here (nothing listens on {tmp_path}/agent.sock); "
        "start one with `weavemesh up`; to join a mesh, add an invitation or one of its hosts\n"
    )


def test_in_a_pod_the_remedy_for_a_missing_agent_is_its_log(tmp_path, capsys, monkeypatch):
    """On a new node, the agent does not listen until the Kubernetes API server has responded."""
    monkeypatch.setenv("WEAVEMESH_NODE_NAME", "n1")
    assert main(["status", "--run-dir", str(tmp_path)]) == 3
    assert capsys.readouterr().err.endswith("; the log of its pod says why (`kubectl logs`)\n")


@pytest.mark.parametrize("typed", ["check", "why n1", "netcheck", "rotate-key", "expose", "hide", "ps"])
def test_without_an_agent_a_command_fails(typed, tmp_path, capsys):
    assert main([*typed.split(), "--run-dir", str(tmp_path)]) == 3
    assert "no weavemesh agent runs here" in capsys.readouterr().err


def test_an_error_with_a_code_of_its_own_names_its_help(monkeypatch, capsys):
    def fail():
        raise missing_package("some", needed_by="it")

    monkeypatch.setattr("weavemesh.cli.version.version.callback", fail)
    assert main(["version"]) == 1
    assert capsys.readouterr().err.splitlines()[1:] == ["see also `weavemesh help missing-package`"]


def test_the_module_can_be_run_as_the_command(tmp_path):
    done = python("-m", "weavemesh", "status", "--run-dir", str(tmp_path))
    assert done.returncode == 3
    assert done.stderr.startswith("weavemesh: no weavemesh agent runs here")


def test_status_does_not_import_slow_modules(tmp_path):
    program = (
        "import sys\n"
        "from weavemesh.cli.main import main\n"
        f"assert main(['status', '--run-dir', {str(tmp_path)!r}]) == 3\n"
        f"print([name for name in {SLOW!r} if name in sys.modules])\n"
    )
    done = python("-c", program)
    assert (done.returncode, done.stdout) == (0, "[]\n"), done.stderr


def test_up_leaves_importing_the_agent_to_the_process_that_runs_it():
    modules = python("-c", "import sys, weavemesh.cli.up; print(*sys.modules)").stdout.split()
    assert "weavemesh.cli.up" in modules
    assert not {"weavemesh.agent.agent", "weavemesh.agent.foreground", "weavemesh.mesh.host"}.intersection(modules)


def test_a_closed_output_is_not_reported():
    ours, theirs = os.pipe()
    os.close(ours)
    done = python("-m", "weavemesh", "version", stdout=theirs)
    os.close(theirs)
    assert done.stderr == ""
    assert done.returncode == 1


def with_full(stream, *words, unbuffered=""):
    """Run a command with `stream` ("stdout" or "stderr") redirected to /dev/full."""
    with open("/dev/full", "w") as full:
        return python("-m", "weavemesh", *words, PYTHONUNBUFFERED=unbuffered, **{stream: full})


@pytest.mark.parametrize(("word", "unbuffered"), [("version", ""), ("--help", ""), ("--help", "1")])
def test_a_full_disk_is_one_line(word, unbuffered):
    done = with_full("stdout", word, unbuffered=unbuffered)
    assert (done.returncode, done.stderr) == (
        1,
        "weavemesh: no space left for the output; free some space on that disk\n",
    )


def test_the_exit_status_stays_if_the_error_cannot_be_written():
    assert with_full("stderr", "stauts").returncode == 2


def test_a_closed_output_is_no_error(monkeypatch):
    # Python sets sys.stdout to None for `weavemesh version >&-`.
    monkeypatch.setattr(sys, "stdout", None)
    assert main(["version"]) == 0
    sys.stdout.close()


def test_a_short_path_is_completed_and_all_characters_can_be_printed():
    """`su` and cron omit the sbin directories from PATH, and may select an ASCII-only encoding."""
    program = "import os; from weavemesh.cli.main import main; main(['version']); print(os.environ['PATH'], 'köln')"
    environment = {"PATH": "/usr/bin:/bin", "PYTHONPATH": str(PROJECT), "PYTHONIOENCODING": "ascii"}
    command = [sys.executable, "-P", "-X", "utf8", "-c", program]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    assert done.stdout.splitlines()[-1] == "/usr/bin:/bin:/usr/sbin:/sbin k\\xf6ln"


def test_directories_come_from_the_option_then_the_variable_then_the_default(monkeypatch):
    cli = Invocation(WEAVEMESH, given_run_dir="run")
    monkeypatch.setenv("WEAVEMESH_RUN_DIR", "/elsewhere")
    monkeypatch.setenv("WEAVEMESH_STATE_DIR", "/state")
    assert (cli.run_dir, cli.state_dir(), cli.state_dir("/given")) == (
        Path.cwd() / "run",
        Path("/state"),
        Path("/given"),
    )
    monkeypatch.delenv("WEAVEMESH_STATE_DIR")
    assert cli.state_dir() == DEFAULT_STATE_DIR


def test_the_agent_imports_the_client_of_prometheus_at_its_start_and_only_if_it_serves_metrics():
    program = (
        "import sys, weavemesh.agent.agent as agent\n"
        "from weavemesh.base.types import Endpoint\n"
        "for address in (None, Endpoint.parse('127.0.0.1:6782')):\n"
        "    agent.MetricsService(address, report=None)\n"
        "    print('prometheus_client' in sys.modules)\n"
    )
    assert python("-c", program).stdout.split() == ["False", "True"]
