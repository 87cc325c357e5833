"""Runs the read-only Podman commands with which the agent follows containers.

Podman has no daemon to ask, and its commands need write access to its storage, which the agent's sandbox denies. A
sandboxed agent therefore sends its queries to `query_server`. Podman's own API socket would let the agent do anything.

A request is one line: the query's name and its arguments. The response is the command's output. If the command has
failed, a line with a zero byte and the reason follows.
"""

import asyncio
import os
import re
from collections.abc import AsyncGenerator
from contextlib import ExitStack, aclosing, suppress
from subprocess import DEVNULL, PIPE
from tempfile import TemporaryFile
from typing import Final, TypeVar

import msgspec

from weavemesh.base.formatting import program_error

T = TypeVar("T")

SOCKET: Final = "/run/weavemesh/podman.sock"
"""The socket of `query_server`, as in weavemesh.service."""
ANSWER_S: Final = 60.0
"""This is long, because Podman waits for the lock of each container that is starting."""
LINE_BYTES_MAX: Final = 4 * 1024 * 1024
"""An event is one line, and has all labels of its container."""
FAILED: Final = b"\0"

_EVENTS: Final = (
    "create",
    "start",
    "died",
    "remove",
    "pause",
    "unpause",
    "rename",
    "health_status",
    "connect",
    "disconnect",
)
_COMMANDS: Final = {
    "list": ("ps", "--all", "--format=json"),
    "storage": ("info", "--format={{json .Store.GraphRoot}}"),
    "pods": ("pod", "ps", "--format=json"),
    "inspect": ("container", "inspect"),
    # The past seconds cover the time that the command takes to start.
    "events": ("events", "--format=json", "--since=5s", *(f"--filter=event={event}" for event in _EVENTS)),
}
CONTAINER_ID: Final = re.compile(r"[0-9a-f]{64}", re.ASCII)


class QueryFailed(Exception):
    """Podman has not answered a query. The message gives the reason."""


class NotServed(QueryFailed):
    """The agent has a sandbox, and cannot reach `query_server`."""


async def ask(kind: type[T], query: str, *ids: str) -> T:
    """Return the decoded output of a query. Raises QueryFailed."""
    output = bytearray()
    failure = None
    try:
        async with asyncio.timeout(ANSWER_S), aclosing(lines(query, *ids)) as arriving:
            async for line in arriving:
                output += line
    except TimeoutError:
        raise QueryFailed("it does not answer") from None
    except QueryFailed as error:
        # `inspect` fails if one of its containers has been removed, but still describes the others.
        if query != "inspect":
            raise
        failure = error
    try:
        return msgspec.json.decode(output, type=kind)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise failure or QueryFailed(f"its output cannot be parsed: {error}") from error


def lines(query: str, *ids: str) -> AsyncGenerator[bytes, None]:
    """Yield the lines of a query's output. Raises QueryFailed. Closing the generator ends the command."""
    return _from_server(query, *ids) if is_sandboxed() else run(query, *ids)


def is_sandboxed() -> bool:
    return not os.access("/var/lib", os.W_OK)


async def run(query: str, *ids: str) -> AsyncGenerator[bytes, None]:
    """Like `lines`, but always run the command as a child of this process."""
    if query not in _COMMANDS or not all(map(CONTAINER_ID.fullmatch, ids)):
        raise QueryFailed("the query is invalid")
    with ExitStack() as stack:
        try:
            # A pipe for the errors would fill up with the warnings of a command that runs for months.
            errors = stack.enter_context(TemporaryFile())
            process = await asyncio.create_subprocess_exec(
                "podman", *_COMMANDS[query], *ids, stdin=DEVNULL, stdout=PIPE, stderr=errors, limit=LINE_BYTES_MAX
            )
        except OSError as error:
            raise QueryFailed(error.strerror) from error
        assert process.stdout is not None, "it is a pipe"
        try:
            async for line in process.stdout:
                yield line
            status = await process.wait()
        except ValueError:
            raise QueryFailed("a line of its output is too long") from None
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()
        if status:
            errors.seek(0)
            raise QueryFailed(program_error(errors.read().decode(errors="replace"), status=status))


async def _from_server(query: str, *ids: str) -> AsyncGenerator[bytes, None]:
    try:
        reader, writer = await asyncio.open_unix_connection(SOCKET, limit=LINE_BYTES_MAX)
        try:
            writer.write(f"{query} {' '.join(ids)}\n".encode())
            async for line in reader:
                if line.startswith(FAILED):
                    raise QueryFailed(line[1:].decode(errors="replace").strip())
                yield line
        finally:
            writer.close()
    except OSError as error:
        raise NotServed(f"{SOCKET}: {error.strerror}") from error
