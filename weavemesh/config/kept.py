"""Stores the options that carry over from earlier runs of the agent, and from the invitation that this host redeemed.

All other options come from the options file, or apply only to the run for which they are given.
"""

import shlex
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from weavemesh.base import state_directory, state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import PRIVATE_DIR_MODE, make_directory
from weavemesh.config import carry_over, emptied_file, options_file
from weavemesh.config.options import Options, last_start, save_start


def invited_options(state_dir: Path) -> Options:
    """Return the options that were saved when this host joined with `weavemesh up --invitation`.

    If the last agent that became ready used another value for an option, that value is returned instead. Raises
    UserError if the saved options cannot be read or decoded.
    """
    invited = Options()
    if content := state_directory.read_or_set_aside(state_dir, state_files.INVITED_OPTIONS):
        with state_files.INVITED_OPTIONS.refusing_newer_format(state_dir):
            invited = state_files.INVITED_OPTIONS.decode(content, Options)
    with suppress(UserError):
        is_lost = bool(state_directory.lost_versions(state_dir, state_files.INVITED_OPTIONS))
        return carry_over.invited_in_effect(invited, last=last_start(state_dir), is_lost=is_lost)
    return invited


def save_invited(state_dir: Path, options: Options) -> None:
    """Save `options` as the options of `weavemesh up --invitation`, replacing any that were saved before.

    Raises UserError if they cannot be written.
    """
    if options.given():
        make_directory(state_dir, mode=PRIVATE_DIR_MODE)
        state_directory.write_file(state_dir, state_files.INVITED_OPTIONS, state_files.INVITED_OPTIONS.encode(options))
    else:
        state_directory.remove_file(state_dir, state_files.INVITED_OPTIONS)


def last_options(state_dir: Path) -> Options:
    """Return the options of the running or most recent agent, or empty options if they cannot be read."""
    with suppress(UserError):
        if (last := last_start(state_dir)) is not None:
            return last.options
    return Options()


def forget(state_dir: Path, names: Collection[str]) -> None:
    """Clear the kept and invited values of these options. Raises UserError if a file cannot be read or written."""
    emptied_file.forget(state_dir, names)
    if (invited := invited_options(state_dir)).only(names).given():
        save_invited(state_dir, invited.without(names))
    if names and (last := last_start(state_dir)) is not None:
        save_start(state_dir, carry_over.with_unset(last, names))


def unchanged_options(state_dir: Path, *, run_dir: Path) -> Options:
    """Return the options of the last start that `weavemesh set` has neither stored nor removed."""
    with suppress(UserError):
        if (last := last_start(state_dir)) is not None:
            return carry_over.unchanged(last, stored=options_file.stored(run_dir))
    return Options()


def lapse_notes(state_dir: Path, *, run_dir: Path) -> list[str]:
    """Return a note if a plain `weavemesh up` would drop options of the last start."""
    invited = invited_options(state_dir)
    lapsing = carry_over.lapsing(unchanged_options(state_dir, run_dir=run_dir), set_again=invited.given())
    words = shlex.join(lapsing.arguments())
    if not words:
        return []
    return [f"some options of the last start are not stored; to keep them, run `weavemesh set {words}`"]
