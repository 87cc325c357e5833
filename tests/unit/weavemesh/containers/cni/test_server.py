import asyncio
import json
import os
import socket
import stat
from contextlib import asynccontextmanager, suppress

import pytest

from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh.containers.cni.fakes import FakeAddresses, FakeHost, config, encode_call, environment, netns
from weavemesh.base.errors import UserError
from weavemesh.containers.cni.deferred_deletes import SUFFIX
from weavemesh.containers.cni.frame import ANSWER_HEADER
from weavemesh.containers.cni.server import CALLS_MAX, CniServer


@asynccontextmanager
async def serving(folder, host):
    """A running server."""
    path = folder / "cni.sock"
    plugin = host.plugin()
    server = CniServer(path, plugin, deferred_deletes=folder / "deferred")
    try:
        async with asyncio.TaskGroup() as group:
            task = group.create_task(server.serve())
            yield path
            task.cancel()
    finally:
        server.close()


async def connect(path):
    connection = socket.socket(socket.AF_UNIX)
    connection.setblocking(False)
    await asyncio.get_running_loop().sock_connect(connection, str(path))
    return connection


async def ask(path, command, *, stdin=None, **changes):
    """One call with a network namespace, as the executable makes it."""
    with await connect(path) as connection:
        await send_request(connection, command, stdin=stdin, **changes)
        return await receive_answer(connection)


async def send_request(connection, command, *, stdin=None, **changes):
    frame = encode_call(environment(command, **changes), config() if stdin is None else stdin, flags=2)
    with netns() as fd:
        sent = socket.send_fds(connection, [frame], [fd])
    await asyncio.get_running_loop().sock_sendall(connection, frame[sent:])


async def receive_answer(connection):
    answer = b""
    while chunk := await asyncio.get_running_loop().sock_recv(connection, 65536):
        answer += chunk
    magic, status, size = ANSWER_HEADER.unpack_from(answer)
    assert (magic, size) == (b"WMA1", len(answer) - ANSWER_HEADER.size)
    return status, answer[ANSWER_HEADER.size :]


async def until(condition):
    async with asyncio.timeout(DEADLINE_S):
        await condition.wait()


def open_descriptors():
    return len(os.listdir("/proc/self/fd"))


async def test_calls_are_answered_and_descriptors_are_closed(tmp_path):
    host = FakeHost()
    async with serving(tmp_path, host) as path:
        await ask(path, "DEL")
        before = open_descriptors()
        for _ in range(5):
            status, body = await ask(path, "ADD")
            assert status == 0, body
            assert json.loads(body)["ips"]
            assert await ask(path, "DEL") == (0, b"")
        assert open_descriptors() == before
    assert host.is_empty()


async def test_long_configuration_is_received(tmp_path):
    async with serving(tmp_path, FakeHost()) as path:
        status, _ = await ask(path, "ADD", stdin=config(padding="x" * 900_000))
        assert status == 0


@pytest.mark.parametrize(
    "garbage",
    [b"", b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", b"WMC1" + b"\xff" * 12, encode_call({}, b"", flags=2), b"WMC1\0\0"],
)
async def test_invalid_request_ends_only_its_own_connection(tmp_path, garbage):
    async with serving(tmp_path, FakeHost()) as path:
        with await connect(path) as connection:
            await asyncio.get_running_loop().sock_sendall(connection, garbage)
            connection.shutdown(socket.SHUT_WR)
            async with asyncio.timeout(DEADLINE_S):
                assert await asyncio.get_running_loop().sock_recv(connection, 10) == b""
        assert (await ask(path, "ADD"))[0] == 0


async def test_too_many_descriptors_are_refused_and_closed(tmp_path):
    async with serving(tmp_path, FakeHost()) as path:
        await ask(path, "DEL")
        before = open_descriptors()
        with await connect(path) as connection, netns() as fd:
            frame = encode_call(environment("ADD"), config(), flags=3)
            socket.send_fds(connection, [frame], [fd] * 50)
            async with asyncio.timeout(DEADLINE_S):
                with suppress(ConnectionResetError):
                    assert await asyncio.get_running_loop().sock_recv(connection, 10) == b""
        assert open_descriptors() == before


async def test_add_is_undone_if_the_caller_disconnects(tmp_path):
    host = FakeHost(addresses=FakeAddresses(gate=asyncio.Event()))
    async with serving(tmp_path, host) as path:
        with await connect(path) as connection:
            await send_request(connection, "ADD")
            await until(host.addresses.reached)
        # The DEL runs after the ADD, so its answer means that the ADD has ended.
        assert await ask(path, "DEL") == (0, b"")
        assert host.addresses.gate is not None
        host.addresses.gate.set()
        assert host.is_empty()
        assert (await ask(path, "ADD"))[0] == 0


async def test_add_is_undone_if_the_caller_disconnects_while_the_interface_is_made(tmp_path):
    host = FakeHost()
    async with serving(tmp_path, host) as path:
        connection = await connect(path)
        host.wiring.before_attach = connection.close
        await send_request(connection, "ADD")
        await until(host.addresses.reached)
        assert await ask(path, "DEL") == (0, b"")
        assert host.is_empty()


async def test_more_calls_than_the_limit_wait(tmp_path):
    host = FakeHost(addresses=FakeAddresses(gate=asyncio.Event(), capacity=1000))
    async with serving(tmp_path, host) as path:
        async with asyncio.TaskGroup() as group:
            calls = [
                group.create_task(ask(path, "ADD", CNI_CONTAINERID=f"c{number}")) for number in range(3 * CALLS_MAX)
            ]
            await until(host.addresses.reached)
            assert host.addresses.gate is not None
            host.addresses.gate.set()
        assert {one.result()[0] for one in calls} == {0}
        assert len(host.wiring.wired) == 3 * CALLS_MAX


async def test_a_bug_in_one_call_does_not_end_the_agent(tmp_path, internal_errors):
    def bug():
        raise ZeroDivisionError

    host = FakeHost()
    async with serving(tmp_path, host) as path:
        host.wiring.before_attach = bug
        status, body = await ask(path, "ADD")
        assert (status, json.loads(body)["code"]) == (1, 999)
        assert internal_errors.count == 1
        assert host.is_empty()
        host.wiring.before_attach = None
        assert (await ask(path, "ADD"))[0] == 0


async def test_deferred_deletes_run_before_each_add(tmp_path):
    host = FakeHost()
    left = tmp_path / "deferred" / f"a{SUFFIX}"
    left.parent.mkdir()
    left.write_bytes(encode_call(environment("DEL"), config()))
    async with serving(tmp_path, host) as path:
        assert (await ask(path, "ADD"))[0] == 0
        assert not left.exists()
        left.write_bytes(encode_call(environment("DEL"), config()))
        assert (await ask(path, "ADD"))[0] == 0, "the deferred DEL must have removed the attachment"


def test_socket_of_a_running_agent_is_not_replaced(tmp_path):
    path = tmp_path / "cni.sock"
    first = CniServer(path, FakeHost().plugin(), deferred_deletes=tmp_path)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    with pytest.raises(UserError, match="another weavemesh agent"):
        CniServer(path, FakeHost().plugin(), deferred_deletes=tmp_path)
    first.close()
    assert not path.exists()
