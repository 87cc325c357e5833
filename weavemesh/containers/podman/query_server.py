"""Runs `queries` and `network_keeper` for a sandboxed agent, which chooses only a query and its containers.

weavemesh.service has systemd listen on the socket, and start this program outside the sandbox when the agent connects.
"""

import asyncio
import socket
from contextlib import aclosing, closing, suppress
from typing import Final

from weavemesh.base.unix_socket import accept_connection
from weavemesh.containers.podman import network_keeper, queries

IDLE_S: Final = 30.0
"""How long the program stays without a query."""
_LISTENER_FD: Final = 3  # sd_listen_fds(3)


async def serve(listener: socket.socket) -> None:
    """Answer queries, and return once there have been none for a while."""
    listener.setblocking(False)
    tasks: set[asyncio.Task[None]] = set()
    async with asyncio.TaskGroup() as group:
        while True:
            try:
                async with asyncio.timeout(IDLE_S):
                    connection = await accept_connection(listener)
            except TimeoutError:
                if not tasks:
                    return
            else:
                tasks.add(task := group.create_task(_handle(connection)))
                task.add_done_callback(tasks.discard)


async def _handle(connection: socket.socket) -> None:
    reader, writer = await asyncio.open_unix_connection(sock=connection, limit=queries.LINE_BYTES_MAX)
    with closing(writer), suppress(OSError, ValueError):
        query, *ids = (await reader.readline()).decode().split()
        async with asyncio.TaskGroup() as group:
            answer = group.create_task(_answer(query, ids, writer=writer))
            # The agent sends nothing more, so this waits until either side has closed the connection.
            with suppress(OSError):
                await reader.read(1)
            answer.cancel()


async def _answer(query: str, ids: list[str], *, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        lines = network_keeper.keep() if query == network_keeper.QUERY else queries.run(query, *ids)
        try:
            async with aclosing(lines):
                async for line in lines:
                    writer.write(line if line.endswith(b"\n") else line + b"\n")
                    await writer.drain()
        except queries.QueryFailed as error:
            writer.write(queries.FAILED + f"{error}\n".encode())


if __name__ == "__main__":
    asyncio.run(serve(socket.socket(fileno=_LISTENER_FD)))
