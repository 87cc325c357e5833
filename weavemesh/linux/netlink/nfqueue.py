"""Receives the packets that rules of nftables queue (NFQUEUE). Each waits in the kernel for its verdict."""

import asyncio
import struct
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, Self

from msgspec import Struct
from pyroute2.netlink import NETLINK_NETFILTER
from pyroute2.netlink.nfnetlink import NFNL_SUBSYS_QUEUE

from weavemesh.linux.netlink.sockets import NetlinkSocket, Request, pack_attribute, raw_attributes
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.nftables.expressions import Expression

PACKETS_MAX: Final = 16384
"""That wait for a verdict. The kernel drops others."""
AT_ONCE: Final = 256
"""So that a flood leaves time for other work."""
_BUFFER_BYTES: Final = 1 << 24
"""The kernel takes this memory only for packets that are not read yet."""

# linux/netfilter/nfnetlink_queue.h
_PACKET, _VERDICT, _CONFIGURATION, _VERDICT_UP_TO = (NFNL_SUBSYS_QUEUE << 8 | kind for kind in range(4))
_PACKET_HEADER, _VERDICT_HEADER, _PAYLOAD = 1, 2, 10
_COMMAND, _PARAMETERS, _LENGTH_MAX, _FLAGS_MASK, _FLAGS = 1, 2, 3, 4, 5
_BIND, _COPY_PACKET, _FAIL_OPEN = 1, 2, 1
_DROP, _ACCEPT = 0, 1
_HEADER_BYTES: Final = 4


class QueuedPacket(Struct, frozen=True):
    """The kernel has joined fragments, and split what a device would split."""

    number: int
    content: bytes
    """From the IP header on, at most 65,531 bytes."""


class Verdict(Struct, frozen=True):
    """What becomes of a packet."""

    number: int
    is_accepted: bool = True
    replacement: bytes = b""
    """Another packet, with its checksums."""


async def statement(queue: int) -> nft.Part:
    """`queue num QUEUE bypass`, as this kernel takes it. Without a listener, packets pass. NftablesError.

    Some kernels have only the target of iptables.
    """
    native = (Expression("queue", {"NUM": queue, "TOTAL": 1, "FLAGS": ["NFT_QUEUE_FLAG_BYPASS"]}),)
    target = (Expression("target", {"NAME": "NFQUEUE", "REV": 3, "INFO": struct.pack("=HHH2x", queue, 1, 1)}),)
    with suppress(ruleset.NftablesError):
        return await _tried(native)
    return await _tried(target)


async def _tried(part: nft.Part) -> nft.Part:
    await asyncio.to_thread(ruleset.check, nft.Chain("unused", ((part,),)))
    return part


class PacketQueue:
    """One queue, in the network namespace of the thread that opens it. If the process is killed, packets are lost."""

    def __init__(self, queue: int) -> None:
        """OSError; EPERM if another program has the queue."""
        self._header = bytes(2) + queue.to_bytes(2)
        self._last: int | None = None
        self._kernel = NetlinkSocket(NETLINK_NETFILTER)
        try:
            self._kernel.set_buffer(_BUFFER_BYTES)
            attributes = (
                pack_attribute(_COMMAND, struct.pack("B3x", _BIND))
                + pack_attribute(_PARAMETERS, struct.pack("!IB", 0xFFFF, _COPY_PACKET))
                + pack_attribute(_LENGTH_MAX, PACKETS_MAX.to_bytes(4))
            )
            # Not `perform`, which would discard the packets that come before the acknowledgement.
            self._kernel.tell([self._configuration(attributes)])
            self._kernel.raise_refusal()
        except OSError:
            self._kernel.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Accept all packets that wait, and release the queue."""
        fail_open = b"".join(pack_attribute(kind, _FAIL_OPEN.to_bytes(4)) for kind in (_FLAGS_MASK, _FLAGS))
        with self._kernel, suppress(OSError):
            self._kernel.tell([self._configuration(fail_open + pack_attribute(_LENGTH_MAX, bytes(4)))])
            while self.waiting():
                pass
            if self._last is not None:
                self._kernel.tell([self._verdict(Verdict(self._last), _VERDICT_UP_TO)])

    def fileno(self) -> int:
        """It is readable if there are new packets."""
        return self._kernel.fileno()

    def waiting(self) -> list[QueuedPacket]:
        """Some of the new packets, without waiting for any."""
        packets = []
        for message in self._kernel.waiting(_PACKET, messages_max=AT_ONCE):
            values = dict(raw_attributes(message.content[_HEADER_BYTES:]))
            self._last = int.from_bytes(values[_PACKET_HEADER][:4])
            packets.append(QueuedPacket(self._last, values.get(_PAYLOAD, b"")))
        return packets

    def decide(self, verdicts: Iterable[Verdict]) -> None:
        """The packets go on in this order."""
        self._kernel.tell([self._verdict(verdict, _VERDICT) for verdict in verdicts])

    def _configuration(self, attributes: bytes) -> Request:
        return Request("queue packets", (_CONFIGURATION, 0, self._header + attributes))

    def _verdict(self, verdict: Verdict, kind: int) -> Request:
        code = _ACCEPT if verdict.is_accepted else _DROP
        content = self._header + pack_attribute(_VERDICT_HEADER, struct.pack("!II", code, verdict.number))
        if verdict.replacement:
            content += pack_attribute(_PAYLOAD, verdict.replacement)
        return Request("decide about a packet", (kind, 0, content))
