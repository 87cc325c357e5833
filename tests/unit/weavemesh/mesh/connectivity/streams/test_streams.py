"""Streams over real sockets on the loopback interface: what they deliver, what they drop, and their limits."""

import asyncio
import socket
import struct
from contextlib import AsyncExitStack, asynccontextmanager
from math import inf
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.toolkit.waiting import let_tasks_run, until
from tests.unit.weavemesh.mesh.control.transport.members import THEIRS, issuer
from weavemesh.base.host_port import RELAY_PORTS
from weavemesh.mesh.connectivity.datagrams.check_packet import MAGIC
from weavemesh.mesh.connectivity.streams import stream, streams
from weavemesh.mesh.connectivity.streams.stream import DEVICE_PORT, QUEUED_BYTES_MAX, SILENT_INTERVALS_MAX
from weavemesh.mesh.connectivity.streams.streams import Streams
from weavemesh.mesh.control.transport.dialer import TlsTransport
from weavemesh.mesh.limits.lineages import unrelated


class Everybody:
    def __contains__(self, _):
        return True


class Member:
    """The streams of one host. A plain UDP socket stands for its WireGuard device."""

    async def start(self, stack, group):
        self.issuer = issuer()
        self.name, self.transport = self.issuer.identity.name, TlsTransport(self.issuer)
        self.listener = await self.transport.listen(0, host="127.0.0.1")
        await self.listener.start()
        self.device, self.relay, self.mesh = udp_socket(stack), Mock(forwards_from=lambda *_: False), Mock()
        self.mesh.core.targets.return_value = ()
        peers = Mock(own_name=self.name, lineages=SimpleNamespace(of=unrelated))
        config = SimpleNamespace(port=self.device.getsockname()[1], discovery=False)
        self.streams, self.checks = Streams(config, self.transport, self.mesh, peers, self.relay), []
        self.streams.allowed = Everybody()
        self.streams.checks.watch(lambda _content, _source, local: self.checks.append(local.port))
        stack.push_async_callback(self._stop, group.create_task(self.streams.run()))
        await asyncio.sleep(0)
        return self

    async def _stop(self, task):
        connections = [opened.connection for opened in self.streams.by_peer.values()]
        self.listener.close()
        task.cancel()
        await asyncio.wait([task])
        for connection in connections:
            connection.abort()
            await connection.wait_closed()

    def dial(self, other, *, name=None):
        self.mesh.links.dialled = lambda _: [f"127.0.0.1:{other.listener.port}"]
        self.streams.dial(name or other.name)

    async def connect(self, other):
        self.dial(other)
        await until(lambda: other.name in self.streams.by_peer and self.name in other.streams.by_peer)
        return self.streams.by_peer[other.name], other.streams.by_peer[self.name]


def udp_socket(stack, address="0.0.0.0", port=0):
    opened = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
    opened.bind((address, port))
    return opened


async def receive(opened):
    return await asyncio.wait_for(asyncio.get_running_loop().sock_recvfrom(opened, 65536), 60)


@asynccontextmanager
async def members(count=2):
    """Yield an exit stack for further sockets, followed by the running members."""
    async with asyncio.TaskGroup() as group, AsyncExitStack() as stack:
        yield stack, *[await Member().start(stack, group) for _ in range(count)]
    await let_tasks_run()


def frame(source_port, port, content):
    return struct.pack(">HH", source_port, port) + content


async def test_datagrams_pass_between_the_devices_but_not_from_other_local_programs():
    async with members() as (stack, local, other):
        near, far = await local.connect(other)
        udp_socket(stack).sendto(b"from a stranger", (str(near.address), DEVICE_PORT))
        local.device.sendto(bytes(60_000), (str(near.address), DEVICE_PORT))
        assert await receive(other.device) == (bytes(60_000), (str(far.address), DEVICE_PORT))
        other.device.sendto(b"back", (str(far.address), DEVICE_PORT))
        assert (await receive(local.device))[0] == b"back"


