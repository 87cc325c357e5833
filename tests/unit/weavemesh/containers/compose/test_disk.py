"""Data is told from empty storage, from network storage, and from the files that come with a project."""

import os
import subprocess

import pytest

from tests.toolkit.skips import require
from weavemesh.containers.compose import disk
from weavemesh.containers.compose.disk import Content, Disk
from weavemesh.containers.docker.engine_api import Volume


def create(directory, *names):
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text("text")


@pytest.mark.parametrize(
    ("names", "as_path", "as_volume"),
    [
        ((), Content.NOTHING, Content.NOTHING),
        (("sub/.gitkeep",), Content.NOTHING, Content.NOTHING),
        (("tls.crt", "conf.d/site.conf", "main.py"), Content.PROVIDED, Content.DATA),
        (("postgresql.conf", "base/1/112"), Content.DATA, Content.DATA),
        (("backup.sql",), Content.DATA, Content.DATA),
    ],
)
def test_files_decide(tmp_path, names, as_path, as_volume):
    mounted = tmp_path / "mounted"
    create(mounted, *names)
    assert Disk(tmp_path).path_content(str(mounted)) is as_path
    assert Disk(tmp_path).volume_content(Volume("data", mountpoint=str(mounted))) is as_volume
    assert Disk(tmp_path).volume_content(Volume("data", options={"o": "bind", "device": str(mounted)})) is as_path


def test_a_single_file_can_be_data_but_a_pipe_or_a_link_cannot(tmp_path):
    create(tmp_path, "db.sqlite")
    (tmp_path / "run").mkdir()
    os.mkfifo(tmp_path / "run/pipe")
    (tmp_path / "run/loop").symlink_to(tmp_path)
    assert Disk(tmp_path).path_content(str(tmp_path / "db.sqlite")) is Content.DATA
    assert Disk(tmp_path).path_content(str(tmp_path / "run")) is Content.NOTHING


def test_what_git_tracks_is_no_data_until_it_changes(tmp_path):
    require("git")
    create(tmp_path, "site/index.html")
    subprocess.run("git init -q && git add .", shell=True, cwd=tmp_path, check=True)  # noqa: S602
    assert Disk(tmp_path).path_content(str(tmp_path / "site")) is Content.PROVIDED
    (tmp_path / "site/index.html").write_text("written by a service")
    assert Disk(tmp_path).path_content(str(tmp_path / "site")) is Content.DATA


def test_an_unreadable_directory_counts_as_data(tmp_path, monkeypatch):
    def refuse(path):
        raise PermissionError(path)

    with monkeypatch.context() as patch:
        patch.setattr(os, "scandir", refuse)
        assert Disk(tmp_path).path_content(str(tmp_path)) is Content.DATA
        assert Disk(tmp_path).volume_content(Volume("data", mountpoint=str(tmp_path))) is Content.DATA


def test_network_storage_is_not_left_behind(tmp_path, monkeypatch):
    create(tmp_path, "my nas/film.mkv")
    (tmp_path / "mounts").write_text(f"/dev/sda1 / ext4 rw 0 0\nnas:/ {tmp_path}/my\\040nas nfs4 rw 0 0\n")
    monkeypatch.setattr(disk, "_MOUNTS", tmp_path / "mounts")
    assert Disk(tmp_path).path_content(str(tmp_path / "my nas")) is Content.REMOTE
    assert Disk(tmp_path).volume_content(Volume("data", options={"type": "nfs", "device": ":/"})) is Content.REMOTE
    assert Disk(tmp_path).volume_content(Volume("data", driver="rclone")) is Content.REMOTE
