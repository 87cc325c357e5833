"""Asks the user before a command does something that is hard to undo."""

import sys

from weavemesh.base.errors import UserError


def confirm(*, remedy: str) -> None:
    """Return if the user answers yes. Otherwise, and if the input has ended, raise UserError with this remedy."""
    print("go on? [yes/no] ", end="", file=sys.stderr, flush=True)
    answer = sys.stdin.readline() if sys.stdin else ""
    if not answer:
        print(file=sys.stderr)
    if answer.strip().lower() not in ("y", "yes"):
        raise UserError("nothing was changed", remedy=remedy)
