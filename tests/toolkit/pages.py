"""Reads the code blocks of the documentation, and compares the output that they show with real output."""

import re
from collections import Counter
from typing import Final

from msgspec import Struct

from tests.toolkit.lab import PROJECT

_HEADING_OR_BLOCK: Final = re.compile(
    r"^#+ (?P<heading>[^\n]+)$|^(?P<indent> *)```(?P<language>\w*)\n(?P<text>.*?)^ *```$", re.MULTILINE | re.DOTALL
)
_PROMPT: Final = re.compile(r"([a-z][a-z0-9]*)[#$] (.+)")
_CONTINUED: Final = ("|", "\\", "&&")
_PROGRESS: Final = re.compile(r"^  .+ …\n", re.MULTILINE)
"""In a terminal, `weavemesh up` names the steps that take long."""

INVITATION: Final = "wmi1-…"
"""On a page, it stands for the invitation that an earlier command has printed."""

ADMIN_KEY: Final = "wma1-…"
"""Likewise, for a public admin key with its revision."""

_VARYING: Final = (
    r"wmi1-[\w…]+",
    r"wma1-[\w…@]+",
    r"\b[a-z2-7]{16}\b",  # the name of a peer
    r"(?<=fingerprint )\w+",
    r"(?<=revision )\d{13}",
    r"\b\d+(?:\.\d+){3}(?::\d+)?",  # an IPv4 address, perhaps with a port
    r"\bfd[0-9a-f]{2}:[0-9a-f:]+",
    r"\b(?:\d{4}-\d\d-\d\d )?\d\d:\d\d:\d\d\b",
    r"\b[\d.]+ (?:ms|s|min|h|d)\b(?: \d+ (?:s|min|h)\b)?",
    r"(?<=WireGuard, )(?:kernel|userspace \(wireguard-go\))",
)
"""Values that differ from run to run, or from machine to machine."""


class Command(Struct, frozen=True):
    """One command of a block."""

    host: str | None
    """The name in its prompt, such as host1 in `host1# ls`. None if it has no prompt."""
    line: str
    output: str
    """What the page shows below it. `...` stands for any text."""

    def shows(self, printed: str, *varying: str) -> bool:
        """Whether the page shows this output, or none at all.

        The width of spaces does not count. Nor do addresses, times, names of peers, and matches of `varying`.
        """
        parts = [re.escape(_general(part, varying)) for part in self.output.split("...")]
        return not self.output or bool(re.fullmatch(".*".join(parts), _general(printed, varying), re.DOTALL))


class Block(Struct, frozen=True):
    """One code block."""

    page: str
    """The path from the project's folder."""
    heading: str
    """The nearest one above it, of any level."""
    number: int
    """Among the blocks under this heading, from 1."""
    language: str
    text: str

    def commands(self) -> list[Command]:
        """Its commands. In a block with prompts, the lines without one are output."""
        lines = self.text.splitlines()
        has_prompts = bool(_PROMPT.fullmatch(lines[0]))
        commands: list[tuple[str | None, list[str], list[str]]] = []
        for line in lines:
            if commands and commands[-1][1][-1].endswith(_CONTINUED):
                commands[-1][1].append(line)
            elif not has_prompts:
                commands.append((None, [line], []))
            elif prompt := _PROMPT.fullmatch(line):
                commands.append((prompt[1], [prompt[2]], []))
            else:
                commands[-1][2].append(line)
        return [Command(host, "\n".join(typed), "\n".join(output)) for host, typed, output in commands]


def blocks(page: str, heading: str | None = None) -> list[Block]:
    """The blocks of a page, such as docs/guides/docker.md, or those under one heading. LookupError if it has none."""
    found = []
    current, counts = "", Counter[str]()
    for match in _HEADING_OR_BLOCK.finditer((PROJECT / page).read_text()):
        if match["heading"]:
            current = match["heading"]
        elif heading in (None, current):
            counts[current] += 1
            text = re.sub(f"^{match['indent']}", "", match["text"], flags=re.MULTILINE)
            found.append(Block(page, current, counts[current], match["language"], text))
    if heading and not found:
        raise LookupError(f"{page} has no code block under the heading {heading!r}")
    return found


class Clipboard:
    """Carries an invitation or an admin key from the command that prints it to the commands that use it."""

    def __init__(self) -> None:
        self._texts = {INVITATION: INVITATION, ADMIN_KEY: ADMIN_KEY}

    def copy(self, printed: str) -> None:
        for placeholder in self._texts:
            if match := re.search(rf"{placeholder[:-1]}[\w@]+", printed):
                self._texts[placeholder] = match[0]

    def paste(self, line: str) -> str:
        for placeholder, text in self._texts.items():
            line = line.replace(placeholder, text)
        return line


def _general(text: str, varying: tuple[str, ...]) -> str:
    """The text without what may differ."""
    text = "\n".join(" ".join(line.split()) for line in _PROGRESS.sub("", text).strip().splitlines())
    for number, pattern in enumerate((*varying, *_VARYING)):
        text = re.sub(pattern, f"<{number}>", text)
    return text
