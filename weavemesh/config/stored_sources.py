"""Reads the sources of options that are stored on this host."""

from pathlib import Path

from weavemesh.config import options_file
from weavemesh.config.kept import invited_options
from weavemesh.config.options import last_start
from weavemesh.config.resolution import Sources


def stored_sources(*, state_dir: Path, run_dir: Path, resume: bool = True) -> Sources:
    """Return the options file, and the kept and invited options. Without `resume`, nothing is kept.

    Raises UserError if a file that the agent needs is damaged.
    """
    uses_file = options_file.agent() == run_dir
    return Sources(
        file=options_file.required_variables() if uses_file else options_file.variables(),
        uses_file=uses_file,
        last=last_start(state_dir) if resume else None,
        invited=invited_options(state_dir),
    )
