"""The options that any release has kept or stored still apply, wherever the first start after the upgrade happens."""

import json
import shutil

import pytest

from tests.released import state
from tests.released.record import FOLDER, neighbour
from tests.toolkit.agent import SECRET_FILE, file_of, prepare_for
from tests.toolkit.disks import RUN, fill, free, make_read_only, mount_small_disks
from tests.toolkit.lab import BIN, running, wait_until
from tests.toolkit.mesh_file import invite
from tests.toolkit.systemd import systemd_machine
from weavemesh.config import options_file, stored
from weavemesh.config.resolution import resolve

RANGE = "--ipalloc-range=10.48.0.0/16"
OPTIONS = {
    "one": [RANGE],
    "other": [RANGE, "192.0.2.1"],
    "bridged": [],
    "engines": [],
    "hub": ["--port=443"],
    "branch": ["--proxy=http://anne@203.0.113.2:3128", "--expect-tcp", "192.0.2.1:443"],
    "configured-host": [RANGE, "--no-masquerade", "--nickname=stored", "--mtu=1380"],
}
"""With what each recorded host started at a bare `weavemesh up` of its own release."""
RECORDED = sorted(path.parent for path in FOLDER.glob("0.*/**/last-options.json"))


def host_of(directory):
    return directory.parent.name if directory.name == "state" else directory.name


def name_of(directory):
    return f"{directory.relative_to(FOLDER).parts[0]}-{host_of(directory)}"


def etc_of(directory):
    return directory.parent / "etc"


@pytest.mark.parametrize("recorded", RECORDED, ids=name_of)
def test_the_options_of_each_recorded_host_apply(tmp_path, monkeypatch, recorded):
    state.copy(recorded, tmp_path / "state")
    monkeypatch.setattr(options_file, "PATH", etc_of(recorded) / "options")
    assert resolve(stored.read(tmp_path / "state")).options.arguments() == OPTIONS[host_of(recorded)]


def restore(machine, recorded):
    """Put the recorded state and secret on the machine. The state directory may be a mount point."""
    state.copy(recorded, file_of(machine, "/run/wm-state"))
    machine.run("sh", "-c", f"mkdir -p {state.STATE} && cp -p /run/wm-state/* {state.STATE}")
    if etc_of(recorded).exists():
        shutil.rmtree(file_of(machine, "/etc/weavemesh"), ignore_errors=True)
        state.copy(etc_of(recorded), file_of(machine, "/etc/weavemesh"))
    else:
        machine.write_file(SECRET_FILE, (recorded.parent / "secret").read_text())


def options_of(machine):
    wait_until(lambda: machine.weavemesh("status", check=False).stdout, what="the agent")
    wait_until(lambda: machine.status()["agent"]["ready"], what="the agent to become ready")
    return machine.status()["agent"]["options"]


def is_migrated(machine):
    return "kept" in json.loads(machine.run("cat", f"{state.STATE}/last-options.json").stdout)


STARTED = [
    pytest.param(path, id=name_of(path), marks=() if name_of(path) == f"{neighbour()}-branch" else pytest.mark.long)
    for path in RECORDED
    if host_of(path) in ("other", "branch", "configured-host")
]
"""One host of each recording: with kept options, with those of an invitation, and with an options file."""


@pytest.mark.root
@pytest.mark.parametrize("recorded", STARTED)
def test_the_sandboxed_service_migrates_them(recorded):
    with systemd_machine("host") as host:
        restore(host, recorded)
        for _ in range(2):
            host.run("systemctl", "restart", "weavemesh")
            assert options_of(host) == OPTIONS[host_of(recorded)]
            assert is_migrated(host)


@pytest.mark.root
@pytest.mark.parametrize("recorded", STARTED)
def test_a_container_migrates_them_although_it_cannot_write_the_options_file(lab, recorded):
    host = lab.machine("host")
    restore(host, recorded)
    make_read_only(host, "/etc/weavemesh")
    for _ in range(2):
        with running(host.start("env", "WEAVEMESH_SERVICE=container", str(BIN / "weavemesh"), "up", "--foreground")):
            assert options_of(host) == OPTIONS[host_of(recorded)]
        assert is_migrated(host)


@pytest.mark.root
@pytest.mark.parametrize("recorded", STARTED)
def test_they_apply_on_a_full_disk_and_afterwards(lab, recorded):
    host = lab.machine("host")
    mount_small_disks(host)
    restore(host, recorded)
    fill(host)
    # The run directory is on another file system, which has room.
    host.run("truncate", "-s0", f"{RUN}/agent.log")
    host.weavemesh("up")
    assert options_of(host) == OPTIONS[host_of(recorded)]
    free(host)
    host.restart_agent()
    assert options_of(host) == OPTIONS[host_of(recorded)]
    assert is_migrated(host)


@pytest.mark.root
@pytest.mark.long
@pytest.mark.parametrize("old_source", [neighbour()], indirect=True)
def test_the_adjacent_release_finds_what_up_has_stored_and_its_changes_apply_afterwards(pair, old_source):
    one, other = pair
    one.weavemesh("up", "--init")
    other.weavemesh(*invite(one), "--no-relay", "--interface=wm7")
    before = options_of(other)
    other.weavemesh("stop")
    prepare_for(other, old_source)
    other.environment["PYTHONPATH"] = str(old_source)
    other.weavemesh("up")
    assert options_of(other) == before
    other.weavemesh("set", "--unset=no-relay")
    other.restart_agent("--interface=wm8")
    del other.environment["PYTHONPATH"]
    other.restart_agent()
    assert options_of(other) == [word.replace("wm7", "wm8") for word in before if word != "--no-relay"]
