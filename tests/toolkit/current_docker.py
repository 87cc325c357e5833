"""Unpacks Debian sid's Docker and containerd into the cache, once. The host's packages and apt state do not change."""

import subprocess
import tempfile
from pathlib import Path

from tests.toolkit.cache import locked_cache
from tests.toolkit.skips import require

# mmdebstrap has its own apt state, and finds Debian's archive on Ubuntu, too. This variant runs no package's scripts.
# runc remains the host's, because sid's needs a newer glibc.
_UNPACK = """
apt-config dump --no-empty Acquire::http Acquire::https Acquire::Check-Valid-Until Acquire::Check-Date >apt.conf
mmdebstrap --variant=extract --aptopt=apt.conf --include=docker.io,docker-cli,containerd sid root
mkdir bin
for name in docker dockerd docker-proxy containerd containerd-shim-runc-v2; do mv root/usr/*bin/$name bin; done
"""


def current_programs():
    """Return the directory of the programs."""
    with locked_cache("docker-current") as cache:
        programs = cache / "docker-current"
        if not programs.exists():
            require("mmdebstrap")
            with tempfile.TemporaryDirectory(dir=cache) as work:
                subprocess.run(["sh", "-ec", _UNPACK], cwd=work, check=True)
                Path(work, "bin").rename(programs)
    return programs


def assert_current(components):
    """Fail unless these components, as the running daemon reports them, are the unpacked programs."""
    running = {component["Name"]: component["Version"] for component in components}
    for name, program in {"Engine": "dockerd", "containerd": "containerd"}.items():
        unpacked = subprocess.check_output([current_programs() / program, "--version"], text=True).split()[2].strip(",")
        assert running[name] == unpacked, f"{program} {running[name]} runs instead of {unpacked}"
