"""Stores the options that carry over from earlier runs of the agent, and from the invitation that this host redeemed.

All other options come from the options file, or apply only to the run for which they are given.
"""

import shlex
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from weavemesh.base import state_directory, state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import PRIVATE_DIR_MODE, make_directory
from weavemesh.config import emptied_file, options_file
from weavemesh.config.options import KEPT, Options, last_start, merge, save_start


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
        if (last := last_start(state_dir)) is not None and last.succeeded is not None:
            if not invited.given() and state_directory.lost_versions(state_dir, state_files.INVITED_OPTIONS):
                # Without --policy-from, the containers would be open until the operator has dealt with the loss.
                return last.succeeded.only({"policy_from", "dns_domain"})
            return merge(last.succeeded.only(invited.given()), invited)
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
        save_start(state_dir, replace(last, unset=tuple(sorted({*names, *(last.unset or ())}))))


def unchanged_options(state_dir: Path, *, run_dir: Path) -> Options:
    """Return the options of the last start that `weavemesh set` has neither stored nor removed."""
    with suppress(UserError):
        if (last := last_start(state_dir)) is not None:
            return last.options.without((*(last.unset or ()), *options_file.stored(run_dir).given()))
    return Options()


def lapse_notes(state_dir: Path, *, run_dir: Path) -> list[str]:
    """Return a note if a plain `weavemesh up` would drop options of the last start."""
    lasting = *KEPT, "admin", *invited_options(state_dir).given()
    words = shlex.join(unchanged_options(state_dir, run_dir=run_dir).without(lasting).arguments())
    return (
        [f"some options of the last start are not stored; to keep them, run `weavemesh set {words}`"] if words else []
    )
