"""Notices that the state directory is on another machine than before, by the addresses of the host.

That tells a copy from its original, whichever starts first (`clones`).
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec

from weavemesh.base.errors import UserError
from weavemesh.base.state_folder import StateFolder
from weavemesh.base.types import IPAddress

FILE: Final = "machine"
"""In the state directory."""


class _Machine(msgspec.Struct, frozen=True):
    addresses: frozenset[str]
    moved_at: float


def note_start(folder: StateFolder, addresses: Iterable[IPAddress], now: float) -> float | None:
    """Return `Summary.moved_at` for this start, and store it. It works without the file, and on a full disk."""
    present = frozenset(map(str, addresses))
    try:
        before = msgspec.json.decode(folder.read(FILE) or b"", type=_Machine)
    except (UserError, msgspec.DecodeError):
        before = None
    if before is not None and present <= before.addresses:  # at boot, some may still be missing
        return before.moved_at
    moved_at = 0.0 if before is None else before.moved_at if before.addresses <= present else now
    with suppress(UserError):
        folder.write(FILE, msgspec.json.encode(_Machine(present, moved_at)))
    return None if before is None else moved_at
