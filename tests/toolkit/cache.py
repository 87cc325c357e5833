"""Keeps downloaded programs between test runs."""

import fcntl
import os
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def locked_cache(name):
    """Yield the cache directory. Other processes that use the same name wait until the block ends."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "weavemesh")
    cache.mkdir(parents=True, exist_ok=True)
    with open(cache / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield cache
