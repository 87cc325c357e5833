"""Decodes the text files that users bring, however Windows, PowerShell or an editor has saved them."""

import codecs
import re
import sys
from typing import Final

from weavemesh.base.errors import UserError

_BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # begins like that of UTF-16
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_CONTROL: Final = re.compile(r"[\x00-\x08\x0e-\x19]")
_END_OF_FILE: Final = "\x1a"
"""Ctrl-Z, which `copy` of Windows appends."""


def decode(content: bytes, *, what: str) -> str:
    """The text, with `\\n` at the end of lines and without byte order marks. UserError if it is no text.

    It reads UTF-8, UTF-16 and UTF-32, and anything else as Windows-1252. `what` names the file in the error.
    """
    encoding = _unicode_encoding(content)
    try:
        text = content.decode(encoding)
    except UnicodeDecodeError as error:
        text = content.decode("cp1252", "replace")
        if encoding != "utf-8" or _CONTROL.search(text):
            raise _not_text(what) from error
    if "\0" in text:
        raise _not_text(what)
    text = re.sub(r"\r\r?\n|\r", "\n", text)
    # Files that were joined with `cat` have these marks between their parts, too.
    return re.sub(rf"(?m)^[\ufeff{_END_OF_FILE}]+|{_END_OF_FILE}$", "", text)


def standard_input(bytes_max: int) -> bytes:
    """The beginning of standard input, not yet decoded. Empty if it is closed."""
    stream = getattr(sys.stdin, "buffer", sys.stdin)
    content = stream.read(bytes_max) if stream else b""
    return content.encode() if isinstance(content, str) else content


def _unicode_encoding(content: bytes) -> str:
    for mark, encoding in _BYTE_ORDER_MARKS:
        if content.startswith(mark):
            return encoding
    # Without a mark, the zeros of the first character tell, which is ASCII (YAML 1.2, §5.2).
    match [byte == 0 for byte in content[:4]]:
        case [False, True, True, True]:
            return "utf-32-le"
        case [True, True, True, False]:
            return "utf-32-be"
        case [False, True, *_]:
            return "utf-16-le"
        case [True, False, *_]:
            return "utf-16-be"
    return "utf-8"


def _not_text(what: str) -> UserError:
    return UserError(
        f"{what} is not text: it is binary, or its parts have different encodings",
        remedy="check that this is the right file, and save it as plain text in UTF-8",
    )
