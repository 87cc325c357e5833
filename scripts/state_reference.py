"""Generates the list and the table of files in docs/internals/state.md from the declarations of the state files."""

import re
import textwrap
from collections.abc import Iterable
from pathlib import Path

from weavemesh.base import state_files
from weavemesh.base.state_file import StateFile

STATE_PAGE = Path(__file__).resolve().parents[1] / "docs" / "internals" / "state.md"
PAGE_WIDTH = 120
STORAGE_HEADS = ("file", "format", "header", "copy", "urgent writes", "if the agent cannot read it")


def state_page() -> str:
    """The page, whose prose is written by hand, with a new list and a new table below its two markers."""
    page = _replace_part(STATE_PAGE.read_text(), "list of files", "".join(map(_list_item, state_files.ALL)))
    rule = "|" + "---|" * len(STORAGE_HEADS) + "\n"
    table = _row(STORAGE_HEADS) + rule + "".join(map(_storage_row, state_files.ALL))
    return _replace_part(page, "table of storage", table)


def _list_item(file: StateFile) -> str:
    text = f"- **`{file.name}`** holds {file.content}. {file.without_it}"
    return textwrap.fill(text, PAGE_WIDTH, subsequent_indent="  ", break_on_hyphens=False) + "\n"


def _storage_row(file: StateFile) -> str:
    if_unreadable = "it starts" if file.is_dispensable else "it does not start"
    cells = f"`{file.name}`", file.format.value, file.header.value, file.copy.value, file.urgency.value, if_unreadable
    return _row(cells)


def _replace_part(page: str, name: str, text: str) -> str:
    """Replace the lines between the part's marker and the next empty line."""
    marker = f"<!-- `make docs` generates the {name} from weavemesh/base/state_files.py. -->\n\n"
    before, found, rest = page.partition(marker)
    assert found, f"the page lacks the line {marker}"
    return before + marker + text + re.sub(r"\A(.+\n)*", "", rest)


def _row(cells: Iterable[str]) -> str:
    return f"| {' | '.join(cells)} |\n"
