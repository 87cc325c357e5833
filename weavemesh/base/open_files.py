"""Raises the limit on open files, whose usual soft value of 1,024 is too low for a large mesh."""

import resource
from contextlib import suppress


def allow_open_files(count: int) -> None:
    """Let this process open that many files, as far as its hard limit allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < count:
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, count) if hard > 0 else count, hard))
