"""Stores the active revision of the mesh file in the state directory."""

from typing import Final

import msgspec
from msgspec import Struct

from weavemesh.access.admin.revision import Revision
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.state_file import StateFile

FILE: Final = "revision"


class Saved(Struct, frozen=True):
    revision: Revision | None = None
    has_conflict: bool = False
    """True if `revision` replaced a concurrently signed revision that this host had already applied."""
    has_spread: bool = False
    """True if all hosts have reported `revision`."""


_STORED: Final = StateFile(FILE, msgspec.msgpack.Decoder(Saved).decode, "remove it; other hosts send it again")


def read(folder: StateDirectory) -> Saved:
    """Load the stored revision. Raises UserError if the file exists but cannot be read or decoded."""
    return _STORED.read(folder) or Saved()


def write(folder: StateDirectory, saved: Saved) -> None:
    """Store the revision, blocking until it is on disk. Raises UserError if the write fails.

    If there is no revision, the file is removed instead, which succeeds even on a full disk.
    """
    if saved.revision is None:
        folder.remove(FILE)
    else:
        folder.write(FILE, msgspec.msgpack.encode(saved))
