"""A part of `make test-all` counts as passed exactly on the source on which it has passed, in every clone."""

import shutil
import subprocess

import pytest

from tests.all.parts import EVERYTHING, Part
from tests.all.runner import report, run

pytestmark = pytest.mark.skipif(not shutil.which("git"), reason="needs git")

GUIDE, OTHER_GUIDE = "docs/guides/one.md", "docs/guides/other.md"
PARTS = {
    "all": Part("echo all >>build/ran", (EVERYTHING,)),
    "guide": Part("echo guide >>build/ran", ("tests/guide", GUIDE)),
    "plain": Part("echo plain >>build/ran", ()),
}


def commit(project, script=":"):
    script += "; git add -A; git -c user.name=wm -c user.email=wm@localhost commit -qm change"
    subprocess.run(["sh", "-ec", script], cwd=project, check=True)


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.delenv("WEAVEMESH_FIRST_SEED", raising=False)
    (project := tmp_path / "project").mkdir()
    files = f"product.py README.md {GUIDE} {OTHER_GUIDE} tests/guide/test.py"
    commit(
        project, f"git init -q; echo build >.gitignore; mkdir -p docs/guides tests/guide tests/toolkit; touch {files}"
    )
    return project


def ran(project):
    """Run PARTS, and return the names of those that were not left out."""
    assert run(project, PARTS, limit_s=200)
    log = project / "build/ran"
    names = log.read_text().split() if log.exists() else []
    log.unlink(missing_ok=True)
    return names


def test_a_fresh_clone_knows_what_has_passed_and_runs_the_rest(project, tmp_path, capsys):
    tested = subprocess.check_output(["git", "rev-parse", "--short=8", "HEAD"], cwd=project, text=True).strip()
    assert run(project, {"all": PARTS["all"]}, limit_s=200)
    commit(project)
    subprocess.run(["git", "clone", "-q", "--depth=1", f"file://{project}", clone := tmp_path / "clone"], check=True)
    capsys.readouterr()
    assert report(clone, PARTS) == {"passed", "not run"}
    assert f"all passed {tested} " in " ".join(capsys.readouterr().out.split())
    assert ran(clone) == ["guide", "plain"]
    assert report(clone, PARTS) == {"passed"} and ran(clone) == []


@pytest.mark.parametrize(
    ("change", "repeated"),
    [
        (f"echo >{OTHER_GUIDE}; echo >README.md", ["all"]),
        (f"echo >{GUIDE}", ["all", "guide"]),
        ("git mv tests/guide/test.py tests/guide/test_new.py", ["all", "guide"]),
        ("echo >tests/toolkit/new.py", list(PARTS)),
        ("chmod +x product.py", list(PARTS)),
        ("echo >unknown.cfg", list(PARTS)),
        ("rm tests/all/passed/plain.json; echo >README.md", ["all", "plain"]),
    ],
)
def test_a_change_repeats_the_parts_that_depend_on_it(project, change, repeated):
    ran(project)
    commit(project, change)
    assert ran(project) == repeated


def test_the_report_names_what_has_outdated_a_part(project, capsys):
    ran(project)
    (project / GUIDE).write_text("changed")
    assert report(project, PARTS) == {"passed", "outdated"}
    assert f"guide is outdated by {GUIDE}\n" in capsys.readouterr().out
    assert report(project, {"plain": Part("another command", ())}) == {"outdated"}


def test_a_run_with_uncommitted_changes_resumes_but_is_not_recorded(project):
    (project / "new.py").touch()
    assert ran(project) == list(PARTS) and ran(project) == []
    assert not (project / "tests/all/passed").exists()
    commit(project)
    assert "passed" not in report(project, PARTS)
    assert ran(project) == list(PARTS)


def test_a_part_whose_source_changes_while_it_runs_has_not_passed(project):
    assert not run(project, {"edit": Part("echo >>product.py", ())}, limit_s=200)
    assert not (project / "tests/all/passed").exists()


def test_the_callers_variables_select_no_tests(project, monkeypatch):
    for name in ("HOSTS", "WM_TEST_SOURCE", "PYTEST_ADDOPTS"):
        monkeypatch.setenv(name, "some")
    command = '! echo "$HOSTS $WM_TEST_SOURCE $PYTEST_ADDOPTS" | grep some'
    assert run(project, {"plain": Part(command, ())}, limit_s=200)


def test_a_failed_part_keeps_its_seed_and_counts_retries(project, capsys):
    flaky = "echo $WEAVEMESH_FIRST_SEED >>build/seeds; test -e build/once || ! echo 1 failed, 2 errors in 1s"
    good = "mkdir build/once && echo 3 passed, 2 skipped in 0.5s && echo starting again in a new guest"
    parts = {"flaky": Part(flaky, ()), "good": Part(good, ())}
    for has_passed, totals in ((False, ["3", "3", "2", "1"]), (True, ["3", "0", "2", "2"])):
        assert run(project, parts, limit_s=200) == has_passed
        assert capsys.readouterr().out.split()[-4:] == totals
    commit(project, "echo >product.py")
    run(project, {"flaky": parts["flaky"]}, limit_s=200)
    first, second, after_change = (project / "build/seeds").read_text().split()
    assert first == second != after_change


def test_a_part_that_hangs_is_stopped(project, capsys):
    assert not run(project, {"hung": Part("sleep 200", ())}, limit_s=0.1)
    assert "timed out" in capsys.readouterr().out
