"""The state directory: small files that survive crashes and power failures, used by one agent at a time.

`weavemesh.base.state_files` declares the files, and every function here takes such a declaration. Most files are
*sealed*: they begin with a header line that holds the format version and a checksum, so that corruption is detected.

Most files have a backup copy next to them, from which a damaged or missing file is restored. A damaged file is kept
under another name. If there is no usable copy, the reader continues as if the file did not exist (see
`weavemesh.agent.lost_files` and `weavemesh.agent.lost_ring`).
"""

import fcntl
import hashlib
import os
import shlex
import stat
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from logging import WARNING
from pathlib import Path
from typing import Final, Self, TypeVar

from weavemesh.base import node_remedies, private_file, reserve, state_files
from weavemesh.base.errors import NewerState, UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.own_pod import other_agent_remedy, with_node_note
from weavemesh.base.private_file import PRIVATE_DIR_MODE, PRIVATE_MODE, Unusable, unwritable, write_private
from weavemesh.base.state_file import Copy, Header, StateFile, Urgency

T = TypeVar("T")

DEFAULT_STATE_DIR: Final = Path("/var/lib/weavemesh")
SEAL_VERSION: Final = 1
_SEAL: Final = b"weavemesh-state"
FILE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum size of a state file. The address ring of 1,000 peers takes about 1 MiB."""

COPY: Final = ".copy"
"""Suffix of a backup copy."""
DAMAGED: Final = ".damaged"
"""Suffix of a corrupt file that had a usable backup copy."""
LOST: Final = ".lost"
"""Suffix of a corrupt file that had none."""


class SealBroken(ValueError):
    """Raised when content is corrupt or is not a state file."""


class SealTooNew(ValueError):
    """Raised when content was written by a later release in an unknown format."""


def seal(content: bytes) -> bytes:
    """Prepend a header line with the format version, length and checksum, from which `unseal` detects corruption."""
    digest = hashlib.sha256(content).hexdigest()
    return b"%s %d %d %s\n%s" % (_SEAL, SEAL_VERSION, len(content), digest.encode(), content)


def unseal(sealed: bytes) -> bytes:
    """Verify and strip the header that `seal` added.

    Raises SealTooNew if the format version is unknown, and SealBroken if the content is corrupt.
    """
    head, _, content = sealed.partition(b"\n")
    words = head.split(b" ")
    if len(words) < 2 or words[0] != _SEAL or not words[1].isdigit():
        raise SealBroken("it does not begin like a state file")
    if int(words[1]) > SEAL_VERSION:
        raise SealTooNew(f"format {int(words[1])}")
    if len(words) != 4 or words[2] != str(len(content)).encode():
        raise SealBroken("it is truncated or too long")
    if words[3] != hashlib.sha256(content).hexdigest().encode():
        raise SealBroken("its checksum is wrong")
    return content


def read_file(directory: Path, file: StateFile) -> bytes | None:
    """Return the content of a sealed file, or else that of its backup copy, or None if neither exists.

    Nothing is changed, so the caller needs no lock. Raises SealBroken if the file is corrupt and has no usable copy,
    NewerState if a later release wrote it, and UserError if it cannot be read.
    """
    return read_with(directory, file, unseal)


def read_with(directory: Path, file: StateFile, decode: Callable[[bytes], T], *, repair: bool = False) -> T | None:
    """Read a file like `read_file`, but let `decode` verify it. That must raise SealBroken for corrupt content.

    With `repair`, the copy also replaces a damaged or missing file. The caller must then hold the directory's lock, and
    gets a UserError if the repair fails.
    """
    path = file.path(directory)
    damage: SealBroken | None = None
    try:
        if (content := _content(path)) is not None:
            return decode(content)
    except SealTooNew as error:
        # A flipped bit in the format version makes the file appear to come from a later release, so the error also
        # suggests restoring the backup copy.
        has_copy = _read_copy(directory, file) is not None
        raise _newer_state_error(path, error, has_copy=has_copy) from error
    except SealBroken as error:
        damage = error
    with suppress(SealBroken, SealTooNew):
        if (content := _read_copy(directory, file)) is not None:
            decoded = decode(content)
            if repair:
                kept = None if damage is None else set_aside(path, DAMAGED)
                write_private(path, content, overwrite=True)
                reason = f"{damage or 'it is missing'}; its copy has replaced it"
                log(WARNING, Event.STATE_UNUSABLE, file=path, reason=reason, kept_as=kept)
            return decoded
    if damage is not None:
        raise damage
    return None


def read_or_set_aside(directory: Path, file: StateFile, decode: Callable[[bytes], bytes] = unseal) -> bytes | None:
    """Read and repair a file like `read_with`. If it is damaged beyond repair, set it aside and return None."""
    try:
        return read_with(directory, file, decode, repair=True)
    except SealBroken as error:
        path = file.path(directory)
        log(WARNING, Event.STATE_UNUSABLE, file=path, reason=error, kept_as=set_aside(path, LOST))
        return None


def write_file(directory: Path, file: StateFile, content: bytes, *, is_urgent: bool = False) -> None:
    """Replace a file and its backup copy, with a seal if the file has one. Raises UserError if that fails.

    On a full disk, an urgent write reuses the file's blocks, or else uses the reserve. The declaration says which
    writes are urgent. `is_urgent` is for those that only the writer can tell.
    """
    assert file.urgency is not Urgency.NEVER or not is_urgent
    path = file.path(directory)
    stored = seal(content) if file.header is Header.SEAL else content
    while True:
        try:
            write_private(path, stored, overwrite=True)
            break
        except UserError as error:
            old_bytes = private_file.size_bytes(path)
            must_succeed = file.is_urgent(is_requested=is_urgent, old_bytes=old_bytes, new_bytes=len(stored))
            if not (error.is_disk_full and must_succeed):
                raise
            if _overwrite(directory, file, stored):
                return
            if not reserve.release_for_state(directory, needed_bytes=len(stored)):
                raise
    if file.copy is Copy.NONE:
        return
    # `StateDirectory.complete_copies` creates the copy of such a file once the start has come far enough.
    if file.is_written_at_start and not _copy_of(path).exists():
        return
    _write_copy(directory, file, stored)


def remove_file(directory: Path, file: StateFile) -> None:
    """Delete a file and its backup copy, if they exist."""
    path = file.path(directory)
    _copy_of(path).unlink(missing_ok=True)
    path.unlink(missing_ok=True)


def lost_versions(directory: Path, file: StateFile) -> list[Path]:
    """Return the paths of the file's corrupt versions that could not be restored from a backup copy.

    They are kept under other names until a user removes them.
    """
    return sorted(directory.glob(f"{file.name}*{LOST}"))


def set_aside(path: Path, suffix: str) -> Path:
    """Rename a damaged file to an unused name that ends in `suffix`, and return the new path.

    Raises UserError if the rename fails.
    """
    names = (f"{path.name}{f'.{number}' if number > 1 else ''}{suffix}" for number in count(1))
    kept = next(kept for kept in map(path.with_name, names) if not os.path.lexists(kept))
    try:
        return path.rename(kept)
    except OSError as error:
        raise unwritable(path, error) from error


def refuse_flipped_bit(directory: Path, file: StateFile, content: bytes) -> None:
    """Detect corruption in a state file that has no checksum, by comparing its `content` with the file's backup copy.

    Raises SealBroken if exactly one bit differs, which suggests corruption rather than an edit.
    """
    copy = _read_copy(directory, file) or b""
    if len(copy) == len(content) and (int.from_bytes(copy) ^ int.from_bytes(content)).bit_count() == 1:
        raise SealBroken("one bit is flipped")


def is_state_name(name: str) -> bool:
    """Return whether `name` is the name of a state file, a backup copy, or a damaged state file."""
    for suffix in (DAMAGED, LOST):
        if name.endswith(suffix):
            name = name.removesuffix(suffix).rstrip("0123456789").removesuffix(".")
    return any(file.name == name.removesuffix(COPY) for file in state_files.ALL)


def _copy_of(path: Path) -> Path:
    return path.with_name(path.name + COPY)


def _newer_state_error(path: Path, error: SealTooNew, *, has_copy: bool) -> NewerState:
    newer = NewerState(path, error)
    if has_copy:
        newer.extend_remedy(
            f"; if none has run here, the file is damaged: remove it, and {_copy_of(path)} takes its place"
        )
    return newer


def _content(path: Path) -> bytes | None:
    try:
        return private_file.read_private(path, what="the state", bytes_max=FILE_BYTES_MAX)
    except Unusable as error:
        raise SealBroken(error.sentence) from error


def _read_copy(directory: Path, file: StateFile) -> bytes | None:
    """Return the bytes that the file had when its backup copy was written, or None if there is no usable copy."""
    with suppress(SealBroken, SealTooNew, UserError):
        sealed = _content(_copy_of(file.path(directory))) or b""
        content = unseal(sealed)
        return sealed if file.header is Header.SEAL else content
    return None


def _sealed_for_copy(file: StateFile, stored: bytes) -> bytes:
    """Return the bytes of the backup copy of a file that has the bytes `stored`."""
    return stored if file.header is Header.SEAL else seal(stored)


def _write_copy(directory: Path, file: StateFile, stored: bytes) -> None:
    """Write a file's backup copy. If that fails, remove the old copy, because it could restore stale state."""
    copy = _copy_of(file.path(directory))
    sealed = _sealed_for_copy(file, stored)
    try:
        if copy.is_dir():
            set_aside(copy, DAMAGED)
        if file.copy is Copy.SYNCED:
            write_private(copy, sealed, overwrite=True)
            return
        # Write in place, because some file systems flush to disk when a file is renamed over an existing file.
        flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
        with open(os.open(copy, flags, PRIVATE_MODE), "wb") as stream:
            stream.write(sealed)
            stream.truncate()
    except (OSError, UserError):
        with suppress(OSError):
            copy.unlink()


