"""Checks the endpoints that come from Node objects. This module does no I/O.

The API server checks neither annotations nor a node's addresses, and the agent refuses a whole list of targets, or its
start, for one invalid entry. So each entry must first pass the very check that the agent will apply.
"""

from collections.abc import Callable, Sequence
from textwrap import shorten
from typing import Final

from msgspec import Struct

from weavemesh.config.agent_config import DEFAULT_PORT, InvalidOption, parse_advertised, parse_target
from weavemesh.mesh.peers.summary import ENDPOINTS_MAX

CAUSE_CHARACTERS_MAX: Final = 200
"""Maximum length of a cause. It quotes the entry, and an annotation can have 256 KiB."""


class Checked(Struct, frozen=True):
    """The valid entries of a list, as they were written."""

    valid: tuple[str, ...]
    cause: str | None
    """Why the first of the other entries is left out, or None if all are valid."""


def dialable(texts: Sequence[str], *, at_most: int = ENDPOINTS_MAX) -> Checked:
    """Return the entries that an agent accepts as targets."""
    return _check(texts, parse=parse_target, at_most=at_most)


def advertisable(texts: Sequence[str]) -> Checked:
    """Return the entries that an agent accepts as its own endpoints. All of them are also valid targets."""
    return _check(texts, parse=parse_advertised, at_most=ENDPOINTS_MAX)


def _check(texts: Sequence[str], *, parse: Callable[..., object], at_most: int) -> Checked:
    valid, causes = [], []
    for text in texts[:at_most]:
        try:
            parse(text, default_port=DEFAULT_PORT)
        except InvalidOption as error:
            causes.append(shorten(error.reason, CAUSE_CHARACTERS_MAX))
        else:
            valid.append(text)
    if len(texts) > at_most:
        causes.append(f"{len(texts)} entries exceed the limit of {at_most}")
    return Checked(tuple(valid), next(iter(causes), None))
