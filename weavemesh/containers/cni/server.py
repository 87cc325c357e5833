"""Receives the calls of the CNI executable (shim.c) on a unix socket. Each connection carries one call.

`weavemesh.containers.cni.plugin` executes the calls.
"""

import asyncio
import logging
import os
import socket
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path

from weavemesh.base import supervision
from weavemesh.base.logs import Event, log
from weavemesh.base.unix_socket import LocalSocket
from weavemesh.containers.cni.frame import (
    DESCRIPTORS_MAX,
    REQUEST_HEADER,
    Answer,
    Call,
    FrameError,
    decode_request,
    request_bytes,
)
from weavemesh.containers.cni.plugin import Plugin
from weavemesh.containers.cni.result import CniError, ErrorCode

CALLS_MAX = 64
"""Maximum number of concurrent calls. Additional connections wait in the socket's listen backlog."""
RECEIVE_DEADLINE_S = 5.0
"""Timeout for receiving a request. It can be short, because the executable reads all of stdin before it connects."""
SEND_DEADLINE_S = 5.0

_RECEIVE_BYTES = 8192
"""Buffer size for one read from the socket. Most requests are a few hundred bytes long."""


class CniServer:
    """The server for the CNI socket. It listens until `close` is called, and handles calls while `serve` is running."""

    def __init__(self, path: Path, plugin: Plugin, *, deferred_deletes: Path) -> None:
        """Listen at `path`. Raises UserError if another agent listens there or the socket cannot be created.

        `deferred_deletes` is the directory in which the executable saves DEL calls.
        """
        self._listener = LocalSocket.open(path)
        self._marker = Path(f"{path}.unanswered")
        """While this file exists, the executable does not let Podman wait for the agent (shim.c)."""
        self._remove_marker()
        self._plugin = plugin
        self._deferred_deletes = deferred_deletes
        self._active_calls = 0
        self._on_connection: Callable[[socket.socket], None] | None = None
        """Callback for new connections, or None while `serve` is not running."""

    async def replay_deferred_deletes(self) -> None:
        """Execute any DEL calls that the CNI plugin binary saved to disk while no agent was running."""
        if self._has_deferred_deletes():
            await self._plugin.replay_deferred_deletes(self._deferred_deletes)

    async def serve(self) -> None:
        """Handle calls until cancelled. Cancellation rolls back the ADD calls that are in progress."""
        async with asyncio.TaskGroup() as calls:

            def on_connection(connection: socket.socket) -> None:
                self._remove_marker()
                self._active_calls += 1
                if self._active_calls == CALLS_MAX:
                    self._listener.stop_accepting()
                calls.create_task(self._handle(connection))

            self._on_connection = on_connection
            self._listener.start_accepting(on_connection)
            try:
                await asyncio.get_running_loop().create_future()
            finally:
                self._on_connection = None
                self._listener.stop_accepting()

    def close(self) -> None:
        """Stop listening and remove the socket. It is safe to call this more than once."""
        self._listener.close()
        self._remove_marker()

    def _remove_marker(self) -> None:
        with suppress(OSError):
            self._marker.unlink()

    async def _handle(self, connection: socket.socket) -> None:
        descriptors: list[int] = []
        try:
            with connection:
                call = await _receive(connection, descriptors)
                answer = await self._answer(connection, call)
                if answer and not await _send(connection, answer):
                    await self._plugin.undo_add(answer)
        except (FrameError, OSError, TimeoutError) as error:
            # A TimeoutError has an empty message.
            reason = str(error) or "the request did not arrive in time"
            log(logging.WARNING, Event.CONTAINER_FAILED, reason=reason)
        except Exception as error:  # noqa: BLE001  # a bug in one call must not end the agent
            supervision.errors.add("a CNI call", error)
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
            if self._active_calls == CALLS_MAX and self._on_connection is not None:
                self._listener.start_accepting(self._on_connection)
            self._active_calls -= 1

    async def _answer(self, connection: socket.socket, call: Call) -> Answer | None:
        """Execute a CNI call and return the response, or None if the client disconnected and its ADD was undone."""
        try:
            if call.environment.get("CNI_COMMAND") != "ADD":
                return await self._plugin.perform(call)
            # A DEL for this container may have been saved to disk while no agent was running. Run any such DEL first,
            # or it would later undo this ADD.
            await self.replay_deferred_deletes()
            return await _cancel_on_hangup(connection, self._plugin.perform(call))
        except Exception as error:  # noqa: BLE001  # report a bug to the runtime, and keep running
            supervision.errors.add("a CNI call", error)
            bug = CniError(ErrorCode.INTERNAL, "the weavemesh agent has a bug", "report it with the agent's log")
            return self._plugin.refusal(call, bug)

    def _has_deferred_deletes(self) -> bool:
        try:
            with os.scandir(self._deferred_deletes) as entries:
                return next(entries, None) is not None
        except OSError:
            return False


async def _receive(connection: socket.socket, descriptors: list[int]) -> Call:
    """Receive one request. Raises FrameError if it is invalid, and OSError if the read fails or times out.

    Received file descriptors are appended to `descriptors` even on failure, so that the caller can close them.
    """
    frame = b""
    wanted = REQUEST_HEADER.size
    deadline = asyncio.get_running_loop().time() + RECEIVE_DEADLINE_S
    while len(frame) < wanted:
        try:
            chunk, arrived, flags, _ = socket.recv_fds(
                connection, _RECEIVE_BYTES, DESCRIPTORS_MAX, socket.MSG_CMSG_CLOEXEC
            )
        except BlockingIOError:
            async with asyncio.timeout_at(deadline):
                await _readable(connection)
            continue
        descriptors += arrived
        if flags & socket.MSG_CTRUNC or len(descriptors) > DESCRIPTORS_MAX:
            raise FrameError("the request has too many descriptors")
        if not chunk:
            raise FrameError("the request is incomplete")
        frame += chunk
        if len(frame) >= REQUEST_HEADER.size:
            wanted = request_bytes(frame)
    return decode_request(frame, descriptors)


async def _cancel_on_hangup(connection: socket.socket, work: Coroutine[None, None, Answer]) -> Answer | None:
    """Return the result of `work`, or cancel it and return None if the client closes `connection` first."""
    loop = asyncio.get_running_loop()

    # The client sends nothing after its request, so a readable socket means that the client has disconnected.
    def on_readable() -> None:
        loop.remove_reader(connection)
        task.cancel()

    async with asyncio.TaskGroup() as group:
        task = group.create_task(work)
        loop.add_reader(connection, on_readable)
        try:
            await asyncio.wait([task])
        finally:
            loop.remove_reader(connection)
    if task.cancelled():
        log(logging.WARNING, Event.CONTAINER_FAILED, reason="the runtime cancelled an ADD; it is undone")
        return None
    return task.result()


async def _readable(connection: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    arrived = loop.create_future()
    descriptor = connection.fileno()

    def on_readable() -> None:
        if not arrived.done():
            arrived.set_result(None)

    loop.add_reader(descriptor, on_readable)
    try:
        await arrived
    finally:
        loop.remove_reader(descriptor)


async def _send(connection: socket.socket, answer: Answer) -> bool:
    """Send the response to a CNI call. Return False if the client has disconnected or does not read it in time."""
    frame = answer.encode()
    try:
        try:
            # The first `send` usually takes the whole frame.
            sent = connection.send(frame)
        except BlockingIOError:
            sent = 0
        if sent < len(frame):
            async with asyncio.timeout(SEND_DEADLINE_S):
                await asyncio.get_running_loop().sock_sendall(connection, frame[sent:])
    except (OSError, TimeoutError):
        return False
    return True
