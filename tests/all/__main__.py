"""Runs all tests, or the parts whose names begin with the arguments: `make test-all [PARTS='…']`."""

import hashlib
import os
import subprocess
import sys
from pathlib import Path

from tests.all.parts import PART_MINUTES_MAX, PARTS
from tests.all.runner import run


def source_name():
    """Return the commit, followed by a hash of any uncommitted changes. Results hold only for the same name."""

    def git(*words):
        return subprocess.check_output(["git", "--no-optional-locks", "--git-dir=.git", "--work-tree=.", *words])

    untracked = map(Path, os.fsdecode(git("ls-files", "-zo", "--exclude-standard")).split("\0"))
    changes = git("diff", "HEAD") + b"".join(path.read_bytes() for path in untracked if path.suffix == ".py")
    return git("rev-parse", "HEAD").decode()[:12] + (f"-{hashlib.sha256(changes).hexdigest()[:8]}" if changes else "")


def main(prefixes):
    if unknown := [prefix for prefix in prefixes if not any(name.startswith(prefix) for name in PARTS)]:
        return f"no part begins with {unknown[0]}; choose from: {' '.join(PARTS)}"
    if os.geteuid() != 0 or not Path(".git").exists():
        return "these tests need namespaces and the earlier releases; run them as root in a git clone"
    parts = {name: command for name, command in PARTS.items() if name.startswith(prefixes or "")}
    try:
        return int(not run(parts, Path("build/test-all", source_name()), limit_s=60 * PART_MINUTES_MAX))
    except KeyboardInterrupt:
        return "interrupted; the same command resumes"


if __name__ == "__main__":
    sys.exit(main(tuple(sys.argv[1:])))
