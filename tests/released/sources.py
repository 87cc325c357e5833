"""Unpacks the source of a release from the history of this repository."""

import subprocess

import pytest

from tests.released.record import FOLDER
from tests.toolkit.lab import PROJECT


def source_of(release, parent):
    """Return the directory in `parent` that has the release's packages. Skips the test if the clone lacks them."""
    source, commit = parent / release, (FOLDER / release / "commit").read_text().strip()
    if not source.exists():
        archive = ["git", "-C", PROJECT, "archive", f"--prefix={release}/", commit, "weavemesh", "gossip", "ipam_crdt"]
        packed = subprocess.run(archive, capture_output=True, check=False)
        if packed.returncode:
            pytest.skip(f"the history of this clone does not contain commit {commit}")
        subprocess.run(["tar", "-x", "-C", parent], input=packed.stdout, check=True)
        (source / "weavemesh" / "version.txt").write_text(release)
        for folder in ("build", "deploy"):  # for `cni install`
            (source / folder).symlink_to(PROJECT / folder)
    return source
