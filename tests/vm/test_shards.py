"""Several guests share a run of tests: each test runs once, and a failure in any guest fails the run."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.toolkit.lab import PROJECT
from tests.toolkit.shards import files_of_shard

SIZES = {"a/large": 6, "a/medium": 3, "a/small": 2, "a/tiny": 1, "b/one": 2, "b/other": 2}
FILES = [Path(name) for name, size in SIZES.items() for _ in range(size)]


@pytest.mark.parametrize("count", [1, 2, 3, 7])
def test_each_file_is_in_one_shard(count):
    files = [file for number in range(1, count + 1) for file in files_of_shard(FILES, number, count)]
    assert sorted(files) == sorted(set(FILES))


def test_each_directory_is_divided_evenly():
    assert files_of_shard(FILES, 1, 2) == {Path("a/large"), Path("b/one")}


@pytest.mark.root
@pytest.mark.usefixtures("kernel")
def test_two_guests_run_one_file_each_and_a_failure_in_one_counts(tmp_path):
    (tmp_path / "test_first.py").write_text("def test_passes(): pass")
    (tmp_path / "test_second.py").write_text("def test_fails(): assert False")
    words = ["-q", "--color=no", "-p", "tests.conftest", str(tmp_path)]
    command = [sys.executable, "-m", "tests.vm", "pytest", "--guests=2", "--", *words]
    done = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, check=False)
    assert sorted(re.findall(r"(1 \w+), 1 deselected", done.stdout)) == ["1 failed", "1 passed"], done
    assert done.returncode == 1
