"""On a full disk, a write fails with a clear error, the old file stays complete, and no new file is left."""

import os
import subprocess

import pytest

from weavemesh.base.errors import UserError
from weavemesh.base.state_folder import StateFolder
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.credentials.identity import Identity

pytestmark = pytest.mark.root


@pytest.fixture
def small_disk(tmp_path):
    """A file system of 64 KiB."""
    if os.geteuid() != 0:
        pytest.skip("mounting needs root")
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k,mode=0700", "wmsdisk", tmp_path], check=True)
    try:
        yield tmp_path
    finally:
        subprocess.run(["umount", tmp_path], check=True)


def fill(disk):
    with (disk / "filler").open("wb", buffering=0) as filler:
        for size in (4096, 1):
            try:
                while True:
                    filler.write(b"x" * size)
            except OSError:
                continue


def test_a_failed_write_keeps_the_old_state(small_disk):
    with StateFolder.open(small_disk) as folder:
        folder.write("ring", b"old")
        fill(small_disk)
        with pytest.raises(
            UserError, match=r"the disk that holds .* is full, so ring was not written; free some space there"
        ):
            folder.write("ring", b"new" * 5000)
        assert folder.read("ring") == b"old"
        assert sorted(os.listdir(small_disk)) == ["filler", "lock", "ring", "ring.copy"]
        (small_disk / "filler").unlink()
        folder.write("ring", b"new")
        assert folder.read("ring") == b"new"


def test_no_incomplete_identity_or_secret_is_left(small_disk):
    fill(small_disk)
    with pytest.raises(UserError, match="is full"):
        Identity.load_or_create(small_disk)
    with pytest.raises(UserError, match="is full"):
        ClusterSecret.generate().write(small_disk / "secret")
    assert os.listdir(small_disk) == ["filler"]


def test_a_read_only_disk_is_reported(small_disk):
    subprocess.run(["mount", "-o", "remount,ro", small_disk], check=True)
    with pytest.raises(UserError, match="read-only file system"):
        StateFolder.open(small_disk)
