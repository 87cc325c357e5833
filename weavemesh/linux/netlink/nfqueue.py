"""Receives the packets that nftables rules send to an NFQUEUE. The kernel holds each packet until it gets a verdict."""

import asyncio
import errno
import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, Self

from msgspec import Struct
from pyroute2.netlink import NETLINK_NETFILTER, NLMSG_ERROR
from pyroute2.netlink.nfnetlink import NFNL_SUBSYS_QUEUE

from weavemesh.linux.netlink.sockets import (
    NFGENMSG_BYTES,
    NetlinkSocket,
    Request,
    pack_attribute,
    raw_attribute,
    raw_attributes,
)
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.nftables.expressions import Expression

PACKETS_MAX: Final = 16384
"""Maximum number of packets that can await a verdict. While the queue is full, the kernel drops new packets."""
BATCH_PACKETS_MAX: Final = 256
"""Maximum number of packets to read per call, so that a flood does not starve other tasks."""
_BUFFER_BYTES: Final = 1 << 24
"""Size limit of the receive buffer. The kernel allocates this memory only as unread packets accumulate."""

# linux/netfilter/nfnetlink_queue.h
_PACKET, _VERDICT, _CONFIGURATION, _VERDICT_UP_TO = (NFNL_SUBSYS_QUEUE << 8 | kind for kind in range(4))
_PACKET_HEADER, _VERDICT_HEADER, _PAYLOAD = 1, 2, 10
_COMMAND, _PARAMETERS, _LENGTH_MAX, _FLAGS_MASK, _FLAGS = 1, 2, 3, 4, 5
_BIND, _COPY_PACKET, _FAIL_OPEN = 1, 2, 1
_DROP, _ACCEPT = 0, 1
_COPY: Final = 0
"""NFQA_UNSPEC, an attribute that the kernel ignores."""
_ERROR: Final = struct.Struct(f"=i16x{NFGENMSG_BYTES}x")
"""A netlink error up to the attributes of the failed request, which it quotes in full."""


class QueuedPacket(Struct, frozen=True):
    """A packet that awaits a verdict. The kernel has already reassembled fragments and segmented GSO packets."""

    number: int
    content: bytes
    """The packet from its IP header onwards, truncated to 65,531 bytes."""


class Verdict(Struct, frozen=True):
    """The decision to accept, replace or drop a queued packet."""

    number: int
    is_accepted: bool = True
    replacement: bytes = b""
    """A packet with valid checksums to deliver instead of the original, or empty to keep the original."""
    copy: bytes = b""
    """What `on_lost` gets if the kernel has dropped the packet before this verdict, or empty for no call."""


async def statement(queue: int) -> nft.Part:
    """Return the statement `queue num QUEUE bypass` in a form that this kernel supports.

    With `bypass`, packets pass if no process is listening. Some kernels only have the iptables NFQUEUE target, which is
    used as a fallback. Raises NftablesError if the kernel supports neither form.
    """
    native = (Expression("queue", {"NUM": queue, "TOTAL": 1, "FLAGS": ["NFT_QUEUE_FLAG_BYPASS"]}),)
    target = (Expression("target", {"NAME": "NFQUEUE", "REV": 3, "INFO": struct.pack("=HHH2x", queue, 1, 1)}),)
    with suppress(ruleset.NftablesError):
        return await _checked(native)
    # `nft` lists the target as the native statement, which this kernel could not load.
    return await _checked(nft.unsaved(target))


async def _checked(part: nft.Part) -> nft.Part:
    await asyncio.to_thread(ruleset.check, nft.Chain("unused", ((part,),)))
    return part


class PacketQueue:
    """An NFQUEUE in the network namespace of the thread that opens it. Queued packets are lost if the process dies."""

    def __init__(self, queue: int, *, on_lost: Callable[[bytes], None] = lambda _: None) -> None:
        """Bind to a queue. Raises OSError on failure, with EPERM if another process has bound the queue."""
        self._header = bytes(2) + queue.to_bytes(2)
        self._on_lost = on_lost
        self._last: int | None = None
        self._kernel = NetlinkSocket(NETLINK_NETFILTER)
        try:
            self._kernel.set_buffer(_BUFFER_BYTES)
            attributes = (
                pack_attribute(_COMMAND, struct.pack("B3x", _BIND))
                + pack_attribute(_PARAMETERS, struct.pack("!IB", 0xFFFF, _COPY_PACKET))
                + pack_attribute(_LENGTH_MAX, PACKETS_MAX.to_bytes(4))
            )
            # Bind to the queue without requesting a netlink acknowledgement, because waiting for one would discard any
            # queued packets that arrive first.
            self._kernel.send_without_ack([self._configuration(attributes)])
            self._kernel.raise_pending_error()
        except OSError:
            self._kernel.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Accept all packets that still await a verdict, and release the queue."""
        fail_open = b"".join(pack_attribute(kind, _FAIL_OPEN.to_bytes(4)) for kind in (_FLAGS_MASK, _FLAGS))
        with self._kernel, suppress(OSError):
            self._kernel.send_without_ack([self._configuration(fail_open + pack_attribute(_LENGTH_MAX, bytes(4)))])
            while self.waiting():
                pass
            if self._last is not None:
                self._kernel.send_without_ack([self._verdict(Verdict(self._last), _VERDICT_UP_TO)])

    def fileno(self) -> int:
        """Return a file descriptor that becomes readable when packets are pending."""
        return self._kernel.fileno()

    def waiting(self) -> list[QueuedPacket]:
        """Return the next batch of queued packets without blocking, and report the verdicts that came too late."""
        packets: list[QueuedPacket] = []
        while not packets and (messages := self._kernel.waiting(_PACKET, NLMSG_ERROR, messages_max=BATCH_PACKETS_MAX)):
            for message in messages:
                if message.kind == NLMSG_ERROR:
                    self._report_loss(message.content)
                    continue
                values = dict(raw_attributes(message.content[NFGENMSG_BYTES:]))
                self._last = int.from_bytes(values[_PACKET_HEADER][:4])
                packets.append(QueuedPacket(self._last, values.get(_PAYLOAD, b"")))
        return packets

    def _report_loss(self, error: memoryview) -> None:
        (code,) = _ERROR.unpack_from(error)
        if code == -errno.ENOENT and (copy := raw_attribute(error, _ERROR.size, _COPY)):
            self._on_lost(copy)

    def decide(self, verdicts: Iterable[Verdict]) -> None:
        """Send verdicts to the kernel. Accepted packets continue in the order of their verdicts."""
        self._kernel.send_without_ack([self._verdict(verdict, _VERDICT) for verdict in verdicts])

    def _configuration(self, attributes: bytes) -> Request:
        return Request("queue packets", (_CONFIGURATION, 0, self._header + attributes))

    def _verdict(self, verdict: Verdict, kind: int) -> Request:
        code = _ACCEPT if verdict.is_accepted else _DROP
        content = self._header + pack_attribute(_VERDICT_HEADER, struct.pack("!II", code, verdict.number))
        if verdict.replacement:
            content += pack_attribute(_PAYLOAD, verdict.replacement)
        if verdict.copy:
            content += pack_attribute(_COPY, verdict.copy)
        return Request("decide about a packet", (kind, 0, content))
