"""Stores what the guard protects: in the state directory for the next boot, and in the run directory, which a restored
backup does not replace. All functions block.
"""

from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct

from weavemesh.base import state_directory, state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import write_private
from weavemesh.base.state_directory import SealBroken
from weavemesh.base.state_file import StateFile
from weavemesh.mesh.guard import boot_file
from weavemesh.mesh.guard.table import Destinations


class Saved(Struct, frozen=True, kw_only=True):
    peer: str
    epoch: int
    """The agent run that wrote this. If the host has a later epoch, an agent has run since without storing it."""
    destinations: Destinations
    route_files: dict[str, bytes] = {}
    """The content of the files that configure the routed networks, so that the loss of one removes no route."""
    resolvers: dict[str, bool] = {}
    """The host's resolvers in the mesh's range that have answered, each with whether it is outside the mesh."""


def read(directory: Path, *, state_dir: Path) -> Saved | None:
    """Return the file in `directory`, or None if it is missing, unusable or outdated."""
    with suppress(ValueError, msgspec.DecodeError):
        saved = state_files.GUARD.decode(_content(directory, state_files.GUARD), Saved)
        return saved if saved.epoch >= int(_content(state_dir, state_files.EPOCH) or 0) else None
    return None


def _content(directory: Path, file: StateFile) -> bytes:
    with suppress(SealBroken, UserError):
        return state_directory.read_file(directory, file) or b""
    return b""


def write(content: bytes, *, state_dir: Path, run_dir: Path) -> None:
    """Write an encoded `Saved` to all files. Raises UserError if one in the state directory cannot be written."""
    replica = state_files.GUARD.path(run_dir)
    try:
        write_private(replica, state_directory.seal(content), overwrite=True)
    except UserError:
        # An outdated file would bring back a removed route.
        with suppress(OSError):
            replica.unlink()
    # On a full disk, one file may still fit into its old blocks.
    try:
        _write_boot_file(state_files.GUARD.decode(content, Saved), state_dir=state_dir)
    finally:
        _write_state(state_dir, state_files.GUARD, content)


def _write_boot_file(saved: Saved, *, state_dir: Path) -> None:
    """Write what the loader needs at the next boot. Raises UserError if that fails."""
    content = boot_file.encode(saved.destinations, epoch=saved.epoch)
    _write_state(state_dir, state_files.GUARD_BOOT, content)


def _write_state(state_dir: Path, file: StateFile, content: bytes) -> None:
    path = file.path(state_dir)
    if path.is_dir():
        state_directory.set_aside(path, state_directory.DAMAGED)
    state_directory.write_file(state_dir, file, content)
