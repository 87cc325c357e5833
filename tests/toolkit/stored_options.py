"""Leaves options in a state directory, as an agent does."""

from weavemesh.config import last_start


def save_options(state_dir, options, *, file_targets=()):
    """Record a start with these options that has become ready."""
    last_start.write(state_dir, last_start.read(state_dir).begun(options).confirmed(file_targets=file_targets))
