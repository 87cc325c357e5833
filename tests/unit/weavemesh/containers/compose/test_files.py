"""Where the override goes, and that no file of the user's is ever overwritten."""

from pathlib import Path

import pytest

from weavemesh.base.errors import UserError
from weavemesh.containers.compose.files import find_files

AUTOMATIC, SEPARATE = Path("compose.override.yaml"), Path("compose.weavemesh.yaml")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("docker-compose.yml").write_text("services: {}\n")
    return tmp_path


def find(*listed, is_default=True):
    return find_files([*map(Path, listed)], is_default=is_default)


def test_a_second_run_replaces_its_own_file_and_remembers_the_services(folder, monkeypatch):
    find().write("services: {}\n", ["web", "worker"])
    files = find()
    assert (files.users, files.target, files.is_read) == ([Path("docker-compose.yml")], AUTOMATIC, True)
    assert files.earlier_services() == ["web", "worker"]
    (folder / "src").mkdir()
    monkeypatch.chdir("src")
    find().write("services: {}\n", [])
    assert find().earlier_services() == []
    assert sorted(path.name for path in folder.iterdir()) == [AUTOMATIC.name, "docker-compose.yml", "src"]


@pytest.mark.parametrize("name", ["compose.override.yaml", "compose.override.yml", "docker-compose.override.yaml"])
def test_beside_an_override_of_the_user_it_writes_another_file(name):
    Path(name).write_bytes(b"# \xff mine\n")
    files = find()
    assert ([path.name for path in files.users], files.target, files.is_read) == (
        ["docker-compose.yml", name],
        SEPARATE,
        False,
    )
    files.write("services: {}\n", [])
    assert Path(name).read_bytes() == b"# \xff mine\n"
    listed = find("docker-compose.yml", name, SEPARATE)
    assert (listed.users, listed.target, listed.is_read) == (files.users, SEPARATE, True)
    assert not find("docker-compose.yml", name, SEPARATE, is_default=False).is_read


def test_an_override_that_the_user_adds_later_is_not_hidden_by_ours():
    find().write("services: {}\n", ["web"])
    Path("docker-compose.override.yml").touch()
    files = find()
    assert files.earlier_services() == ["web"]
    files.write("services: {}\n", ["web"])
    assert SEPARATE.exists() and not AUTOMATIC.exists()


def test_an_edited_or_foreign_file_is_refused():
    find().write("services: {}\n", [])
    AUTOMATIC.write_text(AUTOMATIC.read_text() + "volumes: {}\n")
    with pytest.raises(UserError, match="was edited"):
        find()
    AUTOMATIC.unlink()
    AUTOMATIC.symlink_to("missing")
    with pytest.raises(UserError, match="was not written by weavemesh"):
        find()
    SEPARATE.touch()
    with pytest.raises(UserError, match="was not written by weavemesh"):
        find("docker-compose.yml")
