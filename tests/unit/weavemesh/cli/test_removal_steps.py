"""`down`, `reset` and `uninstall` cut the containers off before they remove any rule, and delete only what they say."""

import pytest

from weavemesh.base.codes import DISK_FULL
from weavemesh.base.errors import UserError
from weavemesh.base.request import Changed
from weavemesh.base.state_files import LAST_OPTIONS
from weavemesh.cli.shared import removal
from weavemesh.config.folders import keep_state_dir, kept_state_dir
from weavemesh.containers.ipam.requests import LEAVE


@pytest.fixture
def steps(plain_host, tmp_path, monkeypatch):
    """Start an agent, and return the list of all changes to the kernel and to Docker."""
    steps = []

    def cut_off(*, is_temporary):
        assert plain_host.pid is None, "a running agent would reconnect the containers"
        steps.append("cut off for now" if is_temporary else "cut off")
        return []

    async def remove_networks(*, include_user_networks):
        steps.append("all networks" if include_user_networks else "own network")
        return []

    async def remove_everything(interface, *, keep_pods):
        steps.append(interface if keep_pods else f"{interface} and pods")
        return []

    monkeypatch.setattr(removal.cutoff, "cut_off", cut_off)
    monkeypatch.setattr(removal.docker, "remove_networks", remove_networks)
    monkeypatch.setattr(removal, "remove_everything", remove_everything)
    monkeypatch.setattr(removal, "restore_settings", lambda _: [])
    monkeypatch.setattr(removal, "require_root", lambda: None)
    monkeypatch.setattr(removal.deferred_deletes, "FOLDER", tmp_path / "deletes")
    monkeypatch.setattr("weavemesh.containers.docker.daemon.process_id", lambda: None)
    monkeypatch.setattr("weavemesh.containers.cni.installation.remove_everywhere", list)
    monkeypatch.setattr("weavemesh.mesh.guard.boot_check.stop_unit", lambda: None)
    plain_host.install_service()
    plain_host.answers[LEAVE] = Changed()
    plain_host.run("up", "--interface=wm7")
    return steps


@pytest.mark.parametrize(
    ("line", "expected", "keeps_state"),
    [
        ("down", ["cut off for now", "own network", "wm7"], True),
        ("down --leave", ["cut off", "own network", "wm7 and pods"], False),
        ("reset", ["cut off", "own network", "wm7 and pods"], False),
        ("uninstall", ["cut off", "all networks", "wm7 and pods"], True),
    ],
)
def test_what_each_command_removes(plain_host, steps, line, expected, keeps_state):
    assert "unencrypted" in plain_host.run(*line.split())
    assert steps == expected
    assert LAST_OPTIONS.path(plain_host.state).exists() == keeps_state
    assert plain_host.secret_file.exists()
    leaves = "--leave" in line
    assert ((LEAVE, None) in plain_host.asked) == leaves
    assert plain_host.unit.is_enabled != leaves


def test_the_rules_stay_if_the_containers_cannot_be_cut_off(plain_host, steps, monkeypatch):
    def fail(**_):
        raise OSError("no buffer space")

    monkeypatch.setattr(removal.cutoff, "cut_off", fail)
    plain_host.run("down", status=1)
    assert not steps


@pytest.mark.parametrize("obstacle", ["foreign file", "full disk", "no peer"])
def test_a_host_that_cannot_leave_stays_a_member(plain_host, steps, monkeypatch, obstacle):
    if obstacle == "foreign file":
        (plain_host.state / "holiday.jpg").touch()
    elif obstacle == "full disk":
        monkeypatch.setattr("weavemesh.cli.down.full_disk", lambda _: DISK_FULL("full", remedy=""))
    else:
        plain_host.answers[LEAVE] = UserError("nobody can be reached", remedy="wait")
    plain_host.run("down", "--leave", status=1)
    assert not steps
    assert plain_host.pid is not None
    assert plain_host.unit.is_enabled


@pytest.mark.usefixtures("steps")
def test_a_host_without_a_service_can_leave(plain_host):
    plain_host.run("stop")
    plain_host.unit = None
    plain_host.run("up")
    assert "disabled" not in plain_host.run("down", "--leave")
    assert not plain_host.state.exists()


@pytest.mark.usefixtures("steps")
def test_a_state_directory_that_was_reset_is_forgotten(plain_host, tmp_path):
    keep_state_dir(plain_host.run_dir, state_dir=tmp_path / "other")
    plain_host.run("reset", "--state-dir", tmp_path / "third")
    assert kept_state_dir(plain_host.run_dir) == tmp_path / "other"
    plain_host.run("reset")
    assert kept_state_dir(plain_host.run_dir) == plain_host.state
