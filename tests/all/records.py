"""Says which parts have passed on the source of a checkout.

A record is a file in git, so it reaches every clone, and each part has its own, so two machines do not conflict. It
holds a hash of all that the part depends on. Its commit is only for people, so a rebase outdates nothing.
"""

import json
import subprocess

from tests.toolkit.cache import digest, digest_of_files, git, source_files

RECORDS = "tests/all/passed"


def source_of(project, part):
    """Return a hash of the part's command and of its files as they are now."""
    return digest(part.command, digest_of_files(project, filter(part.depends_on, source_files(project))))


def clean_commit(project):
    """Return the commit, or None if anything but the records differs from it."""
    if git(project, "status", "--porcelain", "--untracked-files=normal", "--", f":!{RECORDS}"):
        return None
    return git(project, "rev-parse", "HEAD").strip()


def read(directory, name):
    path = directory / f"{name}.json"
    return json.loads(path.read_text()) if path.exists() else {}


def write(directory, name, result):
    directory.mkdir(parents=True, exist_ok=True)
    new = directory / f"{name}.new"
    new.write_text(json.dumps(result, indent=1) + "\n")
    new.replace(directory / f"{name}.json")


def changed_files(project, part, *, commit):
    """Return the part's files that differ from the commit, or nothing if this clone lacks the commit."""
    try:
        git(project, "rev-parse", "--quiet", "--verify", f"{commit}^{{commit}}")
    except subprocess.CalledProcessError:
        return []
    names = git(project, "diff", "--name-only", commit, "--", f":!{RECORDS}")
    names += git(project, "ls-files", "-o", "--exclude-standard", "--", f":!{RECORDS}")
    return list(filter(part.depends_on, names.splitlines()))
