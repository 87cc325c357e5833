"""Determines which options carry over from earlier runs of the agent, and from the invitation that this host redeemed.

All other options come from the options file, or apply only to the run for which they are given.
"""

import shlex
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from weavemesh.base import state_directory
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import PRIVATE_DIR_MODE, make_directory
from weavemesh.base.state_file import StateFile
from weavemesh.config import options_file
from weavemesh.config.agent_config import DEFAULT_PORT, parse_target
from weavemesh.config.options import Options, last_start, merge, save_start
from weavemesh.credentials.cluster_secret import ENVIRONMENT

KEPT: Final = frozenset(
    (
        *("targets", "ipalloc_range", "ipalloc_default_subnet", "ipalloc_range6", "port", "interface", "secret_file"),
        *("proxy", "proxy_password_file"),
    )
)
"""Options that carry over to the agent's next run, because a host needs them to find its mesh again after a restart."""
INVITED_FILE: Final = "invited-options"
"""File in the state directory that stores the options passed to `weavemesh up --invitation`. It omits the options that
always carry over to the agent's next start.
"""


def kept_options(
    written: Options, *, state_dir: Path, environment: Mapping[str, str], unset: Collection[str] = ()
) -> Options:
    """Return the options that carry over from the agent's previous run, except those that the user gave in `written`.

    `unset` names options that are about to be removed. Raises UserError if the saved options are damaged.
    """
    last = last_start(state_dir)
    if last is None:
        return Options()
    earlier = last.succeeded
    if earlier is None and last.options.targets and not written.targets:
        # The previous agent never became ready, because it was still waiting for the hosts that it was told to join.
        # Reuse its options anyway, or this host would create a separate mesh.
        earlier = last.options
    names = KEPT.difference(written.given(), unset, last.unset or ())
    if ENVIRONMENT in environment:
        names -= {"secret_file"}
    earlier = earlier or Options()
    if earlier.proxy == "none":
        names -= {"proxy"}
    port = earlier.port or str(DEFAULT_PORT)
    if earlier.targets and "port" not in names and (written.port or str(DEFAULT_PORT)) != port:
        # A host given without a port is contacted on our own port number, which is now changing. Make the old port
        # explicit, because the remote host still uses it.
        targets = tuple(parse_target(text, default_port=int(port)) for text in earlier.targets)
        earlier = replace(earlier, targets=targets)
    return earlier.only(names)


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
