"""The roots of Debian, each made when a test first needs it."""

import os
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path

import pytest

from tests.platforms.debian import boot, copy_project, make_root
from tests.platforms.releases import publishing
from tests.toolkit.cache import built_once, git


@pytest.fixture(scope="session")
def roots():
    """The root of a release. Its copy of the repository has the sdist in dist/, and the wheel built from that."""
    if os.geteuid() != 0:
        pytest.skip("needs root: namespaces")
    with tempfile.TemporaryDirectory(prefix="wm") as folder:
        project = copy_project(Path(folder, "project"))

        def build(output):
            command = [sys.executable, "-m", "build", "--quiet", "--no-isolation", "--outdir", output]
            # A build leaves files in its source, which hosts must not have on the first run only.
            subprocess.run(command, cwd=shutil.copytree(project, Path(folder, "building")), check=True)

        inputs = git(project, "rev-parse", "HEAD"), sys.version, os.environ.get("WEAVEMESH_BUILD_VERSION")
        shutil.copytree(built_once("wheel", build, inputs=inputs), project / "dist")
        yield cache(lambda release: make_root(release, Path(folder, str(release)), project=project))


@pytest.fixture
def hosts(roots, release):
    """Two fresh hosts with the test's parameter `release`."""
    with boot(roots(release)) as hosts:
        yield hosts


@pytest.fixture(scope="session")
def publisher():
    if shutil.which("gpg") is None:
        pytest.skip("needs gpg, which signs the releases")
    with (
        tempfile.TemporaryDirectory(prefix="wm") as folder,
        publishing(copy_project(Path(folder, "project")), Path(folder)) as publisher,
    ):
        yield publisher
