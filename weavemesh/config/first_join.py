"""Remembers which mesh a new host was told to join, until one of its starts has succeeded.

A new host without targets creates a mesh. So the targets are saved before anything can fail, or a bare `weavemesh up`
after the failure would create a second mesh. `weavemesh.config.resolution` gives them to the next start.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.config import last_start
from weavemesh.config.last_start import LastStart
from weavemesh.config.options import KEPT, Options, merge
from weavemesh.config.start_checks import MeshRanges

_LOCAL: Final = frozenset(("interface", "secret_file"))
"""The kept options that name what `down` and `uninstall` remove. They must not come from a start that was refused."""


def is_pending(state_dir: Path) -> bool:
    """Return whether this host has yet to join or create a mesh."""
    with suppress(UserError):
        return last_start.read(state_dir).is_new and MeshRanges.stored(state_dir) is None
    return False


def remember(state_dir: Path, options: Options) -> None:
    """Save the options with which a new host finds its mesh, if they have targets. A running agent saves its own."""
    if not options.targets or not is_pending(state_dir):
        return
    # The start reports it if the directory is unusable.
    with suppress(UserError), StateDirectory.open(state_dir):
        last_start.update(state_dir, lambda last: _joining(last, options))


def forget(state_dir: Path) -> None:
    """Let a new host create a mesh, although an earlier start was told to join one. Raises UserError on failure."""
    if is_pending(state_dir):
        last_start.update(state_dir, lambda last: _joining(last, Options()))


def _joining(last: LastStart, options: Options) -> LastStart:
    return last.begun(merge(options.only(KEPT - _LOCAL), last.options.only(_LOCAL)))
