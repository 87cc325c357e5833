"""Keeps a little disk space in reserve, so that a secret or a key can be replaced on a full disk.

Most changes that take access away apply from memory (`weavemesh.base.autosave`). A new secret or key cannot, because
other hosts rely on it at once. The reserve is a file in the state directory. It also helps files in other directories,
such as /etc/weavemesh, if they are on the same disk.
"""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, TypeVar

from weavemesh.base.errors import UserError
from weavemesh.base.private_file import full_disk, write_private
from weavemesh.base.state_folder import seal

T = TypeVar("T")

FILE: Final = "reserve"
SIZE_BYTES: Final = 64 * 1024
STEP_BYTES: Final = 16 * 1024
"""The reserve is released in steps, because the process that has filled the disk takes whatever a write leaves."""
REFILL_INTERVAL_S: Final = 60.0


async def maintain(state_dir: Path) -> None:
    """Keep the reserve at its full size, until cancelled."""
    while True:
        await asyncio.to_thread(refill, state_dir)
        await asyncio.sleep(REFILL_INTERVAL_S)


def refill(state_dir: Path) -> None:
    """Restore the reserve to its full size, unless that would fill the disk. Blocks."""
    if _size_bytes(state_dir / FILE) < SIZE_BYTES and full_disk(state_dir, after_bytes=SIZE_BYTES) is None:
        # The seal lets `reset` recognise the file, and a file system cannot compress random content.
        content = seal(os.urandom(SIZE_BYTES))[:SIZE_BYTES]
        with suppress(UserError):
            write_private(state_dir / FILE, content, overwrite=True)


def draw_on(write: Callable[[], T], *, state_dir: Path, otherwise: str) -> T:
    """Call `write`, and release parts of the reserve while it finds the disk full. Blocks.

    Raises the UserError of `write`. If the disk is still full, its remedy gains `otherwise`, which says how to cut the
    access without a write.
    """
    while True:
        try:
            return write()
        except UserError as error:
            if not error.is_disk_full:
                raise
            if not _release_step(state_dir / FILE):
                error.extend_remedy(f"; {otherwise}")
                raise


def _release_step(path: Path) -> bool:
    """Shrink the file, or remove it in the last step, which also frees its inode. Return whether that has worked."""
    try:
        if (rest_bytes := _size_bytes(path) - STEP_BYTES) >= STEP_BYTES:
            os.truncate(path, rest_bytes)
        else:
            path.unlink()
    except OSError:
        return False
    return True


def _size_bytes(path: Path) -> int:
    try:
        return path.lstat().st_size
    except OSError:
        return 0
