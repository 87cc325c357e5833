"""Reads and writes private files: only their owner can access them, and a crash leaves no half-written file.

`weavemesh.base.state_folder`, `weavemesh.credentials.identity` and `weavemesh.credentials.cluster_secret` use it.
"""

import errno
import os
import stat
import tempfile
from contextlib import suppress
from pathlib import Path

from weavemesh.base import codes
from weavemesh.base.errors import UserError, permission_remedy
from weavemesh.base.problem import Problem

PRIVATE_MODE = 0o600
PRIVATE_FOLDER_MODE = 0o700
TEMPORARY_SUFFIX = ".wm-tmp"
"""Marks unfinished files, so that `sweep` can remove what a `kill -9` has left."""
FREE_BYTES_MIN = 64 * 1024
"""Needed on the disk with the agent's state, which is written before a pod gets an address."""

_PART_BYTES = 64 * 1024
_FULL = (errno.ENOSPC, errno.EDQUOT)
_DAMAGED = (errno.EIO, errno.EBADMSG, errno.EUCLEAN)


class Unusable(UserError):
    """Something else than a file is at the path, or the file is too large, or the disk cannot read it."""


def read_private(path: Path, *, what: str, bytes_max: int) -> bytes | None:
    """Read a file that only its owner can access and that belongs to root or to us. None if it does not exist.

    `what` names the file in errors ("the cluster secret"). UserError if others can access it, if it belongs to another
    user, if it is not a regular file, if it is larger than `bytes_max`, or if it cannot be read.
    """
    try:
        # Without O_NONBLOCK, opening a named pipe would block for ever.
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise _unreadable(path, what, error) from error
    try:
        _refuse_shared(path, what, os.fstat(descriptor))
        # In parts, because `read(bytes_max)` reserves that much memory, which a small host refuses.
        content = bytearray()
        while len(content) <= bytes_max and (part := os.read(descriptor, _PART_BYTES)):
            content += part
    except OSError as error:
        raise _unreadable(path, what, error) from error
    finally:
        os.close(descriptor)
    if len(content) > bytes_max:
        raise Unusable(
            f"{what} in {path} is larger than {bytes_max} bytes",
            remedy="check that this is the right file, or restore it from a backup",
        )
    return bytes(content)


def write_private(path: Path, content: bytes, *, overwrite: bool) -> None:
    """Write a file of mode 0600, replacing it as a whole. It is on disk when this returns.

    FileExistsError if the file exists and `overwrite` is false. UserError if the disk is full, read-only or failing;
    the old file is then unchanged. Only one writer for a path at a time.
    """
    temporary: str | None = None
    folder, file = os.path.split(path)
    try:
        descriptor, temporary = tempfile.mkstemp(TEMPORARY_SUFFIX, f".{file}.", folder or os.curdir)
        try:
            remaining = memoryview(content)
            while remaining:
                remaining = remaining[os.write(descriptor, remaining) :]
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
        if overwrite:
            os.replace(temporary, path)
            temporary = None
        else:
            os.link(temporary, path)  # fails if the file exists, unlike a rename
        _sync_folder(folder or os.curdir)
    except FileExistsError:
        raise
    except OSError as error:
        raise unwritable(path, error) from error
    finally:
        if temporary is not None:
            with suppress(OSError):
                os.unlink(temporary)


def overwrite_in_place(path: Path, content: bytes) -> None:
    """Overwrite a small existing file. It is on disk when this returns, but a crash may damage it. UserError.

    This needs no free space, except on a copy-on-write file system.
    """
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK), "wb") as file:
            file.write(content)
            file.truncate()
            os.fsync(file)
    except OSError as error:
        raise unwritable(path, error) from error


def full_disk(folder: Path, *, after_bytes: int = 0) -> Problem | None:
    """Return a problem if the folder's disk lacks blocks or inodes for the agent's state once it has `after_bytes`."""
    try:
        disk = os.statvfs(folder)
    except OSError:
        return None
    blocks, inodes = (disk.f_bfree, disk.f_ffree) if os.geteuid() == 0 else (disk.f_bavail, disk.f_favail)
    # A file system without a limit on inodes reports that it has none.
    if blocks * disk.f_frsize >= FREE_BYTES_MIN + after_bytes and (inodes > 0 or disk.f_files == 0):
        return None
    sentence = f"the disk that holds {folder} is full, so pods get no addresses"
    return codes.DISK_FULL(sentence, remedy="free some space there")


def sweep(folder: Path) -> None:
    """Remove unfinished files from the folder. Call it before anything writes there."""
    for leftover in folder.glob(f".*{TEMPORARY_SUFFIX}"):
        with suppress(OSError):
            leftover.unlink()


def make_folder(path: Path, *, mode: int) -> None:
    """Create a folder and its parents if they do not exist. UserError if that fails."""
    try:
        path.mkdir(mode=mode, parents=True, exist_ok=True)
    except FileExistsError as error:
        raise UserError(f"{path} is not a directory", remedy="remove it or choose another path") from error
    except OSError as error:
        raise unwritable(path, error) from error


def unwritable(path: Path, error: OSError) -> UserError:
    """The error for a failed write to `path`."""
    place = path.parent
    if error.errno in _FULL:
        return UserError(
            f"the disk that holds {place} is full, so {path.name} was not written",
            remedy="free some space there",
            code=codes.DISK_FULL,
        )
    if error.errno == errno.EROFS:
        return UserError(
            f"{place} is on a read-only file system",
            remedy="mount it writable, or choose another directory",
            code=codes.DISK_UNWRITABLE,
        )
    if error.errno == errno.EPERM and os.geteuid() == 0:
        return UserError(
            f"{path} or its directory is protected against changes",
            remedy=f"see `lsattr -a {place}`",
            code=codes.DISK_UNWRITABLE,
        )
    if isinstance(error, PermissionError):
        return UserError(f"no permission to write {path}", remedy=permission_remedy(), code=codes.DISK_UNWRITABLE)
    return UserError(
        f"cannot write {path}: {error.strerror or error}",
        remedy="check the disk and the directory",
        code=codes.DISK_UNWRITABLE,
    )


def _sync_folder(folder: str) -> None:
    """Make the new name durable as well: syncing the file does not do that (fsync(2))."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _refuse_shared(path: Path, what: str, status: os.stat_result) -> None:
    if stat.S_ISDIR(status.st_mode):
        raise Unusable(f"{path} should contain {what} but is a directory", remedy="give the path of the file in it")
    if not stat.S_ISREG(status.st_mode):
        raise Unusable(f"{path} should contain {what} but is not a regular file", remedy="give another path")
    mode = stat.S_IMODE(status.st_mode)
    if mode & 0o077:
        can = "readable" if mode & 0o044 else "writable" if mode & 0o022 else "executable"
        raise UserError(f"{what} in {path} is {can} by others (mode {mode:04o})", remedy=f"chmod 600 {path}")
    if status.st_uid not in (0, os.geteuid()):
        raise UserError(
            f"{what} in {path} belongs to user {status.st_uid}, not to root or to the user that runs weavemesh",
            remedy=f"run `chown {os.geteuid()} {path}` if you trust its content",
        )


def _unreadable(path: Path, what: str, error: OSError) -> UserError:
    remedy = permission_remedy() if isinstance(error, PermissionError) else "check the disk and the path"
    kind = Unusable if error.errno in _DAMAGED else UserError
    return kind(f"cannot read {what} from {path}: {error.strerror or error}", remedy=remedy)
