"""Tests that a local socket is private, and replaces a stale socket but never a running agent's socket."""

import asyncio
import socket
import stat
from contextlib import closing

import pytest

from weavemesh.base.errors import UserError
from weavemesh.base.unix_socket import SOCKET_PATH_BYTES_MAX, LocalSocket


def test_only_the_owner_can_use_the_socket(tmp_path):
    path = tmp_path / "a.sock"
    listening = LocalSocket.open(path)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert list(tmp_path.iterdir()) == [path]
    listening.close()
    listening.close()
    assert list(tmp_path.iterdir()) == []


async def test_connection_is_accepted(tmp_path):
    listening = LocalSocket.open(tmp_path / "a.sock")
    reader, writer = await asyncio.open_unix_connection(str(tmp_path / "a.sock"))
    connection = await listening.accept()
    with connection:
        connection.send(b"hello")
    assert await reader.read() == b"hello"
    writer.close()
    await writer.wait_closed()
    listening.close()


@pytest.mark.parametrize("steps", range(4))
async def test_no_connection_is_lost_if_accepting_is_cancelled(tmp_path, steps):
    with closing(LocalSocket.open(tmp_path / "a.sock")) as listening, socket.socket(socket.AF_UNIX) as client:
        async with asyncio.TaskGroup() as group:
            accepting = group.create_task(listening.accept())
            await asyncio.sleep(0)
            client.connect(str(tmp_path / "a.sock"))
            for _ in range(steps):
                await asyncio.sleep(0)
            accepting.cancel()
        async with asyncio.timeout(60):
            (await listening.accept() if accepting.cancelled() else accepting.result()).close()


def test_only_the_socket_of_an_ended_agent_is_replaced(tmp_path):
    path = tmp_path / "a.sock"
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    live = LocalSocket.open(path)
    with pytest.raises(UserError, match="another weavemesh agent already listens"):
        LocalSocket.open(path)
    live.close()


def test_closing_keeps_the_socket_of_the_next_agent(tmp_path):
    path = tmp_path / "a.sock"
    first = LocalSocket.open(path)
    path.unlink()
    second = LocalSocket.open(path)
    first.close()
    assert path.exists()
    second.close()


def test_unusable_socket_path_is_refused(tmp_path):
    with pytest.raises(UserError, match=r"too long; .*--run-dir"):
        LocalSocket.open(tmp_path / ("x" * SOCKET_PATH_BYTES_MAX))
    with pytest.raises(UserError, match="cannot listen"):
        LocalSocket.open(tmp_path / "nowhere" / "a.sock")
