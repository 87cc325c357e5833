"""Unpacks Debian sid's Docker and containerd into the cache, once. The host's packages and apt state do not change."""

import fcntl
import os
import subprocess
import tempfile
from pathlib import Path

from tests.toolkit.skips import require

# runc remains the host's, because sid's needs a newer glibc.
_UNPACK = """
mkdir -p lists/partial bin
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
: "${mirror:?apt knows no Debian mirror: use a Debian host, and run apt-get update}"
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror sid main" >sid.list
set -- -qq -o Dir::Etc::SourceList="$PWD/sid.list" -o Dir::Etc::SourceParts=- -o Dir::Cache="$PWD" \
    -o Dir::State="$PWD" -o Dir::State::status=/dev/null
apt-get "$@" update --error-on=any
apt-get "$@" download docker.io docker-cli containerd
for package in *.deb; do dpkg-deb -x "$package" root; done
for name in docker dockerd docker-proxy containerd containerd-shim-runc-v2; do mv root/usr/*bin/$name bin; done
"""


def current_programs():
    """Return the directory of the programs."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "weavemesh")
    programs = cache / "docker-current"
    cache.mkdir(parents=True, exist_ok=True)
    with open(cache / "docker-current.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not programs.exists():
            require("apt-get", "dpkg-deb")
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
