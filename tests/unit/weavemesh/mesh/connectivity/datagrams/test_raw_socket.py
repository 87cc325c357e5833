"""Raw sockets working alongside a UDP socket that owns the port, over IPv4 and IPv6."""

import asyncio
import os
import socket
from ipaddress import ip_address

import pytest

from gossip.adaptive_timeout import AdaptiveTimeout
from tests.toolkit.waiting import DEADLINE_S
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.datagrams.check_packet import CHECK_BYTES
from weavemesh.mesh.connectivity.datagrams.raw_socket import QUEUED_S_MAX, RawPort
from weavemesh.mesh.limits import flood_guard

MAGIC = b"WMK1"
UDP_SEGMENT = 103
LOOPBACKS = ["127.0.0.1", "::1"]


def udp(address):
    sock = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
    sock.bind((address, 0))
    sock.settimeout(DEADLINE_S)
    return sock


@pytest.fixture(autouse=True)
def root():
    if os.geteuid() != 0:
        pytest.skip("needs root: raw sockets")


@pytest.mark.parametrize("address", LOOPBACKS)
async def test_datagrams_leave_from_the_port_of_another_socket(address):
    with udp(address) as owner, udp(address) as listener:
        port = owner.getsockname()[1]
        raw = RawPort.open(port=port, others=range(0), magic=MAGIC)
        raw.send(MAGIC + b"hello", Endpoint(ip_address(address), listener.getsockname()[1]))
        raw.close()
        content, source = listener.recvfrom(100)
        assert content == MAGIC + b"hello" and source[:2] == (address, port)


@pytest.mark.parametrize("address", LOOPBACKS)
async def test_only_datagrams_with_the_magic_number_are_received(address):
    with udp(address) as owner, udp(address) as speaker, udp(address) as stranger:
        # The kernel never assigns ephemeral ports this low. A RawPort receives both address families, so each family's
        # test uses its own ports.
        first = 20000 + 100 * LOOPBACKS.index(address)
        port, others = owner.getsockname()[1], range(first, first + 10)
        raw = RawPort.open(port=port, others=others, magic=MAGIC)
        for content, to in (
            (b"no magic", port),
            (MAGIC + b"elsewhere", stranger.getsockname()[1]),
            (MAGIC + b"below", others.start - 1),
            (MAGIC + b"above", others.stop),
            (MAGIC + b"first", port),
            (MAGIC + b"last of the others", others.stop - 1),
        ):
            speaker.sendto(content, (address, to))
        seen = []
        async with asyncio.timeout(DEADLINE_S):
            async for content, source, local in raw:
                seen.append((content, local.port))
                assert source == Endpoint(ip_address(address), speaker.getsockname()[1])
                assert local.address == ip_address(address)
                if len(seen) == 2:
                    break
        assert seen == [(MAGIC + b"first", port), (MAGIC + b"last of the others", others.stop - 1)]
        raw.close()


@pytest.mark.parametrize("address", LOOPBACKS)
async def test_checks_that_arrive_coalesced_are_all_received(address):
    checks = [MAGIC.ljust(CHECK_BYTES, filler) for filler in (b"a", b"b", b"c")]
    with udp(address) as owner, udp(address) as speaker:
        raw = RawPort.open(port=owner.getsockname()[1], others=range(0), magic=MAGIC)
        # Loopback delivers such a batch in one piece, as a network card with GRO does.
        speaker.setsockopt(socket.SOL_UDP, UDP_SEGMENT, CHECK_BYTES)
        speaker.sendto(b"".join(checks), owner.getsockname())
        arrived = aiter(raw)
        async with asyncio.timeout(DEADLINE_S):
            for check in checks:
                assert (await anext(arrived))[0] == check
        raw.close()


async def test_the_source_address_and_port_can_be_set():
    with udp("127.0.0.1") as owner, udp("127.0.0.1") as listener:
        raw = RawPort.open(port=owner.getsockname()[1], others=range(0), magic=MAGIC)
        to = Endpoint(ip_address("127.0.0.1"), listener.getsockname()[1])
        raw.send(MAGIC, to, local=Endpoint(ip_address("127.0.0.5"), 40001))
        raw.close()
        assert listener.recvfrom(100)[1] == ("127.0.0.5", 40001)


