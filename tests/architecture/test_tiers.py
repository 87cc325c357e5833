"""No test passes by omission: `make test-all` runs every file and refuses unexpected skips."""

import os
import re
import subprocess
import sys

import pytest
import yaml

from tests.all.parts import PARTS
from tests.toolkit.lab import PROJECT


def test_each_test_file_is_in_a_part():
    script = "unset MAKEFLAGS;" + ";".join(f"{part.command} --dry-run" for part in PARTS.values())
    named = {PROJECT / word for word in subprocess.check_output(["sh", "-ec", script], cwd=PROJECT, text=True).split()}
    assert not [path for path in PROJECT.glob("tests/**/test_*.py") if not (named - {PROJECT}) & {path, *path.parents}]


def test_each_part_runs_nightly():
    jobs = yaml.safe_load((PROJECT / ".github/workflows/nightly.yml").read_text())["jobs"]
    prefixes = tuple(" ".join(jobs["all"]["strategy"]["matrix"]["parts"]).split())
    assert not [name for name in PARTS if not name.startswith(prefixes)]


def test_ci_keeps_a_test_of_each_law_and_capability():
    section = (PROJECT / "CONTRIBUTING.md").read_text().split("### What CI must keep")[1].partition("##")[0]
    for name in re.findall(r"`(\w+)`(?:,| \|)", section.partition("|")[2]):
        text = min(PROJECT.glob(f"tests/*/test_{name}.py")).read_text()
        assert text.count("def test_") > text.count("@pytest.mark.long"), name
        assert not re.search(r"pytestmark = [^@(]*mark.long", text), name


@pytest.mark.slow
def test_only_an_expected_skip_is_accepted(tmp_path):
    for name, text in {
        "expected": "def test(): pytest.skip('needs a kernel without WireGuard')",
        "call": "def test(): pytest.skip('needs Docker')",
        "marker": "@pytest.mark.skip\ndef test(): pass",
        "module": "pytest.importorskip('wm_absent')",
    }.items():
        (tmp_path / f"test_{name}.py").write_text(f"import pytest\n{text}")
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "--continue-on-collection-errors", "--color=no"]
    environment = os.environ | {"WEAVEMESH_STRICT_SKIPS": "1", "PYTEST_ADDOPTS": "", "PYTHONPATH": str(PROJECT)}
    printed = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True).stdout
    assert "1 failed, 1 skipped, 2 errors" in printed
