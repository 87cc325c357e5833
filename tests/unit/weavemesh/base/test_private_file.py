"""Tests that private files are written atomically, and are read only if no other user can access them."""

import errno
import os
from pathlib import Path

import pytest

from weavemesh.base.errors import UserError
from weavemesh.base.private_file import make_directory, read_private, sweep, unwritable, write_private


def read(path):
    return read_private(path, what="the thing", bytes_max=100)


def test_written_file_is_read_back(tmp_path):
    path = tmp_path / "thing"
    assert read(path) is None
    write_private(path, b"one", overwrite=False)
    assert read(path) == b"one"
    assert path.stat().st_mode & 0o777 == 0o600
    write_private(path, b"two", overwrite=True)
    assert read(path) == b"two"
    assert [entry.name for entry in tmp_path.iterdir()] == ["thing"]


def test_reading_needs_memory_for_the_file_and_not_for_its_limit(tmp_path):
    content = bytes(range(256)) * 1000
    write_private(tmp_path / "thing", content, overwrite=False)
    assert read_private(tmp_path / "thing", what="the thing", bytes_max=1 << 60) == content
    assert read_private(tmp_path / "thing", what="the thing", bytes_max=len(content)) == content
    with pytest.raises(UserError, match="is larger than 65536 bytes"):
        read_private(tmp_path / "thing", what="the thing", bytes_max=65536)


def test_file_is_private_whatever_the_umask_is(tmp_path):
    before = os.umask(0)
    try:
        write_private(tmp_path / "thing", b"one", overwrite=True)
    finally:
        os.umask(before)
    assert (tmp_path / "thing").stat().st_mode & 0o777 == 0o600


def test_existing_file_is_kept_unless_overwrite_is_set(tmp_path):
    path = tmp_path / "thing"
    write_private(path, b"one", overwrite=False)
    with pytest.raises(FileExistsError):
        write_private(path, b"two", overwrite=False)
    assert read(path) == b"one"
    assert [entry.name for entry in tmp_path.iterdir()] == ["thing"]


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o620, 0o602, 0o644, 0o666])
def test_file_that_others_can_access_is_refused(tmp_path, mode):
    path = tmp_path / "my thing"
    path.write_bytes(b"one")
    path.chmod(mode)
    with pytest.raises(UserError) as failure:
        read(path)
    assert str(path) in failure.value.sentence
    assert f"{mode:04o}" in failure.value.sentence
    assert failure.value.remedy == f"run `chmod 600 '{path}'`"


@pytest.mark.parametrize("kind", ["folder", "pipe"])
def test_folder_or_pipe_is_refused_without_blocking(tmp_path, kind):
    path = tmp_path / "thing"
    path.mkdir(0o700) if kind == "folder" else os.mkfifo(path, 0o600)
    with pytest.raises(UserError, match="folder" if kind == "folder" else "not a regular file"):
        read(path)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_file_of_another_user_is_refused(tmp_path):
    path = tmp_path / "thing"
    write_private(path, b"one", overwrite=True)
    os.chown(path, 12345, 12345)
    with pytest.raises(UserError, match="belongs to user 12345"):
        read(path)


def test_too_large_file_is_refused(tmp_path):
    path = tmp_path / "thing"
    write_private(path, b"x" * 101, overwrite=True)
    with pytest.raises(UserError, match="larger than 100 bytes"):
        read(path)


def test_unfinished_files_are_removed(tmp_path):
    (tmp_path / ".thing.abcdef.wm-tmp").write_bytes(b"half")
    (tmp_path / "thing").write_bytes(b"whole")
    sweep(tmp_path)
    assert [entry.name for entry in tmp_path.iterdir()] == ["thing"]


def test_folder_cannot_be_created_over_a_file(tmp_path):
    (tmp_path / "thing").write_bytes(b"")
    with pytest.raises(UserError, match="is not a directory"):
        make_directory(tmp_path / "thing", mode=0o700)
    with pytest.raises(UserError, match="cannot write"):
        make_directory(tmp_path / "thing" / "inside", mode=0o700)


@pytest.mark.parametrize("number", [errno.EROFS, errno.EPERM, errno.EACCES, errno.ENOSPC, errno.EIO])
def test_root_is_not_told_to_become_root(number, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    assert "as root" not in unwritable(Path("/opt/file"), OSError(number, os.strerror(number))).remedy


def test_other_users_are_told_to_become_root(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert unwritable(Path("/opt/file"), OSError(errno.EACCES, "denied")).remedy == "run it as root"
