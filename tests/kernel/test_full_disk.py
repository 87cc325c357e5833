"""On a full disk, a write fails with a clear error, the old file stays complete, and no new file is left."""

import os
import subprocess
from functools import partial

import pytest

from weavemesh.base import reserve, state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import full_disk
from weavemesh.base.state_directory import StateDirectory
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
    with StateDirectory.open(small_disk) as folder:
        folder.write(state_files.RING, b"old")
        fill(small_disk)
        with pytest.raises(
            UserError, match=r"the disk that holds .* is full, so ring was not written; free some space there"
        ):
            folder.write(state_files.RING, b"new" * 5000)
        assert folder.read(state_files.RING) == b"old"
        assert sorted(os.listdir(small_disk)) == ["filler", "lock", "ring", "ring.copy"]
        (small_disk / "filler").unlink()
        folder.write(state_files.RING, b"new")
        assert folder.read(state_files.RING) == b"new"


def test_the_epoch_grows_on_a_full_disk_although_the_clock_goes_back(small_disk):
    epochs = []
    for unix_now in (2000, 3000, 1000, 1000):
        with StateDirectory.open(small_disk) as folder:
            epochs.append(folder.next_epoch(unix_now))
            folder.complete_copies()
        if unix_now == 2000:
            fill(small_disk)
    assert epochs == [2000, 3000, 3001, 3002]
    assert (small_disk / "epoch.copy").read_bytes() == (small_disk / "epoch").read_bytes()


def test_a_disk_without_inodes_is_full(small_disk):
    subprocess.run(["mount", "-o", "remount,size=1m,nr_inodes=2", small_disk], check=True)
    assert full_disk(small_disk) is None
    (small_disk / "filler").touch()
    assert full_disk(small_disk).code == "disk-full"


def test_no_incomplete_identity_or_secret_is_left(small_disk):
    fill(small_disk)
    with pytest.raises(UserError, match="is full"):
        Identity.load_or_create(small_disk)
    with pytest.raises(UserError, match="is full"):
        ClusterSecret.generate().write(small_disk / "secret")
    assert os.listdir(small_disk) == ["filler"]


def test_the_reserve_serves_several_writes_although_the_disk_fills_again(small_disk):
    reserve.refill(small_disk)
    assert os.listdir(small_disk) == [], "the reserve must not fill a disk itself"
    subprocess.run(["mount", "-o", "remount,size=256k", small_disk], check=True)
    reserve.refill(small_disk)

    def write_secret(name):
        fill(small_disk)
        write = partial(ClusterSecret.generate().write, small_disk / name)
        reserve.write_with_reserve(write, state_dir=small_disk, otherwise="or unplug it")

    for name in "abcdefgh":
        write_secret(name)
    with pytest.raises(UserError, match=r"is full.*; or unplug it"):
        write_secret("i")
    assert sorted(os.listdir(small_disk)) == sorted([*"abcdefgh", "filler"])
    (small_disk / "filler").unlink()
    reserve.refill(small_disk)
    assert state_files.RESERVE.path(small_disk).stat().st_size == reserve.SIZE_BYTES


def test_a_read_only_disk_is_reported(small_disk):
    subprocess.run(["mount", "-o", "remount,ro", small_disk], check=True)
    with pytest.raises(UserError, match="read-only file system"):
        StateDirectory.open(small_disk)


def test_a_removal_is_stored_without_any_free_space(small_disk):
    with StateDirectory.open(small_disk) as folder:
        folder.write(state_files.ROUTES, b"x" * 20_000)
        for size in range(19_000, 0, -1000):
            fill(small_disk)
            folder.write(state_files.ROUTES, b"x" * size)
        with pytest.raises(UserError, match="is full"):
            folder.write(state_files.ROUTES, b"x" * 1001)
        assert folder.read(state_files.ROUTES) == b"x" * 1000
        assert (small_disk / "routes.copy").read_bytes() == (small_disk / "routes").read_bytes()


def test_policies_use_the_reserve_but_leave_room_for_four_secrets(small_disk):
    subprocess.run(["mount", "-o", "remount,size=256k", small_disk], check=True)
    reserve.refill(small_disk)
    with StateDirectory.open(small_disk) as folder:
        fill(small_disk)
        folder.write(state_files.POLICIES, b"x" * 20_000)
        with pytest.raises(UserError, match="is full"):
            folder.write(state_files.POLICIES, b"x" * 60_000)
        assert folder.read(state_files.POLICIES) == b"x" * 20_000
    assert (small_disk / "reserve").stat().st_size == 64 * 1024
