"""Puts generated lists and tables into pages whose prose is written by hand."""

import re
from collections.abc import Iterable, Sequence


def replace_part(page: str, name: str, text: str) -> str:
    """Replace the lines between the part's marker and the next empty line."""
    marker = f"<!-- `make docs` generates the {name}. -->\n\n"
    before, found, rest = page.partition(marker)
    assert found, f"the page lacks the line {marker}"
    return before + marker + text + re.sub(r"\A(.+\n)*", "", rest)


def table(heads: Sequence[str], rows: Iterable[Iterable[str]]) -> str:
    rule = "|" + "---|" * len(heads) + "\n"
    return _row(heads) + rule + "".join(map(_row, rows))


def _row(cells: Iterable[str]) -> str:
    return f"| {' | '.join(cells)} |\n"
