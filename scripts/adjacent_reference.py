"""Generates the list in docs/internals/releasing.md of what exists only for the adjacent release, from comments."""

import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

from scripts.generated_parts import replace_part

PROJECT = Path(__file__).resolve().parents[1]
RELEASING_PAGE = PROJECT / "docs" / "internals" / "releasing.md"
SOURCE = ("weavemesh", "gossip", "ipam_crdt", "deploy")
PAGE_WIDTH = 120

_MARKED = re.compile(r"While (\d+\.\d+\.\d+) is adjacent, .*")
_LINE_COMMENTS = re.compile(r"(?m)(?:^[ \t]*(?:#|//).*\n)+")
_COMMENT_SIGNS = re.compile(r"(?m)^[ \t]*(?:#|//|\*(?!/))")
_PARAGRAPH_END = re.compile(r'\n\s*\n|"""|/\*|\*/')


def paragraphs(*directories: str) -> Iterator[tuple[str, str]]:
    """Yield the file and the text of each paragraph of a comment or docstring, and of the code between them."""
    for path in sorted(path for directory in directories for path in (PROJECT / directory).rglob("*")):
        if path.is_file() and path.suffix not in (".md", ".pyc") and path.name != "version.txt":
            apart = _LINE_COMMENTS.sub(r"\n\g<0>\n", path.read_text(errors="replace"))
            for paragraph in _PARAGRAPH_END.split(_COMMENT_SIGNS.sub("", apart)):
                yield str(path.relative_to(PROJECT)), " ".join(paragraph.split())


def marked() -> Iterator[tuple[str, str, str]]:
    """Yield the file, the release and the text of each comment about the adjacent release, to its paragraph's end."""
    for file, paragraph in paragraphs(*SOURCE, "tests/toolkit"):
        if match := _MARKED.search(paragraph):
            yield file, match[1], match[0]


def releasing_page() -> str:
    """The page, whose prose is written by hand, with a new list below its marker."""
    items = (
        textwrap.fill(f"- `{file}`: {text}", PAGE_WIDTH, subsequent_indent="  ", break_on_hyphens=False) + "\n"
        for file, _, text in marked()
    )
    return replace_part(RELEASING_PAGE.read_text(), "list from the comments in the source", "".join(items))
