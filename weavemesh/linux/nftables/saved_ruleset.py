"""Reads the files from which the host loads its nftables ruleset, for what they do to our tables."""

import glob
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from msgspec import Struct

from weavemesh.linux.claims import PREFIX

MAIN_FILES: Final = (
    "/etc/nftables.conf",
    "/etc/sysconfig/nftables.conf",
    "/etc/nftables/rules/main.nft",
    "/etc/nftables.nft",
)
"""The files that the nftables service loads on Debian, RHEL, openSUSE and Alpine."""
FILES_MAX: Final = 1000
"""Maximum number of files to follow. Links can give a file that includes itself ever new names."""
_INCLUDE: Final = re.compile(r'^[^#\n]*?\binclude\s+"([^"\n]+)"', re.MULTILINE)
_OUR_TABLE: Final = re.compile(rf"\b(inet|bridge|netdev)\s+{PREFIX}")
_OTHER_TABLE: Final = re.compile(rf"^[ \t]*(?:add )?table +((?:\w+ +)?(?!{PREFIX})[\w./-]+) *(?:{{|$)", re.MULTILINE)
_FLUSH: Final = re.compile(r"^[ \t]*flush[ \t]+ruleset\b(?![ \t]+(?:ip|arp))", re.MULTILINE)
_STRING_OR_COMMENT: Final = re.compile(r'"[^"]*"|#.*')

Lines = tuple[tuple[int, int], ...]
"""Ranges of line numbers, each with its first and last line."""


class RulesetFile(Struct, frozen=True, kw_only=True):
    version: tuple[int, ...]
    includes: tuple[str, ...]
    flushes: bool
    tables: tuple[str, ...]
    """The operator's tables, such as `inet filter`."""
    our_lines: Lines
    has_netdev_tables: bool
    """True if some of our tables in the file have chains that are bound to our interfaces."""


class SavedRuleset:
    """The main files and all that they include. A file is read again only after it has changed."""

    def __init__(self, root: str) -> None:
        """`root` is the path of the host's root directory, without a final slash."""
        self._root = root
        self.files: dict[str, RulesetFile] = {}

    def read(self) -> None:
        """Update `files`, whose keys are paths on the host. This call blocks."""
        files: dict[str, RulesetFile] = {}
        paths = list(MAIN_FILES)
        while paths and len(files) < FILES_MAX:
            path = paths.pop()
            if path not in files and (file := self._read(path)):
                files[path] = file
                paths += (match for pattern in file.includes for match in self._expand(pattern, beside=path))
        self.files = dict(sorted(files.items()))

    def _read(self, path: str) -> RulesetFile | None:
        location = Path(self._root + path)
        try:
            if not location.is_file():
                return None
            status = location.stat()
            version = status.st_ino, status.st_size, status.st_ctime_ns
            if (known := self.files.get(path)) and known.version == version:
                return known
            text = location.read_text(encoding="utf-8", errors="replace")
        except OSError:
            return None
        return RulesetFile(
            version=version,
            includes=tuple(_INCLUDE.findall(text) if "include" in text else ()),
            flushes=_FLUSH.search(text) is not None,
            tables=tuple(_OTHER_TABLE.findall(text)),
            our_lines=_our_lines(text) if PREFIX in text else (),
            has_netdev_tables=f"\ntable netdev {PREFIX}" in f"\n{text}",
        )

    def _expand(self, pattern: str, *, beside: str) -> Iterator[str]:
        # Depending on its version, nft looks for a relative path in /etc or beside the file.
        for directory in ("/etc", os.path.dirname(beside)):
            for match in glob.glob(glob.escape(self._root) + os.path.join(directory, pattern)):
                yield os.path.normpath(match.removeprefix(self._root))


def _our_lines(text: str) -> Lines:
    """Return the statements and blocks that name our tables. Those with only blank lines between them are merged."""
    ranges: list[tuple[int, int]] = []
    depth, is_adjacent = 0, False
    for number, line in enumerate(text.split("\n"), start=1):
        code = _STRING_OR_COMMENT.sub("", line)
        if depth > 0 or _OUR_TABLE.search(code):
            first = ranges.pop()[0] if is_adjacent else number
            ranges.append((first, number))
            depth, is_adjacent = depth + code.count("{") - code.count("}"), True
        elif line.strip():
            is_adjacent = False
    return tuple(ranges)
