"""Turns the bytes of a user's file into text."""

import errno
import json
import re
import sys
from pathlib import Path
from typing import Final

from weavemesh.base.errors import UserError

_REMEDY: Final = "check that this is the right file, and save it as plain text in UTF-8"
_CONTROL: Final = re.compile(rb"[\x00-\x08\x0e-\x19]")


def decode_unicode(content: bytes, *, what: str) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, with LF for all line endings.

    Raises UserError for anything else; `what` describes the file in that error. A code page cannot be recognized
    reliably, and a wrong guess would change a name or a secret unnoticed.
    """
    try:
        text = content.decode(json.detect_encoding(content))
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        sentence = f"{what} is not text in Unicode: line {line} has another encoding, or is damaged"
        raise UserError(sentence, remedy=_REMEDY) from error
    if "\0" in text:
        raise UserError(f"{what} is not text: it is binary, or its parts have different encodings", remedy=_REMEDY)
    return _normalized(text)


def decode(content: bytes, *, what: str) -> str:
    """Decode a file that a host has stored, such as its options or its secret. Raises UserError if it is not text.

    Releases up to 0.7.0 read invalid UTF-8 as Windows-1252, and the keys of a mesh can depend on that reading of its
    stored secret. Only these files keep it. All other input goes to `decode_unicode`.
    """
    try:
        return decode_unicode(content, what=what)
    except UserError:
        if _CONTROL.search(content) or not json.detect_encoding(content).startswith("utf-8"):
            raise
        return _normalized(content.decode("cp1252", "replace"))


def _normalized(text: str) -> str:
    text = re.sub(r"\r(?:\r?\n)?", "\n", text)
    # Windows' `copy` appends a Ctrl-Z. Concatenated files have that, and byte order marks, between their parts.
    return re.sub(r"(?m)^[\ufeff\x1a]+|\x1a$", "", text) if "\ufeff" in text or "\x1a" in text else text


def file_content(path: str | Path, *, bytes_max: int) -> bytes:
    """Return the bytes of a file, which may be endless. Raises OSError, with EFBIG if there are too many."""
    with open(path, "rb") as file:
        return _limited(file.read(bytes_max + 1), bytes_max)


def standard_input(bytes_max: int) -> bytes:
    """Return the bytes of standard input, or none if it is closed. Raises OSError as `file_content` does."""
    stream = getattr(sys.stdin, "buffer", sys.stdin)
    content = stream.read(bytes_max + 1) if stream else b""
    return _limited(content.encode() if isinstance(content, str) else content, bytes_max)


def _limited(content: bytes, bytes_max: int) -> bytes:
    if len(content) > bytes_max:
        raise OSError(errno.EFBIG, f"it is larger than {bytes_max >> 10} KiB")
    return content
