"""The boot guard's systemd files follow an upgrade, unless the operator has masked or changed them."""

import pytest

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


def calling(loader, directory):
    """Return the files that run this loader."""
    files = (path for path in directory.rglob("*") if path.is_file())
    return {str(path.relative_to(directory)) for path in files if f"{loader} " in path.read_text()}


def test_a_unit_that_the_operator_has_written_stays(etc):
    (etc / UNIT).write_text(own := "[Service]\nExecStart=/srv/weavemesh-guard load\n")
    (note,) = guard_units.install()
    assert UNIT in note and (etc / UNIT).read_text() == own
    assert calling(LOADER, etc) == {SHUTDOWN, DROP_IN}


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


def test_the_files_of_a_package_are_not_overridden(etc):
    guard_units.install()
    for path in (etc.with_name("lib") / name for name in (UNIT, SHUTDOWN, DROP_IN)):
        path.parent.mkdir(exist_ok=True)
        path.write_text(unit_files.template(path.name))
    assert guard_units.install() == []
    assert not [path for path in etc.rglob("*") if path.is_file()]


def test_without_the_loader_no_file_is_written(etc, monkeypatch):
    monkeypatch.setattr(loader_file, "PATHS", (etc / "weavemesh-guard",))
    with pytest.raises(UserError, match="C compiler"):
        guard_units.install()
    assert list(etc.iterdir()) == []
