"""The state directory: small files that survive crashes and power failures, used by one agent at a time.

Each file is *sealed*: it begins with a header line that holds the format version and a checksum, so that corruption is
detected. The keys and the options are in the same directory, but have their own formats.

Each file has a backup copy next to it, from which a damaged or missing file is restored. A damaged file is kept under
another name. If there is no usable copy, the reader continues as if the file did not exist (see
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

from weavemesh.base import node_remedies, private_file, reserve
from weavemesh.base.errors import NewerState, UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.own_pod import other_agent_remedy, with_node_note
from weavemesh.base.private_file import PRIVATE_DIR_MODE, PRIVATE_MODE, Unusable, unwritable, write_private

T = TypeVar("T")

DEFAULT_STATE_DIR: Final = Path("/var/lib/weavemesh")
LOCK_FILE: Final = "lock"
RING_FILE: Final = "ring"
IPV6_RANGE_FILE: Final = "ipv6-range"
EPOCH_FILE: Final = "epoch"
SEAL_VERSION: Final = 1
_SEAL: Final = b"weavemesh-state"
FILE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum size of a state file. The address ring of 1,000 peers takes about 1 MiB."""

_UNSEALED: Final = ("identity.key", "wireguard.key", "last-options.json")
"""State files that, unlike the others, do not begin with a checksum line. Only their backup copies have a checksum."""
_WRITTEN_OFTEN: Final = ("ring", "names", "delegated", "mesh", "answered")
"""Files whose backup copies are not synced to disk. After a power failure, such a copy may be 30 s out of date."""
FILES: Final = (
    *_UNSEALED,
    *_WRITTEN_OFTEN,
    *("policies", "mirrors", "relay", IPV6_RANGE_FILE, "state-folder", "kubernetes", EPOCH_FILE),
)
"""State files for which the agent creates any missing backup copy, because earlier releases wrote them without one.
Files introduced since then need not be listed.
"""
_WRITTEN_AT_EACH_START: Final = (EPOCH_FILE, "last-options.json")
"""State files that are written early in every startup. Writing such a file updates an existing backup copy but never
creates one, so that a failed startup leaves no new files behind. `complete_copies` creates the copy later.
"""
_GRANTS: Final = ("routes", "mirrors", "names", "last-options.json")
"""Files that list what has access. They do not grow when access is taken away."""
_ALWAYS_URGENT: Final = ("policies", "revision", "signed-routes", "admin.trust", EPOCH_FILE)
"""Files in which any change can take access away, and the one that each start must write."""
_OTHERS: Final = (
    *("guard", "guard.boot", "devices", "invitations", "invited-options", "stored-options", "nodes", "cluster-nodes"),
    *("groups", "machine", "resolvers", "outside-resolvers", "rotation", "wait-for-ring", "domains", "reserve"),
)
COPY, DAMAGED, LOST = ".copy", ".damaged", ".lost"
"""Suffixes for the names of state files. COPY marks a backup copy, DAMAGED a corrupt file that had a usable backup
copy, and LOST a corrupt file that had none.
"""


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
        raise SealBroken("it is cut off or too long")
    if words[3] != hashlib.sha256(content).hexdigest().encode():
        raise SealBroken("its checksum is wrong")
    return content


def copy_of(path: Path) -> Path:
    """Return the path of a file's backup copy."""
    return path.with_name(path.name + COPY)


def read_file(path: Path, decode: Callable[[bytes], T], *, repair: bool = False) -> T | None:
    """Read and decode a file, falling back to its backup copy. Return None if neither exists.

    `decode` must raise SealBroken for corrupt content. With `repair`, the copy also replaces a damaged or missing file;
    the caller must then hold the directory's lock.

    Raises SealBroken if the file is corrupt and has no usable copy, NewerState if a later release wrote it, and
    UserError if it cannot be read or repaired.
    """
    damage: SealBroken | None = None
    try:
        if (content := _content(path)) is not None:
            return decode(content)
    except SealTooNew as error:
        # A flipped bit in the format version makes the file appear to come from a later release, so the error also
        # suggests restoring the backup copy.
        has_copy = _read_copy(path) is not None
        raise _newer_state_error(path, error, has_copy=has_copy) from error
    except SealBroken as error:
        damage = error
    with suppress(SealBroken, SealTooNew):
        if (content := _read_copy(path)) is not None:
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


