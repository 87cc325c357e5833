"""Packets that rules of nftables log arrive in the agent."""

import asyncio
import socket

import pytest

from weavemesh.base.errors import UserError
from weavemesh.base.ip_packet import IpPacket
from weavemesh.linux.netlink.nflog import PacketLog

pytestmark = pytest.mark.root

GROUP = 6783


@pytest.fixture
def logging_machine(machine):
    """It logs what it sends to UDP port 5000."""
    machine.nft(
        "add table inet logs; add chain inet logs output { type filter hook output priority 0; }; "
        f'add rule inet logs output udp dport 5000 log group {GROUP} prefix "out" snaplen 60'
    )
    return machine


def send(*sizes):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        for size in sizes:
            sender.sendto(bytes(size), ("127.0.0.1", 5000))


def test_a_logged_packet_has_prefix_and_headers(logging_machine):
    async def main():
        with PacketLog(GROUP) as log:
            send(1, 1000)
            packets = await log.receive()
            if len(packets) == 1:  # the kernel's timer has expired between the two
                packets += await log.receive()
        first, second = packets
        header = IpPacket.parse(first.content)
        assert header is not None
        assert (first.prefix, header.destination) == ("out", bytes([127, 0, 0, 1]))
        assert (header.protocol_name, header.ports[1]) == ("udp", 5000)
        assert (len(first.content), len(second.content)) == (29, 60)

    logging_machine.call_async(main)


def test_packets_are_received_after_too_many(logging_machine):
    async def main():
        with PacketLog(GROUP) as log:
            send(*[1] * 100_000)  # nobody reads meanwhile, so the buffer overflows
            lengths = set()
            async with asyncio.timeout(60):
                while 30 not in lengths:
                    send(2)
                    lengths |= {len(one.content) for one in await log.receive()}

    logging_machine.call_async(main)


def test_a_group_has_one_receiver(logging_machine):
    async def main():
        with (
            PacketLog(GROUP),
            pytest.raises(UserError, match=r"another process receives .* 6783; configure it to use another"),
        ):
            PacketLog(GROUP)
        PacketLog(GROUP).close()

    logging_machine.call_async(main)
