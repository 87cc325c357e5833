"""Reads and changes the stored options, which are those of the options file and those that `weavemesh up` has kept."""

import shlex
from pathlib import Path

from msgspec.structs import replace

from weavemesh.config import last_start, options_file
from weavemesh.config.option_change import OptionChange
from weavemesh.config.options import KEPT, Options, merge, variable
from weavemesh.config.resolution import Sources, resolve


def read(state_dir: Path, *, resume: bool = True, is_service: bool = False) -> Sources:
    """Return the sources of a start that has no arguments and no variables. `resume` is False for `--no-resume`.

    Raises UserError if a file is damaged.
    """
    return Sources(
        file=options_file.required_variables(is_passed_on=is_service),
        last=last_start.read(state_dir) if resume else last_start.read_without_resuming(state_dir),
    )


def store(state_dir: Path, change: OptionChange) -> None:
    """Write the wanted options to the options file, and remove the others wherever they are stored.

    Raises UserError if a file cannot be read or written.
    """
    options_file.update(change.wanted, unset=change.unset)
    last_start.update(state_dir, lambda last: last.without(change.superseded).without_replaced(change.wanted))


def keep_invited(state_dir: Path, options: Options) -> None:
    """Store options that were given with an invitation. Raises UserError if a file cannot be read or written."""
    if not options.given():
        return
    last_start.update(state_dir, lambda last: replace(last, kept=merge(options, last.kept)))
    # The file would win otherwise.
    file = options_file.variables()
    options_file.update(options.only([name for name in options.given() if variable(name) in file]))


def unstored(sources: Sources) -> Options:
    """Return the options of the last start that a start from these sources lacks, although nobody has removed them."""
    last = sources.last
    # A trusted key and copied policies outlast their options.
    return last.options.without((*KEPT, "admin", "policy_from", *last.unset, *resolve(sources).settings))


def unstored_notes(state_dir: Path) -> list[str]:
    """Return a note if a plain `weavemesh up` would drop options of the last start. Raises UserError as `read` does."""
    words = shlex.join(unstored(read(state_dir)).arguments())
    if not words:
        return []
    return [f"some options of the last start are not stored; to keep them, run `weavemesh set {words}`"]
