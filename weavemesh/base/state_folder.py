"""The state folder: small files that survive crashes and power failures, used by one agent at a time.

Each file begins with a line that contains its format and a checksum, so that damage is detected. The keys are in the
same folder, but belong to `weavemesh.credentials.identity`.
"""

import fcntl
import hashlib
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from weavemesh.base.errors import NewerState, UserError
from weavemesh.base.private_file import (
    PRIVATE_FOLDER_MODE,
    PRIVATE_MODE,
    make_folder,
    read_private,
    sweep,
    unwritable,
    write_private,
)

DEFAULT_FOLDER: Final = Path("/var/lib/weavemesh")
LOCK_FILE: Final = "lock"
EPOCH_FILE: Final = "epoch"
SEAL_VERSION: Final = 1
_SEAL: Final = b"weavemesh-state"
FILE_BYTES_MAX: Final = 64 * 1024 * 1024
"""The address ring of a thousand peers takes about 1 MiB."""


class SealBroken(ValueError):
    """The content is damaged, or not a state file."""


class SealTooNew(ValueError):
    """The content was written by a later release, in an unknown format."""


def seal(content: bytes) -> bytes:
    """Put a line before the content with which `unseal` detects damage."""
    digest = hashlib.sha256(content).hexdigest()
    return b"%s %d %d %s\n%s" % (_SEAL, SEAL_VERSION, len(content), digest.encode(), content)


def unseal(sealed: bytes) -> bytes:
    """The content without that line. SealTooNew or SealBroken if it cannot be used."""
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


class StateFolder:
    """An open state folder. It is locked until `close` or the end of the process."""

    def __init__(self, path: Path, lock: int) -> None:
        self.path = path
        self._lock = lock

    @classmethod
    def open(cls, path: Path) -> Self:
        """Create the folder with mode 0700 if it is missing, lock it, and remove unfinished files.

        If others can access the folder, its mode is changed. Its files are private in any case. UserError if another
        agent uses the folder, if it belongs to another user, or if it cannot be created.
        """
        make_folder(path, mode=PRIVATE_FOLDER_MODE)
        _close_to_others(path)
        folder = cls(path, _lock(path))
        sweep(path)
        return folder

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Unlock the folder. Calling it again does nothing."""
        if self._lock >= 0:
            os.close(self._lock)  # ends the lock
            self._lock = -1

    def read(self, name: str) -> bytes | None:
        """The content that was last written under this name; None if there is none. UserError if it is damaged.

        The checksum shows that weavemesh wrote the content. So if the caller cannot decode it, that is NewerState.
        """
        path = self.path / name
        sealed = read_private(path, what="the state", bytes_max=FILE_BYTES_MAX)
        if sealed is None:
            return None
        try:
            return unseal(sealed)
        except SealTooNew as error:
            raise NewerState(path, error) from error
        except SealBroken as error:
            raise UserError(
                f"{path} is damaged: {error}",
                remedy="restore it from a backup, or run `weavemesh reset` to start as a new peer (then remove the old "
                "one with `weavemesh rmpeer`)",
            ) from error

    def write(self, name: str, content: bytes) -> None:
        """Replace the content under this name. The new content is on disk when this returns.

        It waits for the disk, from milliseconds to seconds. UserError if the disk is full, read-only or failing.
        """
        write_private(self.path / name, seal(content), overwrite=True)

    def remove(self, name: str) -> None:
        """Delete what is stored under this name, if anything."""
        with suppress(FileNotFoundError):
            (self.path / name).unlink()

    def next_epoch(self, unix_now: float) -> int:
        """The number of this run of the agent, larger than those of all runs before. It is on disk when returned.

        It is the Unix time, so that it grows even if the folder is restored from a backup. If the clock was set back,
        it is one more than the last one.
        """
        last = self.read(EPOCH_FILE)
        if last is not None and not last.isdigit():
            raise UserError(f"{self.path / EPOCH_FILE} does not contain a number", remedy="remove that file")
        epoch = max(int(last or b"0") + 1, int(unix_now))
        self.write(EPOCH_FILE, b"%d" % epoch)
        return epoch


def _close_to_others(path: Path) -> None:
    status = path.stat()
    if status.st_uid not in (0, os.geteuid()):
        raise UserError(
            f"the state folder {path} belongs to user {status.st_uid}, not to root or to the user that runs weavemesh",
            remedy=f"run `chown {os.geteuid()} {path}` if you trust its content, or choose another with --state-dir",
        )
    if stat.S_IMODE(status.st_mode) & 0o077:
        try:
            path.chmod(PRIVATE_FOLDER_MODE)
        except OSError as error:
            raise UserError(f"other users can access the state folder {path}", remedy=f"chmod 700 {path}") from error


def _lock(path: Path) -> int:
    """A descriptor that holds the lock until it is closed. Child processes do not inherit it (PEP 446)."""
    file = path / LOCK_FILE
    try:
        descriptor = os.open(file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, PRIVATE_MODE)
    except OSError as error:
        raise unwritable(file, error) from error
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        # The number is only for people. On a full disk the lock works without it.
        with suppress(OSError):
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, b"%d\n" % os.getpid(), 0)
    except BlockingIOError as error:
        holder = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip()
        os.close(descriptor)
        raise UserError(
            f"another weavemesh agent uses the state folder {path}" + (f" (process {holder})" if holder else ""),
            remedy=(f"stop it with `kill {holder}`" if holder else "stop it first")
            + ", or choose another folder with --state-dir",
        ) from error
    except OSError as error:
        os.close(descriptor)
        raise unwritable(file, error) from error
    return descriptor
