"""The images, built once: for this machine's processor, and for the other one if QEMU can run its programs.

WEAVEMESH_TEST_IMAGES=dist tests the image that `make image` has built instead.
"""

import json
import os
import platform
import shutil
import subprocess
import tarfile
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.toolkit.lab import PROJECT

MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
VERSION, TAG = "9.8.7.dev6+test", "9.8.7-dev.6.test"
REPOSITORY = "registry.example.org/net/weavemesh"
GIVEN = os.environ.get("WEAVEMESH_TEST_IMAGES")


@dataclass(frozen=True)
class Image:
    """One image, and what image-digests.txt says about it."""

    architecture: str
    version: str
    """That of its label."""
    archive: Path
    name: str
    names: list[str]
    """All that the archive has. `make image` adds that of the manifest in the source."""
    digest: str
    id: str
    root: Path
    """Its files."""
    config: dict

    @property
    def emulator(self):
        """The program that runs its programs here, or None if they need none."""
        return _emulator(self.architecture)


def _emulator(architecture):
    machine = MACHINES[architecture]
    return None if machine == platform.machine() else f"/usr/bin/qemu-{machine}"


def _can_run(architecture):
    return _emulator(architecture) is None or shutil.which(_emulator(architecture)) is not None


@pytest.fixture(scope="session")
def built():
    """The output folder of build.sh."""
    if os.geteuid() != 0:
        pytest.skip("needs root: the image is built in a chroot")
    if GIVEN:
        yield Path(GIVEN).resolve()
        return
    with TemporaryDirectory(prefix="wm-image-") as folder:
        done = subprocess.run(
            ["sh", PROJECT / "deploy/image/build.sh", folder, *filter(_can_run, MACHINES)],
            env={**os.environ, "WEAVEMESH_BUILD_VERSION": VERSION, "IMAGE": REPOSITORY},
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
        yield Path(folder)


@pytest.fixture(scope="session")
def images(built):
    """By architecture."""
    lines = [line for line in (built / "image-digests.txt").read_text().splitlines() if not line.startswith("#")]
    with TemporaryDirectory(prefix="wm-image-") as roots:
        found = [_unpack(built, line, Path(roots, str(number))) for number, line in enumerate(lines)]
        if not GIVEN:
            for image in found:
                assert image.names == [image.name] == [f"{REPOSITORY}:{TAG}"]
                assert image.version == VERSION
                assert image.archive.name == f"weavemesh-image-{TAG}-{image.architecture}.tar"
        yield {image.architecture: image for image in found}


@pytest.fixture(
    scope="session", params=[pytest.param(name, marks=[pytest.mark.long] * bool(_emulator(name))) for name in MACHINES]
)
def image(request, images):
    if not _can_run(request.param):
        pytest.skip("needs the package qemu-user")
    if GIVEN and request.param not in images:
        pytest.skip(f"{GIVEN} has no image for {request.param}")
    return images[request.param]


def _unpack(built, line, root):
    """The image that a line of image-digests.txt names."""
    file, reference, image_id = line.split()
    name, digest = reference.split("@")
    with tarfile.open(built / file) as archive:
        (manifest,) = json.load(archive.extractfile("manifest.json"))
        config = json.load(archive.extractfile(manifest["Config"]))
        for layer in manifest["Layers"]:
            with tarfile.open(fileobj=archive.extractfile(layer)) as files:
                files.extractall(root, filter="fully_trusted")
    version = config["config"]["Labels"]["org.opencontainers.image.version"]
    names = manifest["RepoTags"]
    return Image(config["architecture"], version, built / file, name, names, digest, image_id, root, config)
