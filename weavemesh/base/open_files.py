"""Raises the limit on open files, because the usual soft limit of 1,024 is too low for a large mesh."""

import resource
from contextlib import suppress


def allow_open_files(count: int) -> None:
    """Raise this process's limit on open files to `count`. Without CAP_SYS_RESOURCE, it stops at the hard limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < count:
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, count) if hard > 0 else count, hard))
            if 0 < hard < count:
                resource.setrlimit(resource.RLIMIT_NOFILE, (count, count))
