"""Reserves a little disk space, so that a change that takes access away can be stored even on a full disk.

The reserve is a file in the state directory. It also covers other directories on the same disk, such as /etc/weavemesh.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import full_disk, size_bytes, write_private

T = TypeVar("T")

SIZE_BYTES: Final = 128 * 1024
FOR_KEYS_BYTES: Final = 64 * 1024
"""The part that only secrets and keys may use. Unlike other changes, they cannot take effect before they are stored."""
STEP_BYTES: Final = 16 * 1024
"""How much of the reserved disk space is freed each time that an urgent write fails on a full disk. The amount
is small, because whatever filled the disk would consume any space that we do not use immediately.
"""
REFILL_INTERVAL_S: Final = 60.0
_HEADER: Final = b"weavemesh-state 1 "
"""Marks the file as a state file, so that `weavemesh reset` recognizes it."""


def refill(state_dir: Path) -> None:
    """Restore the file that reserves disk space to full size, unless that would fill the disk. This call blocks."""
    path = state_files.RESERVE.path(state_dir)
    if size_bytes(path) < SIZE_BYTES and full_disk(state_dir, after_bytes=SIZE_BYTES) is None:
        # The content is random, so that the file system cannot compress it.
        content = _HEADER + os.urandom(SIZE_BYTES - len(_HEADER))
        with suppress(UserError):
            write_private(path, content, overwrite=True)


def write_with_reserve(write: Callable[[], T], *, state_dir: Path, otherwise: str) -> T:
    """Call `write`, and if the disk is full, release part of the reserved space and retry. This call blocks.

    If the disk is still full once the reserve is exhausted, the UserError is re-raised with `otherwise` appended to its
    remedy. `otherwise` should explain how to revoke access without writing to the disk. All other errors from `write`
    propagate unchanged.
    """
    while True:
        try:
            return write()
        except UserError as error:
            if not error.is_disk_full:
                raise
            if not _release_step(state_files.RESERVE.path(state_dir)):
                error.extend_remedy(f"; {otherwise}")
                raise


def release_for_state(state_dir: Path, *, needed_bytes: int) -> bool:
    """Release part of the reserve for a state file of this size. Return False if that cannot help."""
    path = state_files.RESERVE.path(state_dir)
    has_spare = size_bytes(path) > FOR_KEYS_BYTES
    return has_spare and needed_bytes <= SIZE_BYTES - FOR_KEYS_BYTES and _release_step(path)


def _release_step(path: Path) -> bool:
    """Free some disk space by shrinking the placeholder file at `path`, and return whether that succeeded.

    Once the file is too small to shrink, it is deleted, which also frees its inode.
    """
    try:
        if (rest_bytes := size_bytes(path) - STEP_BYTES) >= STEP_BYTES:
            os.truncate(path, rest_bytes)
        else:
            path.unlink()
    except OSError:
        return False
    return True
