"""The two versions of wireguard-go that users have. WM_TEST_WIREGUARD_GO=old or =current selects one for all tests.

The old one, from Debian 12, handles one packet at a time. The current one, from Debian 13, is also in the image. It
uses segmentation offload on its TUN device, and sends and receives several UDP datagrams as one.
"""

import gzip
import os
import re

from tests.toolkit.debian_packages import unpacked

SUITES = {"old": "bookworm", "current": "trixie"}


def environment_for(version):
    """Return the variables with which an agent uses this version, even if the kernel has WireGuard."""
    directory = _root(version) / "usr/bin"
    return {"PATH": f"{directory}:{os.environ['PATH']}", "WEAVEMESH_DATAPATH": "userspace"}


def package_version(version):
    """Return a number such as 0.0.20231211. The program's own `--version` names an earlier release."""
    changelog = _root(version) / "usr/share/doc/wireguard-go/changelog.Debian.gz"
    return re.search(r"[\d.]+", gzip.decompress(changelog.read_bytes()).decode())[0]


def select_for_tests():
    """Make this process and its children use the version that the environment asks for, if it names one."""
    if version := os.environ.get("WM_TEST_WIREGUARD_GO"):
        os.environ.update(environment_for(version))


def _root(version):
    return unpacked("wireguard-go", SUITES[version])
