"""Unpacks the source of a release from the history of this repository."""

import subprocess

import pytest

from tests.released.record import FOLDER
from tests.toolkit.lab import PROJECT

_NEEDED_BY_THE_FIRST = """
import ctypes, os, signal

def _syscall(number, *arguments):
    if (result := ctypes.CDLL(None, use_errno=True).syscall(number, *arguments)) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result

os.MFD_CLOEXEC = 1
os.memfd_create = lambda name, flags: ctypes.CDLL(None).memfd_create(name.encode(), flags)
os.pidfd_open = lambda pid, flags=0: _syscall(434, pid, flags)
signal.pidfd_send_signal = lambda descriptor, number: _syscall(424, descriptor, int(number), None, 0)
"""
"""0.1.0 uses functions that many builds of Python lack."""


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
        if release == "0.1.0":
            with (source / "weavemesh" / "__init__.py").open("a") as file:
                file.write(_NEEDED_BY_THE_FIRST)
        for folder in ("build", "deploy"):  # for `cni install`
            (source / folder).symlink_to(PROJECT / folder)
    return source
