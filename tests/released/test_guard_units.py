"""The boot guard's systemd files follow an upgrade, unless the operator has masked or changed them."""

import subprocess

import pytest

from tests.released.record import FOLDER
from tests.toolkit.lab import PROJECT
from weavemesh.agent import guard_units, unit_files
from weavemesh.base.errors import UserError
from weavemesh.mesh.guard import loader_file

UNIT, SHUTDOWN = "weavemesh-guard.service", "weavemesh-guard-shutdown.service"
DROP_IN = "nftables.service.d/weavemesh-guard.conf"
LOADER = PROJECT / "build/weavemesh-guard"


@pytest.fixture
def etc(tmp_path, monkeypatch):
    """The directory to which the files go. Beside it is `lib`, where a package has its units."""
    for name in ("etc", "lib"):
        (tmp_path / name).mkdir()
    monkeypatch.setattr(unit_files, "DIRECTORY", tmp_path / "etc")
    monkeypatch.setattr(guard_units, "_OTHER_DIRECTORIES", (tmp_path / "lib",))
    return tmp_path / "etc"


@pytest.fixture
def old_unit():
    commit = (FOLDER / "0.5.0/commit").read_text().strip()
    shown = subprocess.run(["git", "-C", PROJECT, "show", f"{commit}:deploy/systemd/{UNIT}"], capture_output=True)
    if shown.returncode:
        pytest.skip(f"the history of this clone does not contain commit {commit}")
    return shown.stdout.decode()


def calling(loader, directory):
    """Return the files that run this loader."""
    files = (path for path in directory.rglob("*") if path.is_file())
    return {str(path.relative_to(directory)) for path in files if f"{loader} " in path.read_text()}


@pytest.mark.parametrize("python", ["/opt/weavemesh/bin/python", "/srv/mesh/bin/python3.13"])
def test_the_unit_of_an_earlier_release_is_replaced(etc, old_unit, python):
    (etc / UNIT).write_text(old_unit.replace("/opt/weavemesh/bin/python", python))
    assert guard_units.install() == []
    assert calling(LOADER, etc) == {UNIT, SHUTDOWN, DROP_IN}


def test_the_copy_that_an_earlier_installation_script_makes_is_replaced(etc):
    (etc / UNIT).write_text(unit_files.template(UNIT))
    assert guard_units.install() == []
    assert calling(LOADER, etc) == {UNIT, SHUTDOWN, DROP_IN}


def test_a_changed_unit_of_an_earlier_release_stays(etc, old_unit):
    (etc / UNIT).write_text(changed := old_unit.replace("5min", "9min"))
    (note,) = guard_units.install()
    assert UNIT in note and (etc / UNIT).read_text() == changed


@pytest.mark.parametrize("change", ["{}Nice=1\n", "# mine\n{}"])
def test_the_next_release_replaces_only_the_unchanged_files(etc, monkeypatch, change):
    guard_units.install()
    (etc / DROP_IN).write_text(change.format((etc / DROP_IN).read_text()))
    monkeypatch.setattr(unit_files, "template", lambda _: "ExecStart=/next load\n")
    (note,) = guard_units.install()
    assert DROP_IN in note and calling("/next", etc) == {UNIT, SHUTDOWN}


@pytest.mark.parametrize(
    ("masked", "written"), [(f"etc/{UNIT}", set()), (f"lib/{UNIT}", set()), (f"etc/{DROP_IN}", {UNIT, SHUTDOWN})]
)
def test_a_mask_stays(etc, masked, written):
    mask = etc.parent / masked
    mask.parent.mkdir(exist_ok=True)
    mask.symlink_to("/dev/null")
    assert guard_units.install() == []
    assert mask.is_symlink() and calling(LOADER, etc) == written


def test_the_files_of_a_package_are_not_overridden(etc, old_unit):
    (etc / UNIT).write_text(old_unit)
    for path in (etc.with_name("lib") / name for name in (UNIT, SHUTDOWN, DROP_IN)):
        path.parent.mkdir(exist_ok=True)
        path.write_text(unit_files.template(path.name))
    assert guard_units.install() == []
    assert list(etc.iterdir()) == []


def test_without_the_loader_the_unit_that_works_stays(etc, old_unit, monkeypatch):
    (etc / UNIT).write_text(old_unit)
    monkeypatch.setattr(loader_file, "PATHS", (etc / "weavemesh-guard",))
    with pytest.raises(UserError, match="C compiler"):
        guard_units.install()
    assert [path.read_text() for path in etc.iterdir()] == [old_unit]
