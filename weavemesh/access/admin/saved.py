"""Stores the active revision of the mesh file in the state directory."""

from msgspec import Struct

from weavemesh.access.admin.revision import Revision
from weavemesh.base import state_files
from weavemesh.base.state_directory import StateDirectory


class Saved(Struct, frozen=True):
    revision: Revision | None = None
    has_conflict: bool = False
    """True if `revision` replaced a concurrently signed revision that this host had already applied."""
    has_spread: bool = False
    """True if all hosts have reported `revision`."""


def read(folder: StateDirectory) -> Saved:
    """Load the stored revision. Raises UserError if the file exists but cannot be read or decoded."""
    return folder.load(state_files.REVISION, Saved) or Saved()


def write(folder: StateDirectory, saved: Saved) -> None:
    """Store the revision, blocking until it is on disk. Raises UserError if the write fails.

    If there is no revision, the file is removed instead, which succeeds even on a full disk.
    """
    if saved.revision is None:
        folder.remove(state_files.REVISION)
    else:
        folder.write(state_files.REVISION, state_files.REVISION.encode(saved))
