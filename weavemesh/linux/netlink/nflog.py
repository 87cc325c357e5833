"""Receives the packets that nftables rules log to an NFLOG group (`log group NUMBER`)."""

import errno
from contextlib import suppress
from typing import Any, Final, Self

from msgspec import Struct
from pyroute2.netlink import NETLINK_NETFILTER
from pyroute2.netlink.nfnetlink import NFNL_SUBSYS_ULOG, nfgen_msg

from weavemesh.base.errors import UserError
from weavemesh.linux import codes
from weavemesh.linux.netlink.sockets import (
    NFGENMSG_BYTES,
    KernelError,
    NetlinkSocket,
    RawMessage,
    raw_attributes,
    request,
)

DELAY_S: Final = 0.1
"""How long the kernel collects logged packets into one batch. Batching saves CPU time at high packet rates."""

# linux/netfilter/nfnetlink_log.h
_PACKET, _CONFIGURATION = NFNL_SUBSYS_ULOG << 8, NFNL_SUBSYS_ULOG << 8 | 1
_BIND: Final = 1
_MARK, _INTERFACE, _PAYLOAD, _PREFIX = 2, 4, 9, 10


class LoggedPacket(Struct, frozen=True):
    """A packet that an nftables rule has logged, as it was when the rule matched."""

    prefix: str
    """The log prefix of the rule that logged the packet."""
    content: bytes
    """The packet from its IP header onwards, truncated to the rule's snapshot length."""
    mark: int = 0
    interface: int = 0
    """Index of the interface on which the packet arrived."""


class PacketLog:
    """Receives the packets of one NFLOG group, in the network namespace of the thread that opens it."""

    def __init__(self, group: int, *, delay_s: float = DELAY_S, buffer_bytes: int | None = None) -> None:
        """Bind to an NFLOG group. Raises UserError if the kernel lacks NFLOG or another process has bound the group."""
        try:
            self._kernel = NetlinkSocket(NETLINK_NETFILTER)
        except OSError as error:
            raise _unusable(group, error) from error
        if buffer_bytes is not None:
            self._kernel.set_buffer(buffer_bytes)
        try:
            self._kernel.perform(request("log packets", _configuration(group, delay_s), _CONFIGURATION))
        except KernelError as error:
            self.close()
            raise _unusable(group, error) from error

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the socket, which releases the NFLOG group."""
        self._kernel.close()

    def fileno(self) -> int:
        """Return a file descriptor that becomes readable when packets are pending."""
        return self._kernel.fileno()

    def waiting(self, *, messages_max: int) -> list[LoggedPacket]:
        """Return the pending packets without blocking.

        A result with fewer than `messages_max` packets means that the socket is drained.
        """
        return [_decode(message) for message in self._kernel.waiting(_PACKET, messages_max=messages_max)]

    async def receive(self) -> list[LoggedPacket]:
        """Wait for the next logged packets. Returns an empty list if the receive buffer overflowed."""
        # A receive buffer overflow is reported as ENOBUFS.
        with suppress(OSError):
            while True:
                messages = await self._kernel.receive()
                if packets := [_decode(message) for message in messages if message.kind == _PACKET]:
                    return packets
        return []


def _decode(message: RawMessage) -> LoggedPacket:
    """Decode a logged packet without pyroute2, which takes 0.2 ms per packet, or 2% of a CPU at 100 packets/s."""
    values = dict(raw_attributes(message.content[NFGENMSG_BYTES:]))
    prefix, payload, mark, interface = (values.get(kind, b"") for kind in (_PREFIX, _PAYLOAD, _MARK, _INTERFACE))
    text = prefix.rstrip(b"\0").decode(errors="replace")
    return LoggedPacket(text, payload, int.from_bytes(mark), int.from_bytes(interface))


class _Configuration(nfgen_msg):  # type: ignore[misc]
    """An NFLOG configuration message, which pyroute2 0.9.7 does not define."""

    prefix = "NFULA_CFG_"
    nla_map = (
        ("NFULA_CFG_UNSPEC", "none"),
        ("NFULA_CFG_CMD", "uint8"),
        ("NFULA_CFG_MODE", "cdata"),
        ("NFULA_CFG_NLBUFSIZ", "be32"),
        ("NFULA_CFG_TIMEOUT", "be32"),
    )


def _configuration(group: int, delay_s: float) -> Any:
    message = _Configuration()
    message["res_id"] = group
    message["attrs"] = [
        ("NFULA_CFG_CMD", _BIND),
        ("NFULA_CFG_TIMEOUT", round(100 * delay_s)),
    ]
    return message


def _unusable(group: int, error: OSError) -> UserError:
    if error.errno == errno.EPERM:
        return UserError(
            f"another process receives the packets that nftables logs to group {group}",
            remedy="configure it to use another group (its process id is in /proc/net/netfilter/nfnetlink_log)",
            code=codes.PACKET_LOG_FAILED,
        )
    return UserError(
        f"the kernel cannot log packets ({error.strerror})",
        remedy="check that it has the module nfnetlink_log",
        code=codes.PACKET_LOG_FAILED,
    )
