"""Generates the tables of docs/reference/state.md from the declarations of the state files."""

import re
from collections.abc import Iterable, Sequence

from weavemesh.base import state_files
from weavemesh.base.state_file import StateFile


def with_current_tables(page: str) -> str:
    """The page, whose prose is written by hand, with new tables below its two markers."""
    page = _replace_table(page, "losses", [("file", "content", "without it"), *map(_loss, state_files.ALL)])
    heads = ("file", "format", "header", "copy", "urgent writes", "if the agent cannot read it")
    return _replace_table(page, "storage", [heads, *map(_storage, state_files.ALL)])


def _loss(file: StateFile) -> tuple[str, ...]:
    return f"`{file.name}`", file.content, file.without_it


def _storage(file: StateFile) -> tuple[str, ...]:
    if_unreadable = "it starts" if file.is_dispensable else "it does not start"
    return f"`{file.name}`", file.format.value, file.header.value, file.copy.value, file.urgency.value, if_unreadable


def _replace_table(page: str, name: str, rows: Sequence[Sequence[str]]) -> str:
    marker = f"<!-- `make docs` generates the table of {name} from weavemesh/base/state_files.py. -->\n\n"
    before, found, rest = page.partition(marker)
    assert found, f"the page lacks the line {marker}"
    after = re.sub(r"\A(\|.*\n)*", "", rest)
    heads, *body = rows
    rule = "|" + "---|" * len(heads) + "\n"
    return before + marker + _row(heads) + rule + "".join(map(_row, body)) + after


def _row(cells: Iterable[str]) -> str:
    return f"| {' | '.join(cells)} |\n"
