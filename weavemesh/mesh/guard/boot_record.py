"""Tells whether the guard protected this boot, from a record that the agent shares with `loader.c`.

systemd cannot tell. It counts a skipped unit as a success, drops units to break ordering cycles, and does not notice a
flush. An agent in a container cannot even ask it. So only a record of success counts. The record is one word in the run
directory, which each boot empties. All functions block.
"""

from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.private_file import write_private

FILE: Final = "boot-guard"
LOADER_FILES: Final = ("guard.held", "guard.shutdown")
"""The other files of the loader in the run directory. They note the routes that it has added."""


class Word(StrEnum):
    LOADED = "loaded"
    """The loader has installed the table, and no agent has started since."""
    ON = "on"
    """Nothing is amiss."""
    FAILED = "failed"
    """The boot was unprotected. This stands until the loader succeeds."""
    OFF = "off"
    """`weavemesh down` has removed the guard, so the loader does nothing until an agent starts."""


def at_start(recorded: Word | None, *, is_expected: bool, has_table: bool) -> Word:
    """Return the word that a starting agent records. `is_expected` says that the loader should have run."""
    was_skipped = recorded is None and is_expected
    was_flushed = recorded is Word.LOADED and not has_table
    return Word.FAILED if was_skipped or was_flushed or recorded is Word.FAILED else Word.ON


def read(run_dir: Path) -> Word | None:
    with suppress(OSError, ValueError):
        return Word((run_dir / FILE).read_text())
    return None


def write(run_dir: Path, word: Word) -> None:
    """Record the word if that is possible. A run directory that cannot be written is reported elsewhere."""
    with suppress(UserError):
        write_private(run_dir / FILE, word.encode(), overwrite=True)


def turn_off(run_dir: Path) -> None:
    """Keep the loader from bringing back a guard that is being removed."""
    if (run_dir / FILE).exists():
        write(run_dir, Word.OFF)
