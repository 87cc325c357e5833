"""Each test file runs in a guest of its own. The results are added up, and one failure fails the run."""

import subprocess
import sys

import pytest

from tests.toolkit.lab import PROJECT

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("kernel")]

ALONE = """
def test_no_other_file_has_run_here():
    open("/run/wm-was-here", "x").close()
"""


def run(directory, **files):
    paths = [directory / f"{name}.py" for name in files]
    for path, text in zip(paths, files.values(), strict=True):
        path.write_text(text)
    command = [sys.executable, "-m", "tests.vm.files", *paths]
    done = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout.splitlines()


def test_each_file_has_its_own_guest(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    status, lines = run(tmp_path, test_a=ALONE, test_b=ALONE, test_c=ALONE)
    assert (status, len(lines)) == (0, 4), lines
    assert lines[-1].startswith("3 passed in ")


def test_selected_tests_of_one_file_share_a_guest(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    path = tmp_path / "test_a.py"
    path.write_text("def test_one(): pass\ndef test_two(): pass\ndef test_omitted(): assert False")
    command = [sys.executable, "-m", "tests.vm.files", f"{path}::test_one", f"{path}::test_two"]
    assert subprocess.check_output(command, cwd=PROJECT, text=True).startswith(f"[1/1] {path}: 2 passed in ")


def test_a_failure_is_shown_and_fails_the_run(tmp_path):
    status, lines = run(tmp_path, test_a=ALONE, test_b=f"{ALONE}\ndef test_fails(): assert 1 == 2")
    assert status == 1
    assert any("assert 1 == 2" in line for line in lines)
    assert lines[-2] == f"These files failed: {tmp_path}/test_b.py"
    assert lines[-1].startswith("1 failed, 2 passed in ")
