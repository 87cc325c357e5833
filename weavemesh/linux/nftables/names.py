"""Makes names for nftables chains and sets that are unique and short enough. Pure."""

import hashlib
from typing import Final

NAME_CHARACTERS_MAX: Final = 200
"""The kernel takes 255."""
_HASH_CHARACTERS: Final = 16
"""Enough that nobody can find something else with the same name."""


def hashed(name: str, named: object) -> str:
    """The name with a hash of the representation of `named`."""
    digest = hashlib.sha256(repr(named).encode()).hexdigest()
    return f"{name[:NAME_CHARACTERS_MAX]}-{digest[:_HASH_CHARACTERS]}"
