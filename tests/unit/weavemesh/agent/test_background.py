"""Tests for starting an agent in the background, using small programs that behave like agents."""

import os
import signal
import site
import stat
import sys
from pathlib import Path

import pytest

from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh import program
from weavemesh.agent import background
from weavemesh.agent.background import LOG_NAME, NotYet, Ready, StartingAgent, agent_command, agent_environment
from weavemesh.api.agent_process import RunningAgent
from weavemesh.api.start_deadline import StartDeadline
from weavemesh.base.errors import UserError


def test_ready_agent_is_reported(tmp_path):
    with program.starting("ready", tmp_path) as agent:
        assert agent.wait(StartDeadline(DEADLINE_S), on_progress=None) == Ready("ready: n1 has 10.32.0.1")


def test_agent_is_detached_from_its_starter(tmp_path):
    with program.starting("ready", tmp_path) as agent:
        agent.wait(StartDeadline(DEADLINE_S), on_progress=None)
        assert os.getsid(agent.pid) == os.getpgid(agent.pid) == agent.pid
        assert os.readlink(f"/proc/{agent.pid}/fd/0") == os.devnull
        assert os.readlink(f"/proc/{agent.pid}/cwd") == "/"
        assert Path(f"/proc/{agent.pid}/comm").read_text() == "weavemesh\n"
        log = tmp_path / "run" / LOG_NAME
        assert os.readlink(f"/proc/{agent.pid}/fd/2") == str(log)
        assert stat.S_IMODE(log.stat().st_mode) == 0o600


def test_waiting_agent_continues_alone(tmp_path):
    with program.starting("waits", tmp_path) as agent:
        steps = []
        # Retry until the program is listening.
        while not steps:
            outcome = agent.wait(StartDeadline(0), on_progress=steps.append)
        assert outcome == NotYet("waiting for the first host")
        assert steps == ["waiting for the first host"]
        found = RunningAgent.find(tmp_path / "run")
        assert found is not None
        assert found.pid == agent.pid


def test_agent_that_will_never_be_ready_is_reported_and_keeps_running(tmp_path):
    with program.starting("removed", tmp_path) as agent:
        outcome = agent.wait(StartDeadline(DEADLINE_S), on_progress=None)
        assert (outcome.sentence, outcome.remedy) == ("this host was removed", "begin as a new host")
        found = RunningAgent.find(tmp_path / "run")
        assert found is not None
        assert found.pid == agent.pid


def test_failed_start_is_reported_with_the_agents_error(tmp_path):
    with program.starting("fails", tmp_path) as agent, pytest.raises(UserError) as caught:
        agent.wait(StartDeadline(DEADLINE_S), on_progress=None)
    assert str(caught.value) == "port 6783 is taken; choose another with --port"
    assert not (tmp_path / "state").exists()


def test_crash_of_a_task_is_reported_with_its_exception(tmp_path):
    command = [sys.executable, "-c", "raise ExceptionGroup('', [ExceptionGroup('', [KeyError('cause')])])"]
    agent = StartingAgent.start(command, run_dir=tmp_path, environment={})
    with pytest.raises(UserError) as caught:
        agent.wait(StartDeadline(DEADLINE_S), on_progress=None)
    agent.leave()
    assert caught.value.sentence == "the agent ended unexpectedly (exit status 1): KeyError: 'cause'"


def test_crash_is_reported_with_the_last_line_of_the_log(tmp_path):
    with program.starting("dies", tmp_path) as agent, pytest.raises(UserError) as caught:
        agent.wait(StartDeadline(DEADLINE_S), on_progress=None)
    assert caught.value.sentence == "the agent ended unexpectedly (exit status 7): last words"
    assert LOG_NAME in caught.value.remedy


@pytest.mark.parametrize(
    ("number", "sentence"),
    [
        (signal.SIGTERM, "the agent was stopped before it was ready"),
        (signal.SIGKILL, "the agent ended unexpectedly (Killed): its log is empty"),
    ],
)
def test_agent_ended_by_a_signal_is_reported(tmp_path, number, sentence):
    with program.starting("waits", tmp_path) as agent:
        steps = []
        while not steps:
            agent.wait(StartDeadline(0), on_progress=steps.append)
        os.kill(agent.pid, number)
        with pytest.raises(UserError) as caught:
            agent.wait(StartDeadline(DEADLINE_S), on_progress=None)
    assert caught.value.sentence == sentence


def test_giving_up_ends_the_agent(tmp_path):
    with program.starting("waits", tmp_path) as agent:
        agent.give_up()
        assert RunningAgent.find(tmp_path / "run") is None


def test_second_agent_is_refused_and_the_first_keeps_running(tmp_path):
    with program.running(tmp_path) as first, program.starting("ready", tmp_path) as second:
        with pytest.raises(UserError, match=f"is already running .* \\(process {first.pid}\\)"):
            second.wait(StartDeadline(DEADLINE_S), on_progress=None)
        found = RunningAgent.find(tmp_path / "run")
        assert found is not None
        assert found.pid == first.pid


def test_missing_program_is_reported(tmp_path):
    with pytest.raises(UserError, match="cannot start"):
        StartingAgent.start([str(tmp_path / "missing")], run_dir=tmp_path / "run", environment={})


def test_long_log_is_renamed(tmp_path, monkeypatch):
    monkeypatch.setattr(background, "LOG_BYTES_MAX", 10)
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / LOG_NAME).write_text("x" * 11)
    with program.starting("ready", tmp_path) as agent:
        agent.wait(StartDeadline(DEADLINE_S), on_progress=None)
        assert (tmp_path / "run" / f"{LOG_NAME}.1").read_text() == "x" * 11
        assert "x" not in (tmp_path / "run" / LOG_NAME).read_text()


def test_command_line_is_readable(tmp_path):
    words = agent_command(["--run-dir", str(tmp_path), "host1"])
    assert words[0] == sys.executable
    assert " ".join(words).endswith(f"weavemesh up --foreground --run-dir {tmp_path} host1")


def test_agent_finds_this_package_in_any_folder(monkeypatch):
    home = str(program.PROJECT)
    monkeypatch.setattr(site, "getsitepackages", lambda: ["/elsewhere"])
    assert agent_environment({"PYTHONPATH": "/x"})["PYTHONPATH"] == f"{home}{os.pathsep}/x"
    assert agent_environment({})["PYTHONPATH"] == home
    monkeypatch.setattr(site, "getsitepackages", lambda: [home])
    assert agent_environment({"A": "b"}) == {"A": "b"}
