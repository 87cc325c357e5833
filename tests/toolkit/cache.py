"""Keeps downloaded programs and the results of builds between test runs."""

import fcntl
import hashlib
import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

_BUILDS_MAX = 3
"""Number of results to keep under one name, so that several checkouts can work side by side."""


@contextmanager
def locked_cache(name):
    """Yield the cache directory. Other processes that use the same name wait until the block ends."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "weavemesh")
    cache.mkdir(parents=True, exist_ok=True)
    with open(cache / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield cache


def built_once(name, build, *, inputs):
    """Return a directory that `build(directory)` has filled, now or for the same inputs. Do not change its content.

    The directory gets its final name only after the build, so an interrupted build is never used.
    """
    with locked_cache(name) as cache:
        builds = cache / "built" / name
        result, unfinished = builds / digest(*inputs), builds / "unfinished"
        if not result.exists():
            _remove(unfinished)
            unfinished.mkdir(parents=True)
            build(unfinished)
            unfinished.rename(result)
        os.utime(result)
        _remove(unfinished)
        for old in sorted(builds.iterdir(), key=lambda path: path.stat().st_mtime_ns)[:-_BUILDS_MAX]:
            # An interrupted removal must not leave half a result under a valid name either.
            _remove(old.rename(unfinished))
    return result


def digest(*values):
    return hashlib.sha256(repr(values).encode()).hexdigest()[:16]


def digest_of_files(directory, names):
    """Return a hash of the names, contents and executable bits of these files."""
    paths = {str(name): Path(directory, name) for name in sorted(names)}
    return digest(
        *(
            (name, hashlib.sha256(path.read_bytes()).hexdigest(), bool(path.stat().st_mode & 0o100))
            for name, path in paths.items()
        )
    )


def git(project, *arguments):
    # With --git-dir, git also reads a checkout of another user, as in `sudo make`.
    command = ["git", "--no-optional-locks", "--git-dir=.git", "--work-tree=.", *arguments]
    return subprocess.check_output(command, cwd=project, text=True)


def source_files(project):
    """Return the names of all files that git tracks or would add, except the records of `make test-all`."""
    listed = git(project, "ls-files", "-zco", "--exclude-standard", "--", ":!tests/all/passed")
    return sorted(name for name in set(listed.split("\0")) if (project / name).is_file())


def _remove(directory):
    # A build that was killed may have left something mounted.
    subprocess.run(["rm", "-rf", "--one-file-system", directory], check=True)
