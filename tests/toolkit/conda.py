"""Installs programs from conda-forge into the cache, once."""

import subprocess

from tests.toolkit.cache import locked_cache
from tests.toolkit.skips import require


def conda_program(name, *, package=None, version="*", is_static=False):
    """Return the path of a program. By default, its package has the same name."""
    with locked_cache(name) as cache:
        prefix = cache / f"{name}-{version}".removesuffix("-*")
        if not any(prefix.glob(f"*bin/{name}")):
            require("micromamba")
            create = ["micromamba", "create", "-qy", *["--no-deps"] * is_static, "-p", prefix, "-c", "conda-forge"]
            subprocess.run([*create, f"{package or name}={version}"], check=True)
    return max(prefix.glob(f"*bin/{name}"))
