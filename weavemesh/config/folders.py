"""Finds the folders of the agent. The run folder says which agent is meant, and its state folder is kept."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from weavemesh.base.errors import NewerState
from weavemesh.base.private_file import PRIVATE_FOLDER_MODE, make_folder, write_private
from weavemesh.base.state_folder import DEFAULT_FOLDER, SealTooNew, seal, unseal
from weavemesh.config.options import DEFAULT_RUN_DIR

STATE_DIR_FILE: Final = "state-folder"
"""Contains the path of a state folder that is not the default."""


def kept_state_dir(run_dir: Path) -> Path:
    """The state folder with which the agent of this run folder was last ready. NewerState."""
    try:
        return Path(os.fsdecode(unseal(_state_dir_file(run_dir).read_bytes())))
    except SealTooNew as error:  # with the default folder, this host would become another peer
        raise NewerState(_state_dir_file(run_dir), error) from error
    except (OSError, ValueError):
        return DEFAULT_FOLDER


def keep_state_dir(run_dir: Path, *, state_dir: Path) -> None:
    """Let later commands find this state folder. UserError."""
    if state_dir == kept_state_dir(run_dir):
        return
    path = _state_dir_file(run_dir)
    make_folder(path.parent, mode=PRIVATE_FOLDER_MODE)
    write_private(path, seal(os.fsencode(state_dir)), overwrite=True)


def forget_state_dir(run_dir: Path, *, state_dir: Path) -> None:
    """Let later commands use the default again, if this state folder was kept."""
    if state_dir == kept_state_dir(run_dir):
        with suppress(OSError):
            _state_dir_file(run_dir).unlink()
            _state_dir_file(run_dir).parent.rmdir()


def _state_dir_file(run_dir: Path) -> Path:
    # The default run folder is empty after a reboot.
    return (DEFAULT_FOLDER if run_dir == DEFAULT_RUN_DIR else run_dir) / STATE_DIR_FILE
