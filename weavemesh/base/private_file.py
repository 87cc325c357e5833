"""Reads and writes files that only their owner can access. Writes are atomic, so a crash leaves no partial file.

The state directory, the host's identity and the cluster secret are stored this way.
"""

import errno
import os
import shlex
import stat
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from weavemesh.base import codes
from weavemesh.base.errors import UserError, permission_remedy
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem

PRIVATE_MODE = 0o600
PRIVATE_DIR_MODE = 0o700
TEMPORARY_SUFFIX = ".wm-tmp"
"""Suffix of temporary files, by which `sweep` recognizes those left behind by a crash."""
FREE_BYTES_MIN = 64 * 1024
"""Minimum free space on the state directory's disk. Pods cannot get addresses on a full disk, because each allocation
is persisted first.
"""

_CHUNK_BYTES = 64 * 1024
_FULL = (errno.ENOSPC, errno.EDQUOT)
_DAMAGED = (errno.EIO, errno.EBADMSG, errno.EUCLEAN)


class Unusable(UserError):
    """Raised when a path is not a regular file, the file is too large, or reading it fails with a disk error."""


def read_private(path: Path, *, what: str, bytes_max: int) -> bytes | None:
    """Return the content of a private file, or None if the file does not exist.

    `what` describes the file in errors, for example "the cluster secret". Raises UserError if the file is accessible to
    other users, is owned by neither root nor the current user, is not a regular file, is larger than `bytes_max`, or
    cannot be read.
    """
    try:
        # Without O_NONBLOCK, opening a named pipe would block forever.
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise _unreadable(path, what, error) from error
    try:
        _check_private(path, what, os.fstat(descriptor))
        # Read in chunks, because `read(bytes_max)` allocates the whole buffer up front, which can fail on a small host.
        content = bytearray()
        while len(content) <= bytes_max and (part := os.read(descriptor, _CHUNK_BYTES)):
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
    """Atomically write a file with mode 0600 and sync it to disk. Concurrent writes to one path are not supported.

    Raises FileExistsError if the file exists and `overwrite` is false. Raises UserError if the disk is full, read-only
    or failing, in which case the old file is unchanged.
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
            # Unlike a rename, a hard link fails if the file already exists.
            os.link(temporary, path)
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
    """Overwrite an existing file and sync it to disk. The write is not atomic, so a crash may damage the file.

    This needs no free space, except on a copy-on-write file system. Raises UserError if the write fails.
    """
    try:
        with open(os.open(path, os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK), "wb") as file:
            file.write(content)
            file.truncate()
            os.fsync(file)
    except OSError as error:
        raise unwritable(path, error) from error


def make_output_private() -> None:
    """If standard output is a file, restrict it to its owner. A shell redirection usually makes it world-readable."""
    with suppress(OSError):
        if stat.S_ISREG(os.fstat(sys.stdout.fileno()).st_mode):
            os.fchmod(sys.stdout.fileno(), 0o600)


def size_bytes(path: Path) -> int:
    try:
        return path.lstat().st_size
    except OSError:
        return 0


def full_disk(folder: Path, *, after_bytes: int = 0) -> Problem | None:
    """Return a problem if the directory's disk has too few free blocks or inodes for the agent's state, or else None.

    `after_bytes` is an amount of data that the caller is about to write, and is counted as used.
    """
    try:
        disk = os.statvfs(folder)
    except OSError:
        return None
    blocks, inodes = (disk.f_bfree, disk.f_ffree) if os.geteuid() == 0 else (disk.f_bavail, disk.f_favail)
    # A file system without an inode limit reports a total of zero inodes.
    if blocks * disk.f_frsize >= FREE_BYTES_MIN + after_bytes and (inodes > 0 or disk.f_files == 0):
        return None
    sentence = f"the disk that holds {folder} is full, so {WORKLOAD}s get no addresses"
    return codes.DISK_FULL(sentence, remedy="free some space there")


def sweep(folder: Path) -> None:
    """Remove leftover temporary files from the directory. Call this before anything writes to the directory."""
    for leftover in folder.glob(f".*{TEMPORARY_SUFFIX}"):
        with suppress(OSError):
            leftover.unlink()


def make_directory(path: Path, *, mode: int) -> None:
    """Create a directory and its parents if they do not exist. Raises UserError if that fails."""
    try:
        path.mkdir(mode=mode, parents=True, exist_ok=True)
    except FileExistsError as error:
        raise UserError(f"{path} is not a directory", remedy="remove it or choose another path") from error
    except OSError as error:
        raise unwritable(path, error) from error


def unwritable(path: Path, error: OSError) -> UserError:
    """Convert the OSError of a failed write to `path` into a UserError with a suitable remedy."""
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
            remedy=f"see `lsattr -a {shlex.quote(str(place))}`",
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
    """Sync a directory so that a new entry in it is durable. Syncing the file alone is not enough (see fsync(2))."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _check_private(path: Path, what: str, status: os.stat_result) -> None:
    if stat.S_ISDIR(status.st_mode):
        raise Unusable(f"{path} should contain {what} but is a directory", remedy="give the path of the file in it")
    if not stat.S_ISREG(status.st_mode):
        raise Unusable(f"{path} should contain {what} but is not a regular file", remedy="give another path")
    mode = stat.S_IMODE(status.st_mode)
    if mode & 0o077:
        can = "readable" if mode & 0o044 else "writable" if mode & 0o022 else "executable"
        raise UserError(
            f"{what} in {path} is {can} by others (mode {mode:04o})",
            remedy=f"run `chmod 600 {shlex.quote(str(path))}`",
        )
    if status.st_uid not in (0, os.geteuid()):
        raise UserError(
            f"{what} in {path} belongs to user {status.st_uid}, not to root or to the user that runs weavemesh",
            remedy=f"run `chown {os.geteuid()} {shlex.quote(str(path))}` if you trust its content",
        )


def _unreadable(path: Path, what: str, error: OSError) -> UserError:
    remedy = permission_remedy() if isinstance(error, PermissionError) else "check the disk and the path"
    kind = Unusable if error.errno in _DAMAGED else UserError
    return kind(f"cannot read {what} from {path}: {error.strerror or error}", remedy=remedy)
