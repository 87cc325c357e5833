"""Each state file gets the copy, the header and the urgency that it needs.

The expected names are spelt out, because a test that took them from the declarations would repeat their mistakes.
"""

import errno
import os

import pytest

from weavemesh.base import reserve, state_directory, state_files
from weavemesh.base.errors import NewerState, UserError
from weavemesh.base.private_file import unwritable
from weavemesh.base.state_directory import StateDirectory, read_or_set_aside, seal, write_file

NAMES = {file.name for file in state_files.ALL}
WITHOUT_COPY = {"domains", "lock", "reserve", "reset-requested"}
WITHOUT_SEAL = {"identity.key", "wireguard.key", "last-options.json", *WITHOUT_COPY}
BEFORE_COPIES = {
    *("identity.key", "wireguard.key", "last-options.json", "ring", "names", "delegated", "mesh", "answered"),
    *("policies", "mirrors", "relay", "ipv6-range", "state-folder", "kubernetes", "epoch"),
}
"""The files of the releases that made no copies."""
ALWAYS_URGENT = (
    "admin.trust",
    "cluster-nodes",
    "epoch",
    "guard",
    "guard.boot",
    "nodes",
    "policies",
    "revision",
    "signed-routes",
)
URGENT_UNLESS_GROWING = ("last-options.json", "mirrors", "names", "routes")
URGENT_ON_REQUEST = ("devices", "invitations", "mesh", "ring")


@pytest.fixture(autouse=True)
def synced(monkeypatch):
    """The paths that were synced to disk. No test here needs the disk to do it, which would take milliseconds."""
    paths = []
    monkeypatch.setattr(os, "fsync", paths.append)
    return paths


@pytest.fixture
def folder(tmp_path):
    with StateDirectory.open(tmp_path) as opened:
        yield opened


def names_with_copy(folder):
    return {path.name.removesuffix(".copy") for path in folder.path.glob("*.copy")}


def write_all(folder, content):
    for file in state_files.ALL:
        folder.write(file, content)


def test_no_name_is_declared_twice():
    assert len(NAMES) == len(state_files.ALL)


def test_only_files_with_a_format_of_their_own_lack_a_seal(folder):
    write_all(folder, b"content")
    for name in NAMES:
        assert (folder.path / name).read_bytes() == (b"content" if name in WITHOUT_SEAL else seal(b"content")), name


def test_each_file_is_restored_from_a_copy_of_its_last_content(folder):
    write_all(folder, b"an earlier and longer content")
    folder.complete_copies()
    write_all(folder, b"last")
    assert names_with_copy(folder) == NAMES - WITHOUT_COPY
    for name in NAMES - WITHOUT_COPY:
        whole = (folder.path / name).read_bytes()
        (folder.path / name).unlink()
        read_or_set_aside(folder.path, state_files.named(name), bytes)
        assert (folder.path / name).read_bytes() == whole, name
        assert (folder.path / f"{name}.copy").read_bytes() == seal(b"last"), name


def test_a_removed_file_does_not_return_from_its_copy(folder):
    folder.write(state_files.MIRRORS, b"content")
    folder.remove(state_files.MIRRORS)
    assert folder.read(state_files.MIRRORS) is None


def test_only_the_copies_of_often_written_files_are_not_synced(folder, synced):
    write_all(folder, b"content")
    folder.complete_copies()
    unsynced = set()
    for name in NAMES - WITHOUT_COPY:
        synced.clear()
        folder.write(state_files.named(name), b"other")
        # An atomic write syncs the file and its directory.
        if len(synced) < 4:
            unsynced.add(name)
    assert unsynced == {"answered", "delegated", "last-seen", "mesh", "names", "ring"}


def test_the_first_writes_of_a_start_leave_no_copies(folder):
    write_all(folder, b"content")
    assert NAMES - WITHOUT_COPY - names_with_copy(folder) == {"epoch", "last-options.json"}


def test_the_files_of_a_release_without_copies_get_them(folder):
    for name in (*NAMES, "of-a-later-release"):
        (folder.path / name).touch(mode=0o600)
    folder.complete_copies()
    assert names_with_copy(folder) == BEFORE_COPIES


@pytest.mark.parametrize(("epoch", "dropped"), [(b"1", set()), (b"2", BEFORE_COPIES)])
def test_a_release_without_copies_outdates_only_the_copies_of_its_files(folder, epoch, dropped):
    write_all(folder, b"1")
    folder.write(state_files.named("of-a-later-release"), b"1")
    folder.complete_copies()
    before = names_with_copy(folder)
    folder.close()
    (folder.path / "epoch").write_bytes(seal(epoch))
    StateDirectory.open(folder.path).close()
    assert before - names_with_copy(folder) == dropped


