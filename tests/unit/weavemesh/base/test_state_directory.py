"""Tests that state files are written atomically, corruption is detected, and only one agent can use the directory.

Full disks are tested in tests/kernel.
"""

import multiprocessing
import os
import signal

import pytest

from tests.toolkit.damage import DAMAGES
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import (
    SealBroken,
    SealTooNew,
    StateDirectory,
    is_state_name,
    seal,
    unseal,
)


def test_sealed_content_can_be_unsealed():
    for content in (b"", b"\n", b"x" * 100_000, bytes(range(256))):
        assert unseal(seal(content)) == content


def test_any_damage_to_a_sealed_file_is_detected():
    sealed = seal(b"the ring")
    for at in range(len(sealed)):
        with pytest.raises(SealBroken):
            unseal(sealed[:at])
        with pytest.raises((SealBroken, SealTooNew)):
            unseal(sealed[:at] + bytes([sealed[at] ^ 0x55]) + sealed[at + 1 :])
    with pytest.raises(SealBroken):
        unseal(sealed + b"x")
    with pytest.raises(SealTooNew):
        unseal(sealed.replace(b" 1 ", b" 2 ", 1))


def test_next_agent_reads_what_was_written(tmp_path):
    with StateDirectory.open(tmp_path / "state") as folder:
        assert folder.read(state_files.RING) is None
        folder.write(state_files.RING, b"one")
        folder.write(state_files.RING, b"two")
        folder.remove(state_files.MIRRORS)
    with StateDirectory.open(tmp_path / "state") as folder:
        assert folder.read(state_files.RING) == b"two"
        folder.remove(state_files.RING)
        assert folder.read(state_files.RING) is None


@pytest.mark.parametrize("name", ["ring", "policies"])
@pytest.mark.parametrize("damage", DAMAGES)
def test_the_copy_replaces_a_damaged_file(tmp_path, name, damage):
    file = state_files.named(name)
    with StateDirectory.open(tmp_path) as folder:
        folder.write(file, b"an earlier and longer content")
        folder.write(file, b"one")
        whole = (tmp_path / name).read_bytes()
        for _ in range(2):
            DAMAGES[damage](tmp_path / name)
            assert folder.read(file) == b"one"
            assert (tmp_path / name).read_bytes() == whole
        assert len([*tmp_path.glob(f"{name}*.damaged")]) == (0 if damage == "missing" else 2)
        assert not folder.lost(file)
        assert all(is_state_name(path.name) for path in tmp_path.iterdir())


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_damaged_copy_is_written_again(tmp_path, damage):
    with StateDirectory.open(tmp_path) as folder:
        folder.write(state_files.RING, b"one")
        DAMAGES[damage](tmp_path / "ring.copy")
        folder.complete_copies()
        (tmp_path / "ring").unlink()
        assert folder.read(state_files.RING) == b"one"


def test_a_copy_is_not_used_after_a_release_without_copies_has_run(tmp_path):
    with StateDirectory.open(tmp_path) as folder:
        folder.next_epoch(1)
        folder.write(state_files.POLICIES, b"open")
        folder.complete_copies()
    (tmp_path / "epoch").write_bytes(seal(b"2"))
    (tmp_path / "policies").write_bytes(seal(b"closed")[:-1])
    with StateDirectory.open(tmp_path) as folder:
        assert folder.read(state_files.POLICIES) is None
        assert [path.read_bytes() for path in folder.lost(state_files.POLICIES)] == [seal(b"closed")[:-1]]


def test_a_file_of_a_newer_release_is_not_replaced_by_its_copy(tmp_path):
    with StateDirectory.open(tmp_path) as folder:
        folder.write(state_files.RING, b"one")
        (tmp_path / "ring").write_bytes(seal(b"one").replace(b" 1 ", b" 9 ", 1))
        with pytest.raises(UserError, match=r"newer weavemesh .*upgrade.*if none has run here.*ring.copy"):
            folder.read(state_files.RING)


def test_state_folder_is_private(tmp_path):
    new, old = tmp_path / "new" / "state", tmp_path / "old"
    old.mkdir(0o755)
    for path in (new, old):
        with StateDirectory.open(path):
            assert path.stat().st_mode & 0o777 == 0o700


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give directories away")
def test_state_folder_of_another_user_is_refused(tmp_path):
    os.chown(tmp_path, 12345, 12345)
    with pytest.raises(UserError, match="belongs to user 12345"):
        StateDirectory.open(tmp_path)


def hold(path, tell):
    with StateDirectory.open(path):
        tell.send(os.getpid())
        signal.pause()


def test_second_agent_is_refused_until_the_first_is_killed(tmp_path):
    ours, theirs = multiprocessing.get_context("spawn").Pipe()
    holder = multiprocessing.get_context("spawn").Process(target=hold, args=(tmp_path, theirs))
    holder.start()
    try:
        pid = ours.recv()
        with pytest.raises(UserError, match=rf"another weavemesh agent uses .*\(process {pid}\)"):
            StateDirectory.open(tmp_path)
    finally:
        holder.kill()
        holder.join()
        ours.close()
        theirs.close()
    StateDirectory.open(tmp_path).close()


def test_folder_cannot_be_opened_twice_in_one_process(tmp_path):
    folder = StateDirectory.open(tmp_path)
    with pytest.raises(UserError, match="another weavemesh agent"):
        StateDirectory.open(tmp_path)
    folder.close()
    folder.close()
    StateDirectory.open(tmp_path).close()


def test_epoch_is_the_time_and_always_grows(tmp_path):
    for unix_now, epoch in ((1000.7, 1000), (1000.9, 1001), (500.0, 1002), (2000.0, 2000)):
        with StateDirectory.open(tmp_path) as folder:
            assert folder.next_epoch(unix_now) == epoch


def test_epoch_grows_after_a_restored_backup(tmp_path):
    with StateDirectory.open(tmp_path) as folder:
        folder.next_epoch(1000.0)
        backup = (tmp_path / "epoch").read_bytes()
        last = max(folder.next_epoch(1000.0 + hour) for hour in range(50))
    (tmp_path / "epoch").write_bytes(backup)
    with StateDirectory.open(tmp_path) as folder:
        assert folder.next_epoch(5000.0) > last


def test_epoch_file_without_a_number_is_refused(tmp_path):
    with StateDirectory.open(tmp_path) as folder:
        folder.write(state_files.EPOCH, b"many")
        with pytest.raises(UserError, match="does not contain a number"):
            folder.next_epoch(0.0)


def test_unfinished_files_are_removed_at_the_start(tmp_path):
    (tmp_path / ".ring.abc.wm-tmp").write_bytes(b"half")
    with StateDirectory.open(tmp_path):
        assert not list(tmp_path.glob("*.wm-tmp"))
