"""Stores the options that carry over from earlier runs of the agent, and from the invitation that this host redeemed.

All other options come from the options file, or apply only to the run for which they are given.
"""

import shlex
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from weavemesh.base import state_directory
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import PRIVATE_DIR_MODE, make_directory
from weavemesh.base.state_file import StateFile
from weavemesh.config import emptied_file, options_file
from weavemesh.config.options import KEPT, Options, last_start, merge, save_start

INVITED_FILE: Final = "invited-options"
"""File in the state directory that stores the options passed to `weavemesh up --invitation`. It omits the options that
always carry over to the agent's next start.
"""


_INVITED = StateFile(INVITED_FILE, msgspec.json.Decoder(Options).decode, "remove it, and give the options again")


def invited_options(state_dir: Path) -> Options:
    """Return the options that were saved when this host joined with `weavemesh up --invitation`.

    If the last agent that became ready used another value for an option, that value is returned instead. Raises
    UserError if the saved options cannot be read or decoded.
    """
    path = state_dir / INVITED_FILE
    invited = _INVITED.decode(state_directory.read_or_set_aside(path, state_directory.unseal), path=path) or Options()
    with suppress(UserError):
        if (last := last_start(state_dir)) is not None and last.succeeded is not None:
            if not invited.given() and any(state_dir.glob(f"{INVITED_FILE}*{state_directory.LOST}")):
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
        state_directory.write_file(state_dir / INVITED_FILE, state_directory.seal(msgspec.json.encode(options)))
    else:
        state_directory.remove_file(state_dir / INVITED_FILE)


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
