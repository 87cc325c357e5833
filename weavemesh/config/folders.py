"""Remembers which state directory belongs to a run directory, so that later commands need no `--state-dir`."""

import os
from contextlib import suppress
from pathlib import Path

from weavemesh.base import state_directory, state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import PRIVATE_DIR_MODE, make_directory
from weavemesh.base.state_directory import DEFAULT_STATE_DIR
from weavemesh.config.options import DEFAULT_RUN_DIR


def kept_state_dir(run_dir: Path) -> Path:
    """Return the state directory that was in use when an agent last started successfully with this run directory.

    Raises UserError if the file that records the path is damaged, because falling back to the default directory would
    give this host a new identity.
    """
    directory = _directory_of_file(run_dir)
    # The directory is unreadable if it does not exist or if the user is not root.
    if not os.access(directory, os.R_OK):
        return DEFAULT_STATE_DIR
    try:
        kept = state_directory.read_file(directory, state_files.STATE_FOLDER)
    except state_directory.SealBroken as error:
        path = state_files.STATE_FOLDER.path(directory)
        raise UserError(
            f"{path} names the state directory of this host, but it is damaged: {error}",
            remedy="name that directory with `weavemesh up --state-dir`",
        ) from error
    return DEFAULT_STATE_DIR if kept is None else Path(os.fsdecode(kept))


def keep_state_dir(run_dir: Path, *, state_dir: Path) -> None:
    """Record `state_dir` so that later commands find it. Raises UserError if it cannot be written."""
    directory = _directory_of_file(run_dir)
    kept = state_directory.read_or_set_aside(directory, state_files.STATE_FOLDER)
    if (kept or os.fsencode(DEFAULT_STATE_DIR)) != os.fsencode(state_dir):
        make_directory(directory, mode=PRIVATE_DIR_MODE)
        state_directory.write_file(directory, state_files.STATE_FOLDER, os.fsencode(state_dir))


def forget_state_dir(run_dir: Path, *, state_dir: Path) -> None:
    """Delete the file that links `run_dir` to `state_dir`, so that later commands use the default state directory.

    Does nothing if the file names a different state directory.
    """
    directory = _directory_of_file(run_dir)
    with suppress(OSError, UserError):
        if state_dir == kept_state_dir(run_dir) and state_files.STATE_FOLDER.path(directory).exists():
            state_directory.remove_file(directory, state_files.STATE_FOLDER)
            directory.rmdir()


def _directory_of_file(run_dir: Path) -> Path:
    # The file that names the state directory normally lives in the run directory. The default run directory is emptied
    # at reboot, so its file lives in the default state directory instead.
    return DEFAULT_STATE_DIR if run_dir == DEFAULT_RUN_DIR else run_dir