async def test_a_busy_host_keeps_datagrams_for_longer(monkeypatch):
    timeouts = AdaptiveTimeout()
    with udp("127.0.0.1") as owner, udp("127.0.0.1") as speaker:
        raw = RawPort.open(port=owner.getsockname()[1], others=range(0), magic=MAGIC, timeouts=timeouts)
        now = 0.0
        monkeypatch.setattr(raw, "_clock", lambda: now)
        for content in (b"first", b"late"):
            speaker.sendto(MAGIC + content, owner.getsockname())
        arrived = aiter(raw)
        assert (await anext(arrived))[0] == MAGIC + b"first"
        now += QUEUED_S_MAX + 1
        timeouts.timer_fired(0.0, now)
        speaker.sendto(MAGIC + b"fresh", owner.getsockname())
        assert (await anext(arrived))[0] == MAGIC + b"late"
        raw.close()


async def test_datagrams_that_have_waited_too_long_are_dropped(monkeypatch):
    with udp("127.0.0.1") as owner, udp("127.0.0.1") as speaker:
        raw = RawPort.open(port=owner.getsockname()[1], others=range(0), magic=MAGIC)
        now = 0.0
        monkeypatch.setattr(raw, "_clock", lambda: now)
        for content in (b"first", b"stale"):
            speaker.sendto(MAGIC + content, owner.getsockname())
        arrived = aiter(raw)
        assert (await anext(arrived))[0] == MAGIC + b"first"
        now += QUEUED_S_MAX + 1
        speaker.sendto(MAGIC + b"fresh", owner.getsockname())
        assert (await anext(arrived))[0] == MAGIC + b"fresh"
        assert raw.lost == 1
        raw.close()


async def test_a_refused_datagram_counts_as_lost():
    raw = RawPort.open(port=6783, others=range(0), magic=MAGIC)
    raw.send(MAGIC, Endpoint(ip_address("255.255.255.255"), 1))
    assert raw.lost == 1
    raw.close()


@pytest.mark.parametrize("address", LOOPBACKS)
async def test_the_kernel_drops_a_flood_but_not_other_senders_at_its_address(address, monkeypatch):
    monkeypatch.setattr(flood_guard, "DATAGRAMS_BURST", 10)
    monkeypatch.setattr(flood_guard, "DATAGRAMS_PER_SECOND", 0.001)
    monkeypatch.setattr(flood_guard, "EXCESS_MAX", 50)
    monkeypatch.setattr(flood_guard, "BLOCKED_S", 1000.0)
    with udp(address) as owner, udp(address) as speaker:
        to = owner.getsockname()
        raw = RawPort.open(port=to[1], others=range(0), magic=MAGIC)
        arrived = aiter(raw)
        # The second flood is larger than the buffer of the socket.
        for count in (100, 10_000):
            for _ in range(count):
                speaker.sendto(MAGIC + b"..mallory", to)
            speaker.sendto(MAGIC + b"..anne", to)
            async with asyncio.timeout(60):
                while b"anne" not in (await anext(arrived))[0]:
                    pass
        raw.close()


@pytest.mark.parametrize("content", [MAGIC, MAGIC + b"odd"])
async def test_datagrams_over_ipv4_have_a_checksum(content):
    with udp("127.0.0.1") as listener, socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP) as capture:
        port = listener.getsockname()[1]
        raw = RawPort.open(port=port, others=range(0), magic=MAGIC)
        raw.send(content, Endpoint(ip_address("127.0.0.1"), port))
        raw.close()
        # The kernel would drop a datagram with a wrong checksum.
        assert listener.recv(100) == content
        packet = next(packet for packet in iter(lambda: capture.recv(100), b"") if packet[22:24] == port.to_bytes(2))
        assert any(packet[26:28])