def _overwrite(directory: Path, file: StateFile, stored: bytes) -> bool:
    """Overwrite a file and its copy if `stored` fits into their blocks, and return whether that succeeded.

    This is not atomic, but a crash damages only one of the two.
    """
    path = file.path(directory)
    with suppress(OSError, UserError):
        if len(stored) <= max(path.stat().st_size, path.stat().st_blocks * 512):
            if _copy_of(path).exists():
                private_file.overwrite_in_place(_copy_of(path), _sealed_for_copy(file, stored))
            private_file.overwrite_in_place(path, stored)
            return True
    return False


def _drop_outdated_copies(directory: Path) -> None:
    """Remove the backup copies if an earlier release, which does not update them, has run since they were written.

    Every run rewrites the epoch file, so such a run is detected by the epoch file differing from its copy.
    """
    with suppress(SealBroken, SealTooNew, UserError):
        epoch = _content(state_files.EPOCH.path(directory))
        copy = _read_copy(directory, state_files.EPOCH)
        if epoch is None or copy is None or unseal(epoch) == unseal(copy):
            return
        for file in state_files.ALL:
            if file.predates_copies:
                with suppress(OSError):
                    _copy_of(file.path(directory)).unlink()


class StateDirectory:
    """An open state directory. It stays locked until `close` is called or the process exits."""

    def __init__(self, path: Path, lock: int) -> None:
        self.path = path
        self._lock = lock

    @classmethod
    def open(cls, path: Path) -> Self:
        """Open and lock the state directory, and remove leftover temporary files.

        A missing directory is created with mode 0700. An existing directory is changed to that mode if other users can
        access it. Raises UserError if the directory is in use by another agent, is owned by another user, or cannot be
        created.
        """
        private_file.make_directory(path, mode=PRIVATE_DIR_MODE)
        _restrict_access(path)
        folder = cls(path, _lock(path))
        private_file.sweep(path)
        _drop_outdated_copies(path)
        return folder

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Unlock the directory. Repeated calls do nothing."""
        if self._lock >= 0:
            # Closing the descriptor releases the lock.
            os.close(self._lock)
            self._lock = -1

    def read(self, file: StateFile) -> bytes | None:
        """Return the content of a sealed file, or None if it is missing or damaged beyond repair.

        Raises NewerState if a later release has sealed the file, and UserError if it cannot be read.
        """
        return read_or_set_aside(self.path, file)

    def load(self, file: StateFile, schema: type[T]) -> T | None:
        """Read a file like `read`, and decode it. Raises NewerState if its content does not match `schema`."""
        if not (content := self.read(file)):
            return None
        with file.refusing_newer_format(self.path):
            return file.decode(content, schema)

    def write(self, file: StateFile, content: bytes, *, is_urgent: bool = False) -> None:
        """Replace the content of a file, and sync it to disk.

        This blocks for milliseconds to seconds. Raises UserError if the disk is full, read-only or failing.
        """
        write_file(self.path, file, content, is_urgent=is_urgent)

    def write_or_remove(self, file: StateFile, content: bytes) -> None:
        """Write like `write`, but never leave the old content behind on a full disk.

        This is for a cache whose loss closes access, while an outdated version could open it.
        """
        try:
            self.write(file, content)
        except UserError as error:
            if not error.is_disk_full:
                raise
            self.remove(file)
            self.write(file, content)

    def remove(self, file: StateFile) -> None:
        """Delete a file, if it exists. Raises UserError if it cannot be deleted."""
        try:
            remove_file(self.path, file)
        except OSError as error:
            raise unwritable(file.path(self.path), error) from error

    def lost(self, file: StateFile) -> list[Path]:
        """Return the paths of the file's corrupt versions that had no usable copy, until a user removes them."""
        return lost_versions(self.path, file)

    def complete_copies(self) -> None:
        """Write the backup copies that an earlier release has left missing or stale.

        Call this after reading the files, and before other writes.
        """
        for file in state_files.ALL:
            if not file.predates_copies:
                continue
            with suppress(SealBroken, UserError):
                stored = _content(file.path(self.path))
                if stored is not None and stored != _read_copy(self.path, file):
                    _write_copy(self.path, file, stored)

    def next_epoch(self, unix_now: float) -> int:
        """Store and return the epoch of this agent run. Raises UserError if the epoch cannot be stored."""
        epoch = self.coming_epoch(unix_now)
        self.write(state_files.EPOCH, b"%d" % epoch)
        return epoch

    def coming_epoch(self, unix_now: float) -> int:
        """Return the epoch that `next_epoch` will store, which is greater than the epochs of all earlier runs.

        The epoch is normally the Unix time, which keeps increasing even if the directory is restored from a backup. If
        the clock was set back, the previous epoch plus one is used instead.
        """
        last = self.read(state_files.EPOCH)
        if last is not None and not last.isdigit():
            path = state_files.EPOCH.path(self.path)
            raise UserError(f"{path} does not contain a number", remedy="remove it and its copy")
        return max(int(last or b"0") + 1, int(unix_now))


