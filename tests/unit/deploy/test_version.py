"""scripts/version.py tells the version of each kind of copy of the source."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from weavemesh import NEXT_RELEASE

pytestmark = pytest.mark.slow

PROJECT = Path(__file__).resolve().parents[3]
FILES = (
    ".gitattributes", "scripts/archived.txt", "scripts/version.py", "weavemesh/__init__.py",
    "weavemesh/base/__init__.py", "weavemesh/base/version.py",
)  # fmt: skip
ENVIRONMENT = {"PATH": os.environ["PATH"], "PYTHONDONTWRITEBYTECODE": "1"}


def git(folder, *words):
    command = ["git", "-c", "user.name=test", "-c", "user.email=test@localhost", *words]
    return subprocess.check_output(command, cwd=folder, env=ENVIRONMENT, stderr=subprocess.DEVNULL, text=True).strip()


def run(folder, *words, **variables):
    command = [sys.executable, "-S", folder / "scripts/version.py", *words]
    return subprocess.run(command, env=ENVIRONMENT | variables, capture_output=True, text=True, check=False)


def version(folder, *words, **variables):
    done = run(folder, *words, **variables)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.strip()


def commit(folder):
    git(folder, "add", ".")
    git(folder, "commit", "--allow-empty", "-m", "A change")
    return git(folder, "rev-parse", "HEAD")[:7]


@pytest.fixture
def checkout(tmp_path):
    """A repository with one commit."""
    if not shutil.which("git") or not (PROJECT / ".git").exists():
        pytest.skip("this source is no checkout of git")
    folder = tmp_path / "checkout"
    for name in FILES:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(PROJECT / name, folder / name)
    git(folder, "init")
    commit(folder)
    return folder


def test_a_build_between_releases_has_the_commit(checkout):
    git(checkout, "tag", "v9-experiment")
    short = commit(checkout)
    assert version(checkout) == f"{NEXT_RELEASE}.dev2+g{short}"
    (checkout / "notes").touch()
    (checkout / "scripts/version.py").chmod(0o755)
    assert version(checkout) == f"{NEXT_RELEASE}.dev2+g{short}"
    (checkout / "weavemesh/base/__init__.py").write_text("")
    assert version(checkout) == f"{NEXT_RELEASE}.dev2+g{short}.dirty"


def test_only_the_clean_commit_of_a_tag_is_the_release(checkout):
    git(checkout, "tag", "v70.1.0")
    assert version(checkout) == version(checkout, "--debian") == version(checkout, "--image") == "70.1.0"
    (checkout / "weavemesh/base/__init__.py").write_text("")
    assert re.fullmatch(r"70\.1\.1\.dev1\+g\w{7}\.dirty", version(checkout))
    short = commit(checkout)
    assert version(checkout) == f"70.1.1.dev2+g{short}"


@pytest.mark.parametrize("tag", [None, "v70.1.0"])
def test_copies_without_the_history_know_their_commit(checkout, tmp_path, tag):
    short = commit(checkout)
    if tag:
        git(checkout, "tag", "-am", "The release", tag)
    git(tmp_path, "clone", "--depth=1", checkout.as_uri(), "shallow")
    git(checkout, "archive", "-o", tmp_path / "source.zip", "HEAD")
    shutil.unpack_archive(tmp_path / "source.zip", tmp_path / "archive")
    wanted = tag[1:] if tag else f"{NEXT_RELEASE}.dev0+g{short}"
    assert version(tmp_path / "shallow") == version(tmp_path / "archive") == wanted


def test_a_plain_copy_does_not_take_the_version_of_a_repository_around_it(checkout):
    git(checkout, "tag", "v70.1.0")
    copy = shutil.copytree(checkout, checkout / "copy", ignore=shutil.ignore_patterns(".git", "copy"))
    assert version(copy) == f"{NEXT_RELEASE}.dev0+unknown"
    (copy / "PKG-INFO").write_text("Name: weavemesh\nVersion: 3.1.4\n")
    assert version(copy) == "3.1.4", "an sdist"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_the_checkout_of_another_user_is_read_and_not_changed(checkout):
    wanted = version(checkout)
    subprocess.run(["chown", "-R", "12345", checkout], check=True)
    assert version(checkout) == wanted
    assert {path.stat().st_uid for path in checkout.rglob("*")} == {12345}


def test_without_git_it_says_why_the_commit_is_unknown(checkout):
    done = run(checkout, PATH="/none")
    assert done.stdout == f"{NEXT_RELEASE}.dev0+unknown\n"
    assert "git cannot tell the version" in done.stderr


@pytest.mark.parametrize(
    ("given", "debian", "image"),
    [
        ("0.2.0.dev123+g1a2b3c4", "0.2.0~dev123+g1a2b3c4", "0.2.0-dev.123.g1a2b3c4"),
        ("1.10.0rc2", "1.10.0~rc2", "1.10.0-rc.2"),
        ("1.10.0+dev.src", "1.10.0+dev.src", "1.10.0-dev.src"),
    ],
)
def test_the_variable_sets_the_version_in_all_forms(given, debian, image):
    forms = [version(PROJECT, *words, WEAVEMESH_BUILD_VERSION=given) for words in ([], ["--debian"], ["--image"])]
    assert forms == [given, debian, image]


@pytest.mark.parametrize("given", ["v0.2.0", "0.2", "0.02.0", "0.2.0\n", "0.2.0-dev.1", "0.2.0+" + "x" * 59])
def test_what_pip_would_rewrite_or_agents_would_refuse_is_no_version(given):
    done = run(PROJECT, WEAVEMESH_BUILD_VERSION=given)
    assert (done.returncode, done.stdout) == (1, "")
    assert "Write it like 0.2.0" in done.stderr


def test_the_manifests_and_the_chart_name_the_next_release():
    pattern = r"(?:^(?:version|appVersion): |weavemesh/weavemesh:)(\S+)"
    texts = (path.read_text() for path in (PROJECT / "deploy/kubernetes").rglob("*.yaml"))
    assert {named for text in texts for named in re.findall(pattern, text, re.MULTILINE)} == {NEXT_RELEASE}
