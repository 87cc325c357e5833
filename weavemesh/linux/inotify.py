"""Tells at once when a file is deleted or replaced, with inotify(7)."""

import asyncio
import ctypes
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

_MOVED_FROM, _MOVED_TO, _DELETE = 0x40, 0x80, 0x200
_EVENTS_BYTES: Final = 64 * 1024
_libc = ctypes.CDLL(None)


class FileWatch:
    """Calls `on_change` in the running event loop, until it is closed.

    The caller must also poll, because the directory may not exist yet, and the kernel limits the number of watches.
    """

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._descriptor: int = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)

    def watch(self, path: Path) -> None:
        """Watch this file, if that is possible now. Repeated calls are cheap."""
        if _libc.inotify_add_watch(self._descriptor, bytes(path.parent), _MOVED_FROM | _MOVED_TO | _DELETE) >= 0:
            asyncio.get_running_loop().add_reader(self._descriptor, self._read, os.fsencode(path.name))

    def close(self) -> None:
        if self._descriptor >= 0:
            asyncio.get_running_loop().remove_reader(self._descriptor)
            os.close(self._descriptor)

    def _read(self, name: bytes) -> None:
        if name in os.read(self._descriptor, _EVENTS_BYTES):
            self._on_change()
