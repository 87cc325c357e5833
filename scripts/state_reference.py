"""Generates the list and the table of files in docs/internals/state.md from the declarations of the state files."""

import textwrap
from pathlib import Path

from scripts.generated_parts import replace_part, table
from weavemesh.base import state_files
from weavemesh.base.state_file import StateFile

STATE_PAGE = Path(__file__).resolve().parents[1] / "docs" / "internals" / "state.md"
SOURCE = "from weavemesh/base/state_files.py"
PAGE_WIDTH = 120
STORAGE_HEADS = ("file", "format", "header", "copy", "urgent writes", "if the agent cannot read it")


def state_page() -> str:
    """The page, whose prose is written by hand, with a new list and a new table below its two markers."""
    page = replace_part(STATE_PAGE.read_text(), f"list of files {SOURCE}", "".join(map(_list_item, state_files.ALL)))
    return replace_part(page, f"table of storage {SOURCE}", table(STORAGE_HEADS, map(_storage_row, state_files.ALL)))


def _list_item(file: StateFile) -> str:
    text = f"- **`{file.name}`** holds {file.content}. {file.without_it}"
    return textwrap.fill(text, PAGE_WIDTH, subsequent_indent="  ", break_on_hyphens=False) + "\n"


def _storage_row(file: StateFile) -> tuple[str, ...]:
    if_unreadable = "it starts" if file.is_dispensable else "it does not start"
    return f"`{file.name}`", file.format.value, file.header.value, file.copy.value, file.urgency.value, if_unreadable
