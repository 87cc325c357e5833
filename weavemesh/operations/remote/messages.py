"""Defines the protocol on the standard input and output of `weavemesh stdio`, with one line of JSON per message.

The server first sends a `Greeting`. It then answers each `Question` with one `Reply`, or with a series of `Output`
messages if the question is a command. Empty input lines are keepalives.
"""

from typing import Final

from msgspec import Raw, Struct

from weavemesh.base.problem import Problem

IDLE_S: Final = 60
"""Time without input after which `weavemesh stdio` exits. Otherwise, it would keep running after a client has lost its
network without closing the connection.
"""


class Greeting(Struct, frozen=True):
    """The first message from `weavemesh stdio`. Any lines before it come from a login script and are ignored."""

    weavemesh: str
    """The weavemesh version on the remote host."""


class Question(Struct, frozen=True, kw_only=True):
    """A message from the client: either a request for the local API or a command to run."""

    method: str = ""
    target: str = ""
    """The path of the API request, including the query string."""
    body: str = ""
    timeout_s: float = 10.0
    command: tuple[str, ...] = ()
    """The command's arguments, without the leading `weavemesh`. Empty for an API request."""
    stdin: str = ""
    """The complete standard input of the command."""


class Reply(Struct, frozen=True, kw_only=True):
    """The agent's response to an API request, or the error that prevented a response."""

    status: int = 0
    """The HTTP status code of the agent's response."""
    content: Raw = Raw(b"null")
    took_s: float = 0.0
    """The time that the agent took to respond."""
    error: Problem | None = None
    exit_status: int = 1
    """The exit status with which the client should report `error`, if that field is set."""


class Output(Struct, frozen=True, kw_only=True):
    """The output that a command has written since the previous message.

    An empty message is sent as a keepalive while the command is silent. The client acknowledges messages with an empty
    line.
    """

    output: bytes = b""
    notes: bytes = b""
    """The bytes that the command wrote to standard error."""
    exit_status: int | None = None
    """The command's exit status. It is set only in the final message."""
