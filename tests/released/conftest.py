"""The source of a release."""

import subprocess

import pytest

from tests.released.record import FOLDER
from tests.toolkit.lab import PROJECT


@pytest.fixture(scope="session")
def _sources(tmp_path_factory):
    return tmp_path_factory.mktemp("wm-releases")


@pytest.fixture
def old_source(request, _sources):
    """The packages of a release, from the history of this repository. Tests share them, and with them the bytecode."""
    source, commit = _sources / request.param, (FOLDER / request.param / "commit").read_text().strip()
    if not source.exists():
        archive = [
            "git",
            "-C",
            PROJECT,
            "archive",
            f"--prefix={source.name}/",
            commit,
            "weavemesh",
            "gossip",
            "ipam_crdt",
        ]
        packed = subprocess.run(archive, capture_output=True, check=False)
        if packed.returncode:
            pytest.skip(f"the history of this clone does not contain commit {commit}")
        subprocess.run(["tar", "-x", "-C", _sources], input=packed.stdout, check=True)
        (source / "weavemesh" / "version.txt").write_text(request.param)
        for folder in ("build", "deploy"):  # for `cni install`
            (source / folder).symlink_to(PROJECT / folder)
    return source