async def test_a_member_reaches_no_other_port_of_the_host():
    async with members() as (stack, local, other):
        services = [
            udp_socket(stack),
            udp_socket(stack, "127.0.0.1"),
            udp_socket(stack, str(stream.OWN_ADDRESS), RELAY_PORTS[-1]),
        ]
        ports = [service.getsockname()[1] for service in services]
        near, _ = await local.connect(other)
        near.connection.send_all(frame(DEVICE_PORT, port, content) for port in ports for content in (b"data", MAGIC))
        near.connection.send_all([b"\0", frame(53, DEVICE_PORT, b"forged"), frame(DEVICE_PORT, DEVICE_PORT, b"last")])
        assert (await receive(other.device))[0] == b"last"
        assert other.checks == [RELAY_PORTS[-1]]
        for service in services:
            with pytest.raises(BlockingIOError):
                service.recv(100)


async def test_a_large_check_is_padded_and_is_lost_if_tcp_has_retransmitted():
    async with members() as (_stack, local, other):
        near, far = await local.connect(other)
        sizes = []
        deliver = far.receive
        far.receive = lambda frame: (sizes.append(len(frame)), deliver(frame))
        near.connection.tcp_retransmissions = lambda: 1
        near.send_large_check(MAGIC, source_port=DEVICE_PORT, port=RELAY_PORTS[0])
        near.send_large_check(MAGIC, source_port=DEVICE_PORT, port=RELAY_PORTS[1])
        await until(lambda: other.checks)
        assert other.checks == [RELAY_PORTS[1]]
        assert sum(sizes) > stream.PADDING_BYTES


async def test_a_stream_that_is_not_read_drops_packets_and_queues_few():
    async with members() as (_stack, local, other):
        near, far = await local.connect(other)
        far.connection._pause_reading("the test")
        full = 0
        while full < 200:
            local.device.sendto(bytes(30_000), (str(near.address), DEVICE_PORT))
            await asyncio.sleep(0)
            assert near.connection.queued_bytes < QUEUED_BYTES_MAX + 31_000
            full += near.connection.queued_bytes >= QUEUED_BYTES_MAX


async def test_a_stream_pauses_when_it_has_used_up_the_shared_rate():
    async with members() as (_stack, local, other):
        near, _ = await local.connect(other)
        assert near.charge(size=1400, frames=1) == 0
        assert near.charge(size=0, frames=int(5 * streams.PACKETS_PER_SECOND)) > 4


async def test_streams_that_cross_leave_one():
    async with members() as (_stack, local, other):
        other.dial(local)
        await local.connect(other)
        await until(lambda: not local.streams._dialling and not other.streams._dialling)
        ends = (local.streams.by_peer, other.name), (other.streams.by_peer, local.name)
        await until(
            lambda: (
                [known[name].connection.outbound for known, name in ends]
                == [local.name < other.name, other.name < local.name]
            )
        )
        assert all(known[name].connection.ending is None for known, name in ends)


async def test_streams_beyond_the_limit_and_of_unknown_hosts_are_closed(monkeypatch):
    monkeypatch.setattr(streams, "STREAMS_MAX", 1)
    async with members(count=4) as (_stack, hub, first, *others):
        await first.connect(hub)
        for member, allowed in zip(others, (Everybody(), ()), strict=True):
            changes, hub.streams.allowed = [], allowed
            member.streams.changed.watch(lambda _, endpoint, changes=changes: changes.append(endpoint))
            member.dial(hub)
            await until(
                lambda changes=changes, member=member: None in changes or not (member.streams._dialling or changes)
            )
        assert list(hub.streams.by_peer) == [first.name]


async def test_a_stream_is_opened_only_to_the_expected_host():
    async with members() as (_stack, local, other):
        local.dial(other, name="somebodyelse")
        await until(lambda: local.streams.failures)
        assert f"another host, {other.name}" in str(local.streams.failures["somebodyelse"])
        assert not other.streams.by_peer


async def test_a_stream_ends_with_the_secret_and_when_it_is_silent(monkeypatch):
    async with members(count=3) as (_stack, local, other, third):
        await local.connect(other)
        other.issuer.replace(THEIRS)
        await until(lambda: not local.streams.by_peer and not other.streams.by_peer)
        monkeypatch.setattr(stream, "HEARTBEAT_INTERVAL_S", 0.01)
        monkeypatch.setattr(stream, "SILENT_INTERVALS_MAX", inf)
        near, far = await local.connect(third)
        far.connection.send_all = lambda _: None
        monkeypatch.setattr(stream, "SILENT_INTERVALS_MAX", SILENT_INTERVALS_MAX)
        await until(lambda: not local.streams.by_peer)
        assert "nothing arrives" in str(near.connection.ending)