def refuse_foreign_owner(path: Path) -> None:
    """Raise UserError if the state directory belongs to another user."""
    status = path.stat()
    if status.st_uid not in (0, os.geteuid()):
        raise UserError(
            f"the state directory {path} belongs to user {status.st_uid}, not to root or to the user running weavemesh",
            remedy=with_node_note(
                f"run `chown {os.geteuid()} {shlex.quote(str(path))}` if you trust its content, or choose "
                "another with --state-dir",
                node_remedies.DIRECTORIES,
            ),
        )


def _restrict_access(path: Path) -> None:
    refuse_foreign_owner(path)
    if stat.S_IMODE(path.stat().st_mode) & 0o077:
        try:
            path.chmod(PRIVATE_DIR_MODE)
        except OSError as error:
            raise UserError(
                f"other users can access the state directory {path}",
                remedy=f"run `chmod 700 {shlex.quote(str(path))}`",
            ) from error


def _lock(path: Path) -> int:
    """Lock the directory and return the descriptor that holds the lock. Child processes do not inherit it (PEP 446)."""
    file = state_files.LOCK.path(path)
    if file.is_dir():
        set_aside(file, DAMAGED)
    try:
        descriptor = os.open(file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, PRIVATE_MODE)
    except OSError as error:
        raise unwritable(file, error) from error
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # The PID is only informational. On a full disk, the lock works without it.
        with suppress(OSError):
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, b"%d\n" % os.getpid(), 0)
    except BlockingIOError as error:
        holder = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip()
        os.close(descriptor)
        raise UserError(
            f"another weavemesh agent uses the state directory {path}" + (f" (process {holder})" if holder else ""),
            remedy=other_agent_remedy(
                on_a_host="stop it with `weavemesh stop` and its --run-dir, or choose another directory with "
                "--state-dir"
            ),
        ) from error
    except OSError as error:
        os.close(descriptor)
        raise unwritable(file, error) from error
    return descriptor
