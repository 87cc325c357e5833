"""Tests that a restarted agent recovers the addresses of domains, no matter when its predecessor stopped."""

import asyncio
import errno
import os
import threading

from tests.toolkit.waiting import DEADLINE_S, until
from weavemesh.base.state_directory import seal
from weavemesh.policy.domains.address_file import AddressFile
from weavemesh.policy.domains.learned import Record

POD, ONE, TWO, SIX = b"pod.", b"one.", b"two.", 16 * b"6"


def records(*addresses):
    return {POD: dict.fromkeys(addresses, Record(("api.example.com",), 10, 40, 10))}


def read(folder):
    return [address for _, address, _ in AddressFile(folder).read(now=0)]


def test_it_is_private_and_has_the_rest_of_the_ttl(tmp_path):
    AddressFile(tmp_path).add(records(SIX), now=10)
    assert AddressFile(tmp_path).read(now=500) == [(POD, SIX, Record(("api.example.com",), 500, 530, 500))]
    assert (tmp_path / "domains").stat().st_mode & 0o777 == 0o600


def test_a_damaged_line_costs_only_its_address(tmp_path):
    AddressFile(tmp_path).add(records(ONE, TWO), now=10)
    (tmp_path / "domains").write_bytes((tmp_path / "domains").read_bytes()[:-3] + b'\n\xff\n["", "", ["a"], 1]\n[[')
    later = AddressFile(tmp_path)
    later.read(now=0)
    later.add(records(SIX), now=10)
    assert read(tmp_path) == [ONE, SIX]


def test_the_file_of_an_earlier_boot_is_replaced(tmp_path):
    AddressFile(tmp_path).add(records(ONE), now=10)
    line = (tmp_path / "domains").read_bytes().rpartition(b"\n")[2]
    (tmp_path / "domains").write_bytes(seal(b"another boot\n") + b"\n" + line)
    later = AddressFile(tmp_path)
    assert later.read(now=0) == []
    later.add(records(TWO), now=10)
    assert read(tmp_path) == [TWO]


async def test_what_is_added_while_it_is_rewritten_is_always_in_the_file(tmp_path, monkeypatch):
    is_syncing, may_finish = threading.Event(), threading.Event()

    def slow_fsync(_):
        is_syncing.set()
        may_finish.wait(DEADLINE_S)

    monkeypatch.setattr(os, "fsync", slow_fsync)
    file = AddressFile(tmp_path)
    file.add(records(ONE, TWO), now=10)
    async with asyncio.TaskGroup() as group:
        group.create_task(file.rewrite(records(TWO), now=10))
        await until(is_syncing.is_set)
        file.add(records(SIX), now=10)
        assert read(tmp_path) == [ONE, TWO, SIX]
        may_finish.set()
    assert read(tmp_path) == [TWO, SIX]
    assert [path.name for path in tmp_path.iterdir()] == ["domains"]


async def test_a_failure_is_known_until_the_file_is_rewritten(tmp_path):
    folder = tmp_path / "missing"
    file = AddressFile(folder)
    file.add(records(ONE), now=10)
    assert file.error is not None
    folder.mkdir()
    await file.rewrite(records(ONE), now=10)
    assert (file.error, read(folder)) == (None, [ONE])


def test_a_revoked_address_counts_only_if_it_is_added_again(tmp_path):
    file = AddressFile(tmp_path)
    file.add(records(ONE, TWO), now=10)
    file.revoke(ONE)
    assert read(tmp_path) == [TWO]
    file.add(records(ONE), now=10)
    assert read(tmp_path) == [TWO, ONE]


def test_a_revoked_address_does_not_return_although_the_disk_is_full(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOSPC, "full")

    file = AddressFile(tmp_path)
    file.add(records(ONE), now=10)
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", refuse)
        file.revoke(ONE)
    file.add(records(TWO), now=10)
    assert read(tmp_path) == [TWO]
