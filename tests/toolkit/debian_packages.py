"""Unpacks packages of other Debian releases into the cache, once. The host's packages and apt state do not change."""

import subprocess
import tempfile
from pathlib import Path

from tests.toolkit.cache import locked_cache
from tests.toolkit.skips import require

_UNPACK = """
apt-config dump --no-empty Acquire::http Acquire::https Acquire::Check-Valid-Until Acquire::Check-Date >apt.conf
mmdebstrap --quiet --variant=extract --aptopt=apt.conf --include="$0" "$1" root
"""


def unpacked(package, suite):
    """Return a directory with the files of a package and of its dependencies."""
    name = f"{package}-{suite}"
    with locked_cache(name) as cache:
        root = cache / name
        if not root.exists():
            require("mmdebstrap")
            with tempfile.TemporaryDirectory(dir=cache) as work:
                subprocess.run(["sh", "-ec", _UNPACK, package, suite], cwd=work, check=True)
                Path(work, "root").rename(root)
    return root


def command_of(program, *, package, suite):
    """Return the command that runs a program of a package, such as `usr/sbin/nft`, with its own libraries."""
    root = unpacked(package, suite)
    (loader,) = root.glob("usr/lib/*-linux-gnu/ld-linux*")
    return str(loader), "--library-path", str(loader.parent), str(root / program)
