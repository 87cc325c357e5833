"""Recognizes a secret that was pasted in the wrong place, so that no message repeats it."""

import re
from typing import Final

SECRET_PATTERN: Final = r"(?i)(wmi1|wm1|wma1private)-(?:[a-z2-7]{56,}|(?:[a-z2-7]{8}-){6}[a-z2-7]{8})"
"""Matches a whole invitation, cluster secret or private admin key. The group is the prefix, which tells them apart."""
_DAMAGED_SECRET: Final = r"(?i)(wmi1|wm1|wma1private)-(?:[a-z0-9]{24,}|(?:[a-z0-9]{7,9}-){3})[a-z0-9-]*"
"""Also matches a secret that is mistyped or cut short, because it gives away most of the real one."""
_URL_PASSWORD: Final = r"(//[^\s:/@]*):\S*@"


def redacted(text: str) -> str:
    """Hide a secret that was written in place of a value, and the password in a URL."""
    # In a word without an @, the search for a password would fail again and again, in quadratic time.
    text = re.sub(r"(?<!\S)\S*@", lambda word: re.sub(_URL_PASSWORD, r"\1:…@", word[0]), text)
    return re.sub(_DAMAGED_SECRET, "…", text)
