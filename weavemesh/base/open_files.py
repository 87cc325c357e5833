"""Lets a process use more than 1,024 open files. That is the usual soft limit, and too low for a large mesh."""

import resource
import select
from collections.abc import Iterable
from contextlib import suppress


def allow_open_files(count: int) -> None:
    """Raise this process's limit on open files to `count`. Without CAP_SYS_RESOURCE, it stops at the hard limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < count:
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, count) if hard > 0 else count, hard))
            if 0 < hard < count:
                resource.setrlimit(resource.RLIMIT_NOFILE, (count, count))


def wait_readable(descriptors: Iterable[int], *, timeout_s: float) -> list[int]:
    """Block until descriptors can be read or have ended, and return them. select(2) fails for those above 1023."""
    watched = select.poll()
    for descriptor in descriptors:
        watched.register(descriptor, select.POLLIN)
    return [descriptor for descriptor, _ in watched.poll(1000 * timeout_s)]
