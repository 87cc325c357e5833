"""Asks the user for confirmation before a command does something that is hard to undo."""

import sys
from collections.abc import Iterable

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.cli.shared.render import print_note

_ANSWER_CHARACTERS_MAX = 1024


def confirm(warnings: Iterable[str], *, remedy: str = "to go on, answer yes or add --yes") -> None:
    """Print the warnings and ask for confirmation. Raises UserError on any answer but yes, and at end of input."""
    for warning in warnings:
        print_note(printable(warning))
    print("go on? [yes/no] ", end="", file=sys.stderr, flush=True)
    answer = sys.stdin.readline(_ANSWER_CHARACTERS_MAX) if sys.stdin else ""
    if not answer:
        print(file=sys.stderr)
    if answer.strip().lower() not in ("y", "yes"):
        raise UserError("nothing was changed", remedy=remedy)
