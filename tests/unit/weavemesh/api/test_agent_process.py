"""Tests for finding and stopping the agent's process."""

import json
import os
import signal

import pytest

from tests.toolkit.waiting import block_until
from tests.unit.weavemesh.program import running
from weavemesh.api.agent_process import LOCK_NAME, AgentLock, RunningAgent
from weavemesh.base.errors import UserError


def test_no_agent_is_found_if_none_ever_ran(tmp_path):
    assert RunningAgent.find(tmp_path / "missing") is None
    (tmp_path / LOCK_NAME).write_text("")
    assert RunningAgent.find(tmp_path) is None


def test_lock_can_be_taken_once(tmp_path):
    lock = AgentLock.take(tmp_path / "run")
    with pytest.raises(UserError, match=f"is already running in .* \\(process {os.getpid()}\\)"):
        AgentLock.take(tmp_path / "run")
    lock.release()
    AgentLock.take(tmp_path / "run").release()


def test_run_folder_is_private(tmp_path):
    AgentLock.take(tmp_path / "run").release()
    assert (tmp_path / "run").stat().st_mode & 0o777 == 0o700
    assert (tmp_path / "run" / LOCK_NAME).stat().st_mode & 0o777 == 0o600


def test_agent_stops_on_request(tmp_path):
    with running(tmp_path) as agent:
        assert agent.end() == f"the agent (process {agent.pid}) has ended"
        assert RunningAgent.find(tmp_path / "run") is None
        assert agent.end() == f"the agent (process {agent.pid}) has ended"


def test_hanging_agent_is_killed(tmp_path):
    with running(tmp_path, "hangs") as agent:
        assert agent.end(timeout_s=0.3).endswith("did not end within 0 s and was killed")
        assert RunningAgent.find(tmp_path / "run") is None


def test_suspended_agent_is_killed(tmp_path):
    with running(tmp_path) as agent:
        os.kill(agent.pid, signal.SIGSTOP)
        assert agent.end(timeout_s=0.3).endswith("was killed")


def test_killed_agent_is_not_found(tmp_path):
    with running(tmp_path) as agent:
        os.kill(agent.pid, signal.SIGKILL)
        block_until(lambda: not os.path.exists(f"/proc/{agent.pid}"))
        assert json.loads((tmp_path / "run" / LOCK_NAME).read_text())["pid"] == agent.pid
        assert RunningAgent.find(tmp_path / "run") is None


@pytest.mark.parametrize("change", [{"pid": 1}, {"started_ticks": 1}, {"boot": "another"}, {"pid": "x"}])
def test_process_that_may_not_be_ours_is_not_signalled(tmp_path, change):
    lock = AgentLock.take(tmp_path)
    path = tmp_path / LOCK_NAME
    path.write_text(json.dumps(json.loads(path.read_text()) | change))
    with pytest.raises(UserError, match="cannot be seen from here"):
        RunningAgent.find(tmp_path)
    lock.release()