def read_or_set_aside(path: Path, decode: Callable[[bytes], T]) -> T | None:
    """Read and repair a file like `read_file`. If it is damaged beyond repair, set it aside and return None."""
    try:
        return read_file(path, decode, repair=True)
    except SealBroken as error:
        log(WARNING, Event.STATE_UNUSABLE, file=path, reason=error, kept_as=set_aside(path, LOST))
        return None


def write_file(path: Path, content: bytes, *, is_urgent: bool = False) -> None:
    """Replace a file and its backup copy. Raises UserError if the file cannot be written.

    On a full disk, a write that is urgent or may take access away reuses the file's blocks, or else uses the reserve.
    """
    while True:
        try:
            write_private(path, content, overwrite=True)
            break
        except UserError as error:
            is_removal = path.name in _GRANTS and len(content) <= private_file.size_bytes(path)
            if not (error.is_disk_full and (is_urgent or is_removal or path.name in _ALWAYS_URGENT)):
                raise
            if _overwrite(path, content):
                return
            if not reserve.release_for_state(path.parent, needed_bytes=len(content)):
                raise
    if path.name not in _WRITTEN_AT_EACH_START or copy_of(path).exists():
        _write_copy(path, content)


def remove_file(path: Path) -> None:
    """Delete a file and its backup copy, if they exist."""
    copy_of(path).unlink(missing_ok=True)
    path.unlink(missing_ok=True)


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


def refuse_flipped_bit(path: Path, content: bytes) -> None:
    """Detect corruption in a state file that has no checksum, by comparing its `content` with the file's backup copy.

    Raises SealBroken if exactly one bit differs, which suggests corruption rather than an edit.
    """
    copy = _read_copy(path) or b""
    if len(copy) == len(content) and (int.from_bytes(copy) ^ int.from_bytes(content)).bit_count() == 1:
        raise SealBroken("one bit is flipped")


def is_state_name(name: str) -> bool:
    """Return whether `name` is the name of a state file, a backup copy, or a damaged state file."""
    for suffix in (DAMAGED, LOST):
        if name.endswith(suffix):
            name = name.removesuffix(suffix).rstrip("0123456789").removesuffix(".")
    return name.removesuffix(COPY) in (*FILES, *_GRANTS, *_ALWAYS_URGENT, *_OTHERS, LOCK_FILE)


def _newer_state_error(path: Path, error: SealTooNew, *, has_copy: bool) -> NewerState:
    newer = NewerState(path, error)
    if has_copy:
        newer.extend_remedy(
            f"; if none has run here, the file is damaged: remove it, and {copy_of(path)} takes its place"
        )
    return newer


def _content(path: Path) -> bytes | None:
    try:
        return private_file.read_private(path, what="the state", bytes_max=FILE_BYTES_MAX)
    except Unusable as error:
        raise SealBroken(error.sentence) from error


def _read_copy(path: Path) -> bytes | None:
    """Return the file's content as saved in its backup copy, or None if the copy is missing or unusable."""
    with suppress(SealBroken, SealTooNew, UserError):
        sealed = _content(copy_of(path)) or b""
        content = unseal(sealed)
        return content if path.name in _UNSEALED else sealed
    return None


