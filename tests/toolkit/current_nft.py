"""Unpacks the `nft` of other Debian releases into the cache, once. The host's packages and apt state do not change."""

import subprocess
import tempfile
from pathlib import Path

from tests.toolkit.cache import locked_cache
from tests.toolkit.skips import require

_UNPACK = """
apt-config dump --no-empty Acquire::http Acquire::https Acquire::Check-Valid-Until Acquire::Check-Date >apt.conf
mmdebstrap --variant=extract --aptopt=apt.conf --include=nftables "$0" root
"""


def nft_of(suite):
    """Return the command that runs this release's `nft` with its own libraries."""
    with locked_cache(f"nft-{suite}") as cache:
        root = cache / f"nft-{suite}"
        if not root.exists():
            require("mmdebstrap")
            with tempfile.TemporaryDirectory(dir=cache) as work:
                subprocess.run(["sh", "-ec", _UNPACK, suite], cwd=work, check=True)
                Path(work, "root").rename(root)
    (loader,) = root.glob("usr/lib/*-linux-gnu/ld-linux*")
    return str(loader), "--library-path", str(loader.parent), str(root / "usr/sbin/nft")
