"""The shell becomes a stand-in that answers, its end is noticed, and the next agent gets what it has forwarded."""

import asyncio
import fcntl
import json
import socket
from unittest.mock import Mock

import dns.asyncquery
import pytest
from dns.message import from_wire, make_query

from tests.toolkit.waiting import DEADLINE_S, until
from tests.unit.weavemesh.containers.dns.serving import SERVER, UPSTREAM, Upstream, addresses
from weavemesh.base.open_files import allow_open_files
from weavemesh.containers.dns import stand_in, standby


@pytest.fixture
def datagrams():
    """The server's socket, with a number that select(2) refuses."""
    allow_open_files(2048)
    with socket.socket(type=socket.SOCK_DGRAM) as low:
        low.bind((SERVER, 0))
        with socket.socket(fileno=fcntl.fcntl(low, fcntl.F_DUPFD_CLOEXEC, 1024)) as high:
            yield high


async def test_a_response_has_a_short_ttl_and_reaches_the_next_agent(tmp_path, datagrams):
    transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(Upstream, local_addr=(UPSTREAM, 0))
    routes = {".": [transport.get_extra_info("sockname")]}
    plan = stand_in.Plan(interface="lo", clients=[SERVER], routes=routes, containers={}, uses_tcp=False)
    (tmp_path / stand_in.RESPONSES_FILE).write_text(json.dumps(plan))
    shell = standby.Standby(tmp_path, on_lost=(on_lost := Mock()))
    await shell.hold([datagrams])
    shell.release()
    try:
        query = make_query("example.com", "A", use_edns=0)
        response = await dns.asyncquery.udp(query, SERVER, DEADLINE_S, datagrams.getsockname()[1])
    finally:
        transport.close()
        taken, connection = await asyncio.to_thread(standby.take_sockets, tmp_path)
    assert (addresses(response), response.answer[0].ttl) == (["192.0.2.80"], stand_in.TTL_S_MAX)
    for each in taken.values():
        each.close()
    forwarded = [(client, from_wire(wire).answer) async for client, wire in standby.forwarded_responses(connection)]
    assert forwarded == [(SERVER, response.answer)]
    await until(lambda: not shell.is_running())
    assert not on_lost.called


async def test_a_shell_that_was_killed_or_could_not_start_is_missing_until_it_is_replaced(tmp_path, datagrams):
    shell = standby.Standby(run_dir := tmp_path / "run", on_lost=(on_lost := Mock()))
    await shell.hold([datagrams])
    assert shell.is_missing
    run_dir.mkdir()
    await shell.hold([datagrams])
    assert not shell.is_missing
    shell._shell.kill()
    await until(lambda: on_lost.called)
    assert shell.is_missing
    await shell.hold([datagrams])
    assert shell.is_running() and not shell.is_missing
    await shell.hold([])
