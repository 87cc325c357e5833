"""Tests that a node's previous state is archived completely and privately, and that old archives are pruned."""

from pathlib import Path

import pytest

from weavemesh.agent import fresh_start
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.cli.shared.removal import refuse_foreign_files


def names(directory):
    return sorted(entry.name for entry in directory.iterdir())


def test_the_last_three_states_are_kept_privately(tmp_path):
    with StateDirectory.open(tmp_path) as folder:
        for number in range(1, 12):
            folder.write(state_files.RING, b"ring %d" % number)
            fresh_start.request(tmp_path)
            refuse_foreign_files(tmp_path)
            kept = fresh_start.set_aside(folder)
    assert names(tmp_path) == ["former", "lock"] and names(kept.parent) == ["10", "11", "9"]
    assert (kept / "ring").read_bytes().endswith(b"ring 11")
    assert kept.stat().st_mode & 0o777 == kept.parent.stat().st_mode & 0o777 == 0o700


def test_the_next_start_finishes_an_interrupted_attempt(tmp_path, monkeypatch):
    rename = Path.rename

    def fail_after_one_file(path, target):
        if names(target.parent):
            raise OSError(5, "Input/output error")
        return rename(path, target)

    with StateDirectory.open(tmp_path) as folder:
        folder.write(state_files.RING, b"ring")
        fresh_start.request(tmp_path)
        with monkeypatch.context() as patch:
            patch.setattr(Path, "rename", fail_after_one_file)
            with pytest.raises(UserError):
                fresh_start.set_aside(folder)
        assert fresh_start.is_requested(tmp_path)
        assert names(fresh_start.set_aside(folder)) == ["ring", "ring.copy"]
    assert not fresh_start.is_requested(tmp_path)
