"""Installs programs from conda-forge into the cache, once."""

import fcntl
import os
import subprocess
from pathlib import Path

from tests.toolkit.skips import require


def conda_program(name, *, package=None, version="*", is_static=False):
    """Return the path of a program. By default, its package has the same name."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "weavemesh")
    prefix = cache / f"{name}-{version}".removesuffix("-*")
    cache.mkdir(parents=True, exist_ok=True)
    with open(cache / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not any(prefix.glob(f"*bin/{name}")):
            require("micromamba")
            create = ["micromamba", "create", "-qy", *["--no-deps"] * is_static, "-p", prefix, "-c", "conda-forge"]
            subprocess.run([*create, f"{package or name}={version}"], check=True)
    return max(prefix.glob(f"*bin/{name}"))
