"""The versions of wireguard-go that users have. WM_TEST_WIREGUARD_GO selects one for all tests.

- `old`, from Debian 12, handles one packet at a time.
- `current`, from Debian 13, uses segmentation offload on its TUN device, and sends and receives UDP in batches.
- `image` is the current one with the fixes of deploy/image/wireguard-go.patch. `make image` builds it.
"""

import gzip
import json
import os
import re
import tarfile

from tests.toolkit.cache import locked_cache
from tests.toolkit.debian_packages import unpacked
from tests.toolkit.lab import PROJECT

SUITES = {"old": "bookworm", "current": "trixie"}
SELECTED = os.environ.get("WM_TEST_WIREGUARD_GO")
_PROGRAM = "usr/bin/wireguard-go"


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
    if SELECTED:
        os.environ.update(environment_for(SELECTED))


def _root(version):
    return _from_image() if version == "image" else unpacked("wireguard-go", SUITES[version])


def _from_image():
    """Unpack the program from the image that `make image` has built last, and return the root directory."""
    line = (PROJECT / "dist/image-digests.txt").read_text().splitlines()[-1]
    file_name, _, image_id = line.split()
    root = PROJECT / "build/wireguard-go" / image_id.removeprefix("sha256:")
    with locked_cache("wireguard-go-image"):
        if not (root / _PROGRAM).exists():
            with tarfile.open(PROJECT / "dist" / file_name) as archive:
                (manifest,) = json.load(archive.extractfile("manifest.json"))
                with tarfile.open(fileobj=archive.extractfile(manifest["Layers"][0])) as layer:
                    layer.extract(_PROGRAM, root, filter="data")
    return root
