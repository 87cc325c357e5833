"""Keeps what the other hosts have published, so that the next run does not start from anything older.

An outdated document opens access: it gives the labels of a removed pod to the next pod with that address. But documents
change too often to sync each to disk, and the disk may be full. So they are kept in two places:

- The run directory has a file for each peer, which is written before the agent acts on a change. It is in memory, and
  lasts as long as the kernel's rules do.
- The state file is for the next boot. It has either the current documents or none, once a pending save has finished.

Without a host's document, the labels of its pods are unknown, and policies deny what they cannot decide.
"""

import asyncio
import os
import shutil
from collections.abc import Collection, Iterator
from contextlib import suppress
from logging import WARNING
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from gossip import Mesh, PeerName, SnapshotCorrupt, is_peer_name
from gossip.document import Document
from gossip.mesh import SNAPSHOT_FORMAT, Snapshot, decode_snapshot
from gossip.record import Record
from gossip.token_bucket import TokenBucket
from gossip.wire import RECORDS_MAX
from weavemesh.base import state_files, supervision
from weavemesh.base.autosave import Autosave
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.private_file import PRIVATE_DIR_MODE, PRIVATE_MODE
from weavemesh.base.state_directory import SealBroken, SealTooNew, StateDirectory, seal, unseal

RUN_SUBDIRECTORY: Final = "peers"
BURST_BYTES: Final = 2 * 1024 * 1024
BYTES_PER_S: Final = 8 * 1024
"""Rate limit on saving the state file with documents. In a mesh that changes faster, it is saved once without them."""
WRITE_OVERHEAD_BYTES: Final = 32 * 1024
"""What a synced write costs the disk beyond the file's size."""
RETRY_S: Final = 60.0
"""Interval between attempts to put the documents back into a state file that lacks them."""


class _Latest(msgspec.Struct, frozen=True):
    """The content of a peer's file in the run directory."""

    record: Record | None = None
    document: Document | None = None


def load(folder: StateDirectory, run_dir: Path, *, proven: Collection[PeerName]) -> bytes:
    """Return the gossip snapshot of the state file, brought up to date from the run directory.

    As in a snapshot, the documents of unproven peers are left out, so that they cannot displace others.
    """
    snapshot = _read_snapshot(folder)
    records = {record.origin: record for record in snapshot.records}
    documents = {document.origin: document for document in snapshot.documents}
    for peer, latest in _read_latest(run_dir / RUN_SUBDIRECTORY):
        if latest.record is not None and peer in records and latest.record.rank > records[peer].rank:
            records[peer] = latest.record
        saved = documents.get(peer)
        if latest.document is None:
            documents.pop(peer, None)
        elif (latest.document.rank > saved.rank) if saved else (peer in proven):
            documents[peer] = latest.document
    snapshot = replace(snapshot, records=tuple(records.values()), documents=tuple(documents.values())[:RECORDS_MAX])
    return msgspec.msgpack.encode(snapshot)


def remove(run_dir: Path) -> None:
    """Delete the files in the run directory."""
    shutil.rmtree(run_dir / RUN_SUBDIRECTORY, ignore_errors=True)


def _read_snapshot(folder: StateDirectory) -> Snapshot:
    """Return the state file's content. An unusable file is ignored, even from a later release: peers resend it all."""
    try:
        if (content := folder.read(state_files.MESH)) is not None:
            return decode_snapshot(content)
    except (UserError, SnapshotCorrupt) as error:
        path = state_files.MESH.path(folder.path)
        log(WARNING, Event.STATE_UNUSABLE, file=path, reason=getattr(error, "sentence", error))
    return Snapshot(format=SNAPSHOT_FORMAT, records=(), targets=())


def _read_latest(directory: Path) -> Iterator[tuple[PeerName, _Latest]]:
    """Yield the file of each peer. An unusable one stands for a change that was not written, and has no document."""
    for path in directory.glob("*"):
        if is_peer_name(path.name):
            latest = _Latest()
            with suppress(OSError, SealBroken, SealTooNew, msgspec.DecodeError):
                latest = msgspec.msgpack.decode(unseal(path.read_bytes()), type=_Latest)
            yield PeerName(path.name), latest


class GossipCache:
    """Writes the files that `load` reads."""

    def __init__(self, core: Mesh, folder: StateDirectory, run_dir: Path, *, own_name: PeerName) -> None:
        self._core, self._folder, self._own_name = core, folder, own_name
        self._directory = run_dir / RUN_SUBDIRECTORY
        self._clock = asyncio.get_running_loop().time
        self._autosave = Autosave(self._snapshot, self._write_snapshot)
        self._budget = TokenBucket(capacity=BURST_BYTES, per_second=BYTES_PER_S)
        self._is_stopping = False
        self._saves_documents = True
        """Whether the latest save is meant to include the documents."""
        self._file_has_documents = True
        with suppress(OSError):
            self._directory.mkdir(mode=PRIVATE_DIR_MODE, exist_ok=True)

    async def run(self) -> None:
        """Save the state file after changes until cancelled, and then once more, whatever the rate limit says."""
        self._is_stopping = False
        try:
            await supervision.supervise(self._autosave.run, self._restore_documents)
        finally:
            self._is_stopping = True
            self._autosave.changed()
            await self._autosave.save_now()

    def save_soon(self) -> None:
        """Schedule a save of the state file."""
        self._autosave.changed()

    def record_changed(self, peer: PeerName) -> None:
        """Keep a peer's current record. Call this before acting on it."""
        if peer != self._own_name:
            self._write_latest(peer)

    def document_changed(self, peer: PeerName) -> None:
        """Keep a peer's current document. Call this before acting on it."""
        self._write_latest(peer)
        if peer != self._own_name and (self._saves_documents or self._file_has_documents):
            self._autosave.changed()

    def _write_latest(self, peer: PeerName) -> None:
        record, document = self._core.signed_by(peer)
        # Each run writes its own record anew. Its last document tells whether a missing file had policies in it.
        latest, path = _Latest(None if peer == self._own_name else record, document), self._directory / peer
        with suppress(OSError):
            if latest == _Latest():
                path.unlink()
                return
            # A write in place needs no free space, and the seal shows whether it was complete.
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, PRIVATE_MODE)
            written_bytes = 0
            try:
                with suppress(OSError):
                    written_bytes = os.write(descriptor, seal(msgspec.msgpack.encode(latest)))
                os.ftruncate(descriptor, written_bytes)
            finally:
                os.close(descriptor)

    async def _restore_documents(self) -> None:
        while True:
            await asyncio.sleep(RETRY_S)
            if not self._file_has_documents and self._has_budget():
                self._autosave.changed()

    def _has_budget(self) -> bool:
        now = self._clock()
        return self._budget.ready_at(now, count=0) <= now

    def _snapshot(self) -> bytes:
        content = self._core.snapshot()
        self._saves_documents = self._is_stopping or self._has_budget()
        if self._saves_documents:
            self._budget.spend(self._clock(), count=len(content) + WRITE_OVERHEAD_BYTES)
        return content

    def _write_snapshot(self, content: bytes) -> None:
        if self._saves_documents:
            with suppress(UserError):
                self._folder.write(state_files.MESH, content)
                self._file_has_documents = True
                return
        # Removing outdated documents takes access away, so it must succeed on a full disk.
        snapshot = decode_snapshot(content)
        own = tuple(document for document in snapshot.documents if document.origin == self._own_name)
        content = msgspec.msgpack.encode(replace(snapshot, documents=own))
        self._folder.write(state_files.MESH, content, is_urgent=self._file_has_documents)
        self._file_has_documents = False
