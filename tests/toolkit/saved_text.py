"""The ways in which Windows, PowerShell and editors save the same text."""

import codecs
from collections.abc import Callable


def _crlf(text: str) -> str:
    return text.replace("\n", "\r\n")


WAYS: dict[str, Callable[[str], bytes]] = {
    "utf-8": str.encode,
    "utf-8 with a mark": lambda text: text.encode("utf-8-sig"),
    "two marks": lambda text: codecs.BOM_UTF8 + text.encode("utf-8-sig"),
    "crlf": lambda text: _crlf(text).encode(),
    "crlf converted twice": lambda text: _crlf(_crlf(text)).encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),
    "notepad": lambda text: _crlf(text).encode("utf-8-sig"),
    "powershell": lambda text: codecs.BOM_UTF16_LE + _crlf(text).encode("utf-16-le"),
    "utf-16-be with a mark": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "utf-16-le": lambda text: text.encode("utf-16-le"),
    "utf-16-be": lambda text: text.encode("utf-16-be"),
    "utf-32 with a mark": lambda text: text.encode("utf-32"),
    "utf-32-be": lambda text: text.encode("utf-32-be"),
    "ctrl-z": lambda text: _crlf(text).encode() + b"\x1a",
}
STORED_WAYS = {**WAYS, "windows-1252": lambda text: _crlf(text).encode("cp1252")}
"""The ways that are accepted for a host's own files, such as its options and its secret."""