def test_a_copy_that_cannot_be_updated_is_removed(folder, monkeypatch):
    folder.write(state_files.POLICIES, b"open")
    refuse_writes(monkeypatch, errno.EIO, when=lambda path: path.suffix == ".copy")
    folder.write(state_files.POLICIES, b"closed")
    assert names_with_copy(folder) == set()


def refuse_writes(monkeypatch, number, *, when=lambda _: True):
    """Make atomic writes, which need new blocks, fail with this error number. tests/kernel fills a real disk."""
    write_private = state_directory.write_private

    def write(path, content, *, overwrite):
        if when(path):
            raise unwritable(path, OSError(number, os.strerror(number)))
        write_private(path, content, overwrite=overwrite)

    monkeypatch.setattr(state_directory, "write_private", write)


def is_stored(folder, name, content, **options):
    """Write a file, and return whether that succeeded. The file and its copy must agree either way."""
    try:
        folder.write(state_files.named(name), content, **options)
    except UserError:
        has_succeeded = False
    else:
        has_succeeded = True
    for path in (folder.path / name, folder.path / f"{name}.copy"):
        assert path.read_bytes().endswith(content) == has_succeeded
    return has_succeeded


@pytest.mark.parametrize(
    ("name", "stored"),
    [
        *((name, [b"less", b"same", b"much more"]) for name in ALWAYS_URGENT),
        *((name, [b"less", b"same"]) for name in URGENT_UNLESS_GROWING),
        *((name, []) for name in (*URGENT_ON_REQUEST, "relay", "groups", "answered", "of-a-later-release")),
    ],
)
def test_only_urgent_writes_succeed_on_a_full_disk(folder, monkeypatch, name, stored):
    folder.write(state_files.named(name), b"before")
    folder.complete_copies()
    refuse_writes(monkeypatch, errno.ENOSPC)
    assert [content for content in (b"less", b"same", b"much more") if is_stored(folder, name, content)] == stored


@pytest.mark.parametrize("name", [*URGENT_ON_REQUEST, "names"])
def test_a_writer_can_ask_for_an_urgent_write(folder, monkeypatch, name):
    folder.write(state_files.named(name), b"before")
    refuse_writes(monkeypatch, errno.ENOSPC)
    assert is_stored(folder, name, b"much more", is_urgent=True)


def test_a_cache_that_does_not_fit_is_removed(folder, monkeypatch):
    folder.write(state_files.POLICIES, b"before")
    refuse_writes(monkeypatch, errno.ENOSPC)
    with pytest.raises(UserError):
        folder.write_or_remove(state_files.POLICIES, bytes(100_000))
    assert folder.read(state_files.POLICIES) is None


def test_a_failing_disk_is_not_written_in_place(folder, monkeypatch):
    folder.write(state_files.POLICIES, b"before")
    refuse_writes(monkeypatch, errno.EIO)
    assert not is_stored(folder, "policies", b"less")


def test_an_urgent_write_that_needs_new_blocks_uses_only_half_of_the_reserve(tmp_path, monkeypatch):
    reserve.refill(tmp_path)
    placeholder = tmp_path / "reserve"
    refuse_writes(monkeypatch, errno.ENOSPC, when=lambda _: placeholder.stat().st_size == reserve.SIZE_BYTES)
    write_file(tmp_path, state_files.POLICIES, b"closed")
    assert (tmp_path / "policies").read_bytes() == seal(b"closed")

    refuse_writes(monkeypatch, errno.ENOSPC)
    with pytest.raises(UserError, match="is full"):
        write_file(tmp_path, state_files.REVISION, b"closed")
    assert placeholder.stat().st_size == reserve.FOR_KEYS_BYTES


@pytest.mark.parametrize(("file", "content"), [(state_files.NODES, b"[7]"), (state_files.MIRRORS, b"\x91\x07")])
def test_content_is_encoded_in_the_declared_format(folder, file, content):
    assert file.encode([7]) == content
    assert folder.load(file, list[int]) is None
    folder.write(file, content)
    assert folder.load(file, list[int]) == [7]


def test_intact_content_that_cannot_be_decoded_is_left_for_a_later_release(folder):
    folder.write(state_files.REVISION, b"\xc1")
    with pytest.raises(
        NewerState, match=r"revision was written by a newer.*revision\.copy, then remove it; other hosts"
    ):
        folder.load(state_files.REVISION, int)
    assert folder.read(state_files.REVISION) == b"\xc1"
