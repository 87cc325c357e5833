"""Runs the parts that have not passed on this source, or prints which have: python -m tests.all run|status [PART…]

A PART is the beginning of a name. Without one, all parts are meant.
"""

import os
import sys

from tests.all.parts import PART_MINUTES_MAX, PARTS, PROJECT
from tests.all.records import RECORDS
from tests.all.runner import report, run
from tests.toolkit.cache import git


def main(verb="", *prefixes):
    if verb not in ("run", "status"):
        return __doc__
    if unknown := [prefix for prefix in prefixes if not any(name.startswith(prefix) for name in PARTS)]:
        return f"no part begins with {unknown[0]}; choose from: {' '.join(PARTS)}"
    if not (PROJECT / ".git").exists():
        return "these tests need the commits of this source and of the earlier releases; use a git clone"
    parts = {name: part for name, part in PARTS.items() if name.startswith(prefixes or "")}
    if verb == "status":
        return _status(parts)
    if os.geteuid() != 0:
        return "these tests need namespaces; run them as root"
    try:
        return int(not run(PROJECT, parts, limit_s=60 * PART_MINUTES_MAX))
    except KeyboardInterrupt:
        return "interrupted; the same command resumes"
    finally:
        if git(PROJECT, "status", "--porcelain", "--", RECORDS):
            print(f"Commit {RECORDS}, so that other clones know these results.")


def _status(parts):
    if report(PROJECT, parts) != {"passed"}:
        return "not every part has passed on this source; `make test-all` runs the others"
    print("Every part" if parts == PARTS else "Each of these parts", "has passed on this source.")
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
