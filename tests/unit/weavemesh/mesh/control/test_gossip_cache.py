"""The next run starts with each peer's latest document or with none, however the last run has ended."""

import asyncio
import errno
import os
import shutil
from contextlib import asynccontextmanager

import msgspec
import pytest

from gossip.document import write_document
from gossip.mesh import SNAPSHOT_FORMAT, Snapshot, decode_snapshot
from gossip.record import Record
from weavemesh.base import autosave, state_directory, state_files
from weavemesh.base.private_file import unwritable
from weavemesh.base.state_directory import StateDirectory
from weavemesh.credentials.identity import Identity
from weavemesh.mesh.control import gossip_cache
from weavemesh.mesh.control.gossip_cache import GossipCache

PEER = Identity.generate(nickname="two")
pytestmark = pytest.mark.simulated_time


class Host:
    """Stands for the gossip core, which knows one other peer."""

    def __init__(self, folder, run_dir):
        self.folder, self.run_dir, self.version = folder, run_dir, 0
        self.cache = GossipCache(self, folder, run_dir, own_name="one")

    def receive(self, content):
        self.version += 1
        self.record = Record(PEER.name, 1, self.version, PEER.public_key, content, bytes(64))
        self.document = write_document(PEER, 1, self.version, content)
        self.cache.document_changed(PEER.name)

    def signed_by(self, _):
        return self.record, self.document

    def snapshot(self):
        snapshot = Snapshot(format=SNAPSHOT_FORMAT, records=(self.record,), targets=(), documents=(self.document,))
        return msgspec.msgpack.encode(snapshot)

    def loaded(self, *, after_boot=False, proven=(PEER.name,)):
        run_dir = self.run_dir / "empty" if after_boot else self.run_dir
        return decode_snapshot(gossip_cache.load(self.folder, run_dir, proven=proven))

    def documents(self, **circumstances):
        return [document.content for document in self.loaded(**circumstances).documents]


@asynccontextmanager
async def running_host(tmp_path):
    """Yield a host that has saved the document `web`."""
    with StateDirectory.open(tmp_path / "state") as folder:
        host = Host(folder, tmp_path)
        async with asyncio.TaskGroup() as group:
            task = group.create_task(host.cache.run())
            host.receive(b"web")
            await saved()
            yield host
            task.cancel()


async def saved():
    await asyncio.sleep(2 * autosave.DELAY_S)


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    """Simulated time would pass while a thread writes."""

    async def call(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", call)


async def test_a_change_outlasts_a_crash_at_once_and_a_power_cut_after_the_delay(tmp_path):
    async with running_host(tmp_path) as host:
        host.receive(b"stranger")
        assert host.documents() == [b"stranger"] and host.loaded().records == (host.record,)
        await saved()
        assert host.documents(after_boot=True) == [b"stranger"]


async def test_documents_of_proven_peers_outlast_the_state_file(tmp_path):
    async with running_host(tmp_path) as host:
        host.folder.remove(state_files.MESH)
        assert host.documents() == [b"web"]
        assert host.documents(proven=()) == []


async def test_an_older_file_in_the_run_directory_is_ignored(tmp_path):
    """A release that does not write these files may have run in between."""
    async with running_host(tmp_path) as host:
        shutil.copytree(tmp_path / "peers", tmp_path / "before")
        host.receive(b"stranger")
        await saved()
        shutil.copytree(tmp_path / "before", tmp_path / "peers", dirs_exist_ok=True)
        assert host.documents() == [b"stranger"] and host.loaded().records == (host.record,)


async def test_a_full_run_directory_loses_the_document_but_not_the_record(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOSPC, "full")

    async with running_host(tmp_path) as host:
        with monkeypatch.context() as patch:
            patch.setattr(os, "write", refuse)
            host.receive(b"stranger")
        assert host.documents() == [] and host.loaded().records


async def test_a_full_disk_keeps_no_outdated_document(tmp_path, monkeypatch):
    def refuse(path, *_, **__):
        raise unwritable(path, OSError(errno.ENOSPC, "full"))

    async with running_host(tmp_path) as host:
        with monkeypatch.context() as patch:
            patch.setattr(state_directory, "write_private", refuse)
            host.receive(b"stranger")
            await saved()
            assert host.documents(after_boot=True) == [] and host.loaded(after_boot=True).records == (host.record,)
            assert host.documents() == [b"stranger"]
        await asyncio.sleep(gossip_cache.RETRY_S)
        assert host.documents(after_boot=True) == [b"stranger"]


async def test_a_busy_mesh_is_saved_rarely_and_never_outdated(tmp_path, monkeypatch):
    async with running_host(tmp_path) as host:
        writes, write = [], host.folder.write
        monkeypatch.setattr(host.folder, "write", lambda *given, **named: writes.append(write(*given, **named)))
        monkeypatch.setattr(gossip_cache, "WRITE_OVERHEAD_BYTES", gossip_cache.BURST_BYTES)
        for number in range(300):
            host.receive(content := b"%d" % number)
            await saved()
            assert host.documents(after_boot=True) in ([], [content])
        assert len(writes) < 10 and host.documents(after_boot=True) == []
    assert host.documents(after_boot=True) == [content], "a stop saves them"
