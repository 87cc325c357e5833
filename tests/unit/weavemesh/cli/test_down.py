"""Tests `weavemesh stop`, and the cases in which `reset` and `down --leave` refuse. tests/e2e covers the removal."""

import os
import signal

import pytest

from tests.toolkit.stored_options import save_options
from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh import program
from weavemesh.api.agent_process import RunningAgent
from weavemesh.api.start_deadline import StartDeadline
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory, seal
from weavemesh.cli.main import main
from weavemesh.cli.shared.removal import KEY_FILE_MAGIC, STATE_FILE_MAGIC, refuse_foreign_files
from weavemesh.config.options import Options
from weavemesh.credentials.identity import Identity


def test_stop_ends_the_agent_and_can_be_repeated(tmp_path, capsys):
    where = ["--run-dir", str(tmp_path / "run")]
    with program.running(tmp_path) as agent:
        assert main(["stop", *where]) == 0
        assert capsys.readouterr().out == f"the agent (process {agent.pid}) has ended\n"
        assert RunningAgent.find(tmp_path / "run") is None
    assert main(["stop", *where]) == 0
    assert capsys.readouterr().out == "no agent was running\n"


def test_stop_after_a_kill_is_no_error(tmp_path, capsys):
    with program.starting("ready", tmp_path) as agent:
        agent.wait(StartDeadline(DEADLINE_S), on_progress=None)
        os.kill(agent.pid, signal.SIGKILL)
        os.waitpid(agent.pid, 0)
        assert main(["stop", "--run-dir", str(tmp_path / "run"), "--json"]) == 0
    assert "no agent was running" in capsys.readouterr().out


@pytest.mark.parametrize("foreign", ["holiday.jpg", "folder/", "link"])
def test_reset_removes_nothing_if_there_are_foreign_files(tmp_path, foreign, capsys):
    state = tmp_path / "state"
    with StateDirectory.open(state) as folder:
        folder.write(state_files.RING, b"content")
    Identity.load_or_create(state)
    save_options(state, Options(port="7"))
    if foreign.endswith("/"):
        (state / foreign).mkdir()
    elif foreign == "link":
        (state / foreign).symlink_to(tmp_path)
    else:
        (state / foreign).write_bytes(b"\xff\xd8")
    before = sorted(entry.name for entry in state.iterdir())
    assert main(["reset", "--state-dir", str(state), "--run-dir", str(tmp_path / "run")]) == 1
    err = capsys.readouterr().err
    assert f"contains files that are not from weavemesh: {foreign.rstrip('/')};" in err
    assert "nothing was removed" in err
    assert sorted(entry.name for entry in state.iterdir()) == before


def test_a_peer_that_cannot_leave_keeps_everything(tmp_path, capsys):
    where = ["--run-dir", str(tmp_path / "run"), "--state-dir", str(tmp_path / "state")]
    assert main(["down", "--leave", *where]) == 3
    with program.starting("removed", tmp_path) as agent:
        agent.wait(StartDeadline(DEADLINE_S), on_progress=None)
        before = sorted(entry.name for entry in (tmp_path / "state").iterdir())
        capsys.readouterr()
        assert main(["down", "--leave", *where]) == 1
        assert capsys.readouterr().err == "weavemesh: nobody can be reached; try `weavemesh down`\n"
        assert sorted(entry.name for entry in (tmp_path / "state").iterdir()) == before
        found = RunningAgent.find(tmp_path / "run")
        assert found is not None
        assert found.pid == agent.pid


def test_our_files_are_recognised_by_their_first_bytes(tmp_path):
    assert seal(b"").startswith(STATE_FILE_MAGIC)
    Identity.load_or_create(tmp_path)
    assert (tmp_path / state_files.IDENTITY_KEY.name).read_bytes().startswith(KEY_FILE_MAGIC)


@pytest.mark.parametrize("name", ["ring.copy", "devices.lost", "invitations.damaged", "machine.2.damaged", "domains"])
def test_a_damaged_state_file_is_ours_only_beside_an_intact_one(tmp_path, name):
    (tmp_path / name).write_bytes(bytes(100))
    with pytest.raises(UserError, match="not from weavemesh"):
        refuse_foreign_files(tmp_path)
    (tmp_path / "epoch").write_bytes(seal(b"1"))
    refuse_foreign_files(tmp_path)
