"""Tests for running an agent in the foreground: the lock, the saved options and the startup reports."""

import os
import socket
from contextlib import suppress

import msgspec
import pytest

from tests.toolkit.stored_options import save_options
from weavemesh.agent.foreground import run_in_foreground
from weavemesh.api.agent_process import RunningAgent
from weavemesh.api.start_progress import NOTIFY_ENV, REPORT_ENV, StartReport
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.config import last_start
from weavemesh.config.agent_config import check
from weavemesh.config.last_start import saved_options
from weavemesh.config.options import Options
from weavemesh.config.resolution import Sources, resolve
from weavemesh.credentials.identity import Identity

OPTIONS = Options(targets=("host1",))


@pytest.fixture(autouse=True)
def mask():
    """Restore the umask after each test, because the agent changes it for the whole process."""
    before = os.umask(0o077)
    yield None
    os.umask(before)


async def gets_ready(config, *, on_ready, **_):
    assert saved_options(config.state_dir) == OPTIONS
    with pytest.raises(UserError, match="is already running"):
        run(config.run_dir.parent, gets_ready)
    on_ready("ready: all")


async def fails(config, *, on_ready, **_):
    del config, on_ready
    raise ExceptionGroup("tasks", [ExceptionGroup("more", [UserError("no", remedy="yes")])])


async def breaks(config, *, on_ready, **_):
    del config, on_ready
    raise ExceptionGroup("tasks", [UserError("no", remedy="yes"), KeyError("bug")])


async def fails_later(config, *, on_ready, **_):
    del config
    on_ready("ready")
    raise UserError("no", remedy="yes")


def run(folder, agent, environment=None):
    """Run the agent in this process and return what it printed."""
    said = []
    config = check(OPTIONS, state_dir=folder / "state", run_dir=folder / "run", environment={})
    run_in_foreground(config, OPTIONS, agent, environment={} if environment is None else environment, say=said.append)
    return said


def test_agent_holds_the_lock_and_saves_its_options(tmp_path):
    assert run(tmp_path, gets_ready) == ["ready: all"]
    assert saved_options(tmp_path / "state") == OPTIONS
    assert RunningAgent.find(tmp_path / "run") is None


def test_failed_first_start_leaves_no_state(tmp_path):
    with pytest.raises(UserError, match="no; yes"):
        run(tmp_path, fails)
    assert not (tmp_path / "state").exists()
    assert RunningAgent.find(tmp_path / "run") is None


def test_no_options_are_kept_if_the_mesh_refused_the_first_start(tmp_path):
    async def is_refused(config, *, on_ready, **_):
        Identity.load_or_create(config.state_dir, nickname="host")
        await fails(config, on_ready=on_ready)

    with pytest.raises(UserError):
        run(tmp_path, is_refused)
    assert saved_options(tmp_path / "state") is None


@pytest.mark.parametrize(("agent", "error"), [(fails, UserError), (breaks, ExceptionGroup)])
def test_failed_start_restores_the_old_options(tmp_path, agent, error):
    before = Options(targets=("host0",))
    (tmp_path / "state").mkdir(mode=0o700)
    save_options(tmp_path / "state", before)
    with pytest.raises(error):
        run(tmp_path, agent)
    assert saved_options(tmp_path / "state") == before


def test_old_options_count_until_the_agent_is_ready(tmp_path):
    """The saved options must be valid no matter when the agent is killed."""
    before = Options(targets=("host0",))
    (tmp_path / "state").mkdir(mode=0o700)
    save_options(tmp_path / "state", before)

    async def starts(config, *, on_ready, **_):
        assert resolve(Sources(last=last_start.read(config.state_dir))).options == before
        on_ready("ready")
        assert resolve(Sources(last=last_start.read(config.state_dir))).options == OPTIONS

    run(tmp_path, starts)


def test_failure_after_the_start_keeps_the_options(tmp_path):
    with pytest.raises(UserError):
        run(tmp_path, fails_later)
    assert saved_options(tmp_path / "state") == OPTIONS


def test_unreadable_options_are_replaced(tmp_path):
    (tmp_path / "state").mkdir(mode=0o700)
    (tmp_path / "state" / state_files.LAST_OPTIONS.name).write_text("{")
    run(tmp_path, gets_ready)
    assert saved_options(tmp_path / "state") == OPTIONS


def test_options_of_another_agent_are_not_changed(tmp_path):
    before = Options(targets=("host0",))
    with StateDirectory.open(tmp_path / "state"):
        save_options(tmp_path / "state", before)
        with pytest.raises(UserError, match="another weavemesh agent uses the state directory"):
            run(tmp_path, gets_ready)
        assert saved_options(tmp_path / "state") == before


def test_bug_is_shown_completely_even_with_a_user_error(tmp_path):
    with pytest.raises(ExceptionGroup, match="tasks") as caught:
        run(tmp_path, breaks)
    assert len(caught.value.exceptions) == 2


@pytest.mark.parametrize(
    ("agent", "report"),
    [
        (gets_ready, StartReport(sentence="ready: all")),
        (fails, StartReport(sentence="no", remedy="yes", code="refused", exit_status=1)),
        (fails_later, StartReport(sentence="ready")),
    ],
)
def test_only_one_report_is_written(tmp_path, agent, report):
    ours, theirs = os.pipe()
    environment = {REPORT_ENV: str(theirs)}
    with suppress(UserError):
        run(tmp_path, agent, environment)
    with open(ours, "rb") as pipe:
        assert msgspec.json.decode(pipe.read(), type=StartReport) == report
    assert environment == {}


def test_agent_runs_if_its_starter_has_ended(tmp_path):
    ours, theirs = os.pipe()
    os.close(ours)
    assert run(tmp_path, gets_ready, {REPORT_ENV: str(theirs)}) == ["ready: all"]


@pytest.mark.parametrize("abstract", [True, False])
def test_systemd_is_notified(tmp_path, *, abstract):
    name = f"@weavemesh-test-{os.getpid()}" if abstract else str(tmp_path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{name[1:]}" if abstract else name)
        run(tmp_path, gets_ready, {NOTIFY_ENV: name})
        systemd.setblocking(False)
        heard = [systemd.recv(4096).decode() for _ in range(4)]
    assert heard == ["STATUS=starting", "EXTEND_TIMEOUT_USEC=300000000", "READY=1\nSTATUS=ready: all", "STOPPING=1"]


def test_agent_runs_if_systemd_does_not_listen(tmp_path):
    assert run(tmp_path, gets_ready, {NOTIFY_ENV: str(tmp_path / "nobody")}) == ["ready: all"]