def _write_copy(path: Path, content: bytes) -> None:
    """Write a file's backup copy. If that fails, remove the old copy, because it could restore stale state."""
    copy, sealed = copy_of(path), seal(content) if path.name in _UNSEALED else content
    try:
        if copy.is_dir():
            set_aside(copy, DAMAGED)
        if path.name not in _WRITTEN_OFTEN:
            write_private(copy, sealed, overwrite=True)
            return
        # Write in place, because some file systems flush to disk when a file is renamed over an existing file.
        flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
        with open(os.open(copy, flags, PRIVATE_MODE), "wb") as file:
            file.write(sealed)
            file.truncate()
    except (OSError, UserError):
        with suppress(OSError):
            copy.unlink()


def _overwrite(path: Path, content: bytes) -> bool:
    """Overwrite a file and its copy if `content` fits into their blocks, and return whether that succeeded.

    This is not atomic, but a crash damages only one of the two.
    """
    with suppress(OSError, UserError):
        if len(content) <= max(path.stat().st_size, path.stat().st_blocks * 512):
            if copy_of(path).exists():
                private_file.overwrite_in_place(copy_of(path), seal(content) if path.name in _UNSEALED else content)
            private_file.overwrite_in_place(path, content)
            return True
    return False


def _drop_outdated_copies(folder: Path) -> None:
    """Remove the backup copies if an earlier release, which does not update them, has run since they were written.

    Every run rewrites the epoch file, so such a run is detected by the epoch file differing from its copy.
    """
    with suppress(SealBroken, SealTooNew, UserError):
        epoch, copy = _content(folder / EPOCH_FILE), _read_copy(folder / EPOCH_FILE)
        if epoch is not None and copy is not None and unseal(epoch) != unseal(copy):
            for name in FILES:
                with suppress(OSError):
                    copy_of(folder / name).unlink()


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

    def read(self, name: str) -> bytes | None:
        """Return the content last written under `name`, or None if the file is missing or damaged beyond repair.

        Raises UserError if the file cannot be read. The checksum shows that weavemesh wrote the content, so a caller
        that cannot decode it should raise NewerState.
        """
        return read_or_set_aside(self.path / name, unseal)

    def write(self, name: str, content: bytes, *, is_urgent: bool = False) -> None:
        """Replace the content stored under `name`, and sync it to disk.

        This blocks for milliseconds to seconds. Raises UserError if the disk is full, read-only or failing.
        """
        write_file(self.path / name, seal(content), is_urgent=is_urgent)

    def remove(self, name: str) -> None:
        """Delete the content stored under `name`, if any. Raises UserError if it cannot be deleted."""
        try:
            remove_file(self.path / name)
        except OSError as error:
            raise unwritable(self.path / name, error) from error

    def lost(self, name: str) -> list[Path]:
        """Return the paths of corrupt versions of the state file `name` that could not be restored from a backup copy.

        These files are kept under other names until a user removes them.
        """
        return sorted(self.path.glob(f"{name}*{LOST}"))

    def complete_copies(self) -> None:
        """Write all missing or stale backup copies. Call this after reading the files, and before other writes."""
        for path in (self.path / name for name in FILES):
            with suppress(SealBroken, UserError):
                if (content := _content(path)) is not None and content != _read_copy(path):
                    _write_copy(path, content)

    def next_epoch(self, unix_now: float) -> int:
        """Store and return the epoch of this agent run. Raises UserError if the epoch cannot be stored."""
        epoch = self.coming_epoch(unix_now)
        self.write(EPOCH_FILE, b"%d" % epoch)
        return epoch

    def coming_epoch(self, unix_now: float) -> int:
        """Return the epoch that `next_epoch` will store, which is greater than the epochs of all earlier runs.

        The epoch is normally the Unix time, which keeps increasing even if the directory is restored from a backup. If
        the clock was set back, the previous epoch plus one is used instead.
        """
        last = self.read(EPOCH_FILE)
        if last is not None and not last.isdigit():
            raise UserError(f"{self.path / EPOCH_FILE} does not contain a number", remedy="remove it and its copy")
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
    file = path / LOCK_FILE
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
