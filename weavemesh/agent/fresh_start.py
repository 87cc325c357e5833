"""Resets a Kubernetes node by archiving the contents of its state directory, so that its agent starts as a new host.

The reset is requested by a marker file in the state directory, which is removed only after everything else has been
archived. An interrupted reset is therefore completed at the next startup. An operator can also create the file to reset
an agent that fails to start.
"""

import shutil
from pathlib import Path
from typing import Final

from weavemesh.base import state_files
from weavemesh.base.private_file import PRIVATE_DIR_MODE, unwritable
from weavemesh.base.state_directory import StateDirectory, write_file

FORMER_FOLDER: Final = "former"
"""Directory in which each reset of the node archives the old contents of the state directory, in a numbered
subdirectory. The highest number is the most recent.
"""
FORMER_MAX: Final = 3
_UNFINISHED: Final = "unfinished"


def request(state_dir: Path) -> None:
    """Make the node's agent start as a new host next time. Raises UserError if the marker file cannot be written."""
    write_file(state_dir, state_files.RESET_REQUESTED, b"")


def is_requested(state_dir: Path) -> bool:
    return state_files.RESET_REQUESTED.path(state_dir).exists()


def set_aside(folder: StateDirectory) -> Path:
    """Reset the node by moving the contents of its state directory into a new archive directory, and return the
    archive's path. The marker file that requested the reset is removed last.

    Raises UserError if the files cannot be moved.
    """
    # The state directory is a mount point in the agent's pod, so it cannot be renamed as a whole.
    former = folder.path / FORMER_FOLDER
    unfinished = former / _UNFINISHED
    try:
        for directory in (former, unfinished):
            directory.mkdir(mode=PRIVATE_DIR_MODE, exist_ok=True)
        for entry in list(folder.path.iterdir()):
            if entry.name not in (state_files.LOCK.name, state_files.RESET_REQUESTED.name, FORMER_FOLDER, "lost+found"):
                entry.rename(unfinished / entry.name)
        numbers = sorted(int(entry.name) for entry in former.iterdir() if entry.name.isdecimal())
        kept = unfinished.rename(former / str(max(numbers, default=0) + 1))
        for number in numbers[: 1 - FORMER_MAX]:
            shutil.rmtree(former / str(number), ignore_errors=True)
        state_files.RESET_REQUESTED.path(folder.path).unlink(missing_ok=True)
    except OSError as error:
        raise unwritable(former, error) from error
    return kept
