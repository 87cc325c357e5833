"""Types for declaring a local API request once, for both the agent and its clients.

Each package keeps its declarations in its `requests` module, which must import quickly because commands load it.
"""

from typing import Final, Generic, Literal, TypeVar

from msgspec import Struct

TIMEOUT_S: Final = 10.0
"""Default time that a client waits for a response."""
WAIT_S_MAX: Final = 30.0
"""Maximum time that a long-poll request waits for an update."""

ContentT = TypeVar("ContentT", bound=Struct)
AnswerT = TypeVar("AnswerT")


class Request(Struct, Generic[ContentT, AnswerT], frozen=True):
    """An endpoint of the local API. A POST sends its content as a JSON body, and a GET as a query string.

    Query fields must be `bool`, `int`, `float`, `str` or `tuple[str, ...]`. Their defaults must be false, zero or
    empty, because such values are omitted from the query.
    """

    method: Literal["GET", "POST"]
    path: str
    content: type[ContentT]
    answer: type[AnswerT]
    timeout_s: float = TIMEOUT_S
    ends_agent: bool = False
    """True if the request stops the agent. The client then does not warn that the agent runs a different version."""


class Nothing(Struct, frozen=True):
    """The content of a request that has no parameters."""


class Poll(Struct, frozen=True, kw_only=True):
    """Parameters of a long poll: how many updates the client has already seen, and how long to wait for another."""

    known: int = 0
    wait_s: float = 0.0


class Changed(Struct, frozen=True, kw_only=True):
    """What a request has changed, if anything."""

    sentences: tuple[str, ...] = ()
