"""Declares a request of the local API once, for the agent and for its clients.

Each package has its declarations in its module `requests`, which loads fast because commands import it.
"""

from typing import Final, Generic, Literal, TypeVar

from msgspec import Struct

TIMEOUT_S: Final = 10.0
"""For an answer, unless the request says otherwise."""
WAIT_S_MAX: Final = 30.0
"""For requests that wait for news (long poll)."""

ContentT = TypeVar("ContentT", bound=Struct)
AnswerT = TypeVar("AnswerT")


class Request(Struct, Generic[ContentT, AnswerT], frozen=True):
    """The content of a POST is its body in JSON. That of a GET is its query.

    The fields of a query are `bool`, `int`, `float`, `str` or `tuple[str, ...]`. Their defaults are false, zero or
    empty, because such values are not sent.
    """

    method: Literal["GET", "POST"]
    path: str
    content: type[ContentT]
    answer: type[AnswerT]
    timeout_s: float = TIMEOUT_S
    ends_agent: bool = False
    """The agent stops afterwards, so it does not matter if it is another build than the command."""


class Nothing(Struct, frozen=True):
    """The content of a request without fields."""


class Poll(Struct, frozen=True, kw_only=True):
    """The content of a request for news after the first `known` ones. The agent waits up to `wait_s` for some."""

    known: int = 0
    wait_s: float = 0.0


class Changed(Struct, frozen=True, kw_only=True):
    """What a request has changed, as sentences. Empty if nothing had to change."""

    sentences: tuple[str, ...] = ()
