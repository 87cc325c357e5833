"""Lists and follows the connections that the kernel tracks, deletes them, and resets their marks.

Everything works in the network namespace of the calling thread.
"""

import errno
import socket
import struct
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, Self

from msgspec import Struct
from pyroute2.netlink import NETLINK_NETFILTER, NLM_F_REQUEST, SOL_NETLINK
from pyroute2.netlink.nfnetlink import NFNL_SUBSYS_CTNETLINK
from pyroute2.netlink.nfnetlink import nfctsocket as nfct

from weavemesh.base.types import IPNetwork
from weavemesh.linux.netlink import sockets

# linux/netfilter/nfnetlink_conntrack.h
_NESTED: Final = 0x8000
_TUPLE_ORIG, _STATUS, _PROTOINFO, _TIMEOUT, _MARK, _ID, _ZONE, _MARK_MASK = 1, 3, 4, 7, 8, 12, 18, 21
_SEEN_REPLY, _SRC_NAT = 1 << 1, 1 << 4
"""Bits of the status (linux/netfilter/nf_conntrack_common.h)."""
_COUNTERS_ORIG, _COUNTERS_REPLY = 9, 10
_PACKETS, _BYTES = 1, 2
"""In both. Their positions vary: on some processors, the kernel puts padding before them."""
_TIMESTAMP: Final = 20
_START: Final = 1
"""In `_TIMESTAMP`."""
_TCP_STATE: Final = slice(8, 9)
"""In `_PROTOINFO`."""
_CLOSED: Final = (b"\7", b"\10")
"""TIME_WAIT and CLOSE (linux/netfilter/nf_conntrack_tcp.h)"""
_HEADER_BYTES: Final = 4
"""struct nfgenmsg"""
_AT_ONCE: Final = 100

_TUPLES: Final[Mapping[int, struct.Struct]] = {
    socket.AF_INET: struct.Struct("!12x4s4x4s8xB7xH6xH"),
    socket.AF_INET6: struct.Struct("!12x16s4x16s8xB7xH6xH"),
}
"""For each family: source, destination, protocol and ports, in the kernel's order of the attributes.

To search for the attributes would take 7 µs in place of 0.4 µs, and there may be 20,000 events a second.
"""

_LIST: Final[int] = NFNL_SUBSYS_CTNETLINK << 8 | nfct.IPCTNL_MSG_CT_GET
_CHANGE: Final[int] = NFNL_SUBSYS_CTNETLINK << 8 | nfct.IPCTNL_MSG_CT_NEW
_DELETE: Final[int] = NFNL_SUBSYS_CTNETLINK << 8 | nfct.IPCTNL_MSG_CT_DELETE
_STATISTICS: Final[int] = NFNL_SUBSYS_CTNETLINK << 8 | nfct.IPCTNL_MSG_CT_GET_STATS_CPU
_GROUPS: Final = 1 << 0 | 1 << 2
"""NFNLGRP_CONNTRACK_NEW and NFNLGRP_CONNTRACK_DESTROY (linux/netfilter/nfnetlink_compat.h)"""
_BUFFER_BYTES: Final = 1 << 20
"""For some thousand events."""
_EVENT_BYTES_MAX: Final = 8192
_SO_RCVBUFFORCE, _SO_MEMINFO, _NETLINK_NO_ENOBUFS = 33, 55, 5  # asm-generic/socket.h, linux/netlink.h
_MEMINFO: Final = struct.Struct("=9I")
"""The last one is the number of dropped messages (linux/sock_diag.h)."""


class Counters(Struct, frozen=True, gc=False):
    """What the kernel has counted for a connection, in both directions."""

    ident: int
    """A hash of its addresses, ports and the kernel's id. A later connection may have the same."""
    packets: int
    bytes_: int
    is_closed: bool
    """It is TCP, and has ended. The kernel holds it for some more time."""
    timeout_s: int
    """The kernel forgets it after this time, unless a packet comes."""


class Connection(Struct, frozen=True):
    """A tracked connection. Its addresses are packed."""

    client: bytes
    target: bytes
    """Where the client sends its packets: the server, or the address of a Service."""
    target_port: int
    server: bytes
    """The one that answers."""
    port: int
    """That of the server. Meaningless if the protocol has no ports."""
    protocol: int
    message: sockets.RawMessage

    @classmethod
    def decode(cls, message: sockets.RawMessage) -> Self:
        """Read a message about a connection."""
        content = message.content
        parts = _TUPLES[content[0]]
        client, target, protocol, _, target_port = parts.unpack_from(content, _HEADER_BYTES)
        (length,) = struct.unpack_from("=H", content, _HEADER_BYTES)
        server, _, _, port, _ = parts.unpack_from(content, _HEADER_BYTES + length)
        return cls(client, target, target_port, server, port, protocol, message)

    @property
    def has_ended(self) -> bool:
        """Whether the message is the event of its end."""
        return self.message.kind == _DELETE

    @property
    def is_answered(self) -> bool:
        """Whether the server has sent a packet."""
        return bool(self._number(_STATUS) & _SEEN_REPLY)

    @property
    def has_source_nat(self) -> bool:
        """Whether the server sees another source than the client's."""
        return bool(self._number(_STATUS) & _SRC_NAT)

    @property
    def zone(self) -> int:
        """0 unless a rule has set one."""
        return self._number(_ZONE)

    def ends_in(self, networks: Sequence[IPNetwork]) -> tuple[bool, bool]:
        """Whether the client is in one of the networks, and whether the server is."""
        client, server = ip_address(self.client), ip_address(self.server)
        return any(client in network for network in networks), any(server in network for network in networks)

    def _number(self, kind: int) -> int:
        return int.from_bytes(sockets.raw_attribute(self.message.content, _HEADER_BYTES, kind) or b"")

    @property
    def is_closed(self) -> bool:
        """Whether it is TCP, and has ended. The kernel holds it for some more time."""
        details = sockets.raw_attribute(self.message.content, _HEADER_BYTES, _NESTED | _PROTOINFO) or b""
        return self.protocol == socket.IPPROTO_TCP and details[_TCP_STATE] in _CLOSED

    @property
    def started_at(self) -> float | None:
        """Unix time of its first packet. None if the kernel has not recorded it, or in the event of its start."""
        times = sockets.raw_attribute(self.message.content, _HEADER_BYTES, _NESTED | _TIMESTAMP) or b""
        return int.from_bytes(dict(sockets.raw_attributes(times)).get(_START, b"")) / 1e9 or None

    def counters(self) -> Counters | None:
        """None if the kernel has not counted it, or if the message is the event of a new connection."""
        values = dict(sockets.raw_attributes(bytes(self.message.content[_HEADER_BYTES:])))
        if _COUNTERS_REPLY not in values:
            return None
        sent, received = (dict(sockets.raw_attributes(values[kind])) for kind in (_COUNTERS_ORIG, _COUNTERS_REPLY))
        return Counters(
            hash((values[_TUPLE_ORIG], values.get(_ID))),
            int.from_bytes(sent[_PACKETS]) + int.from_bytes(received[_PACKETS]),
            int.from_bytes(sent[_BYTES]) + int.from_bytes(received[_BYTES]),
            self.protocol == socket.IPPROTO_TCP and values.get(_PROTOINFO, b"")[_TCP_STATE] in _CLOSED,
            int.from_bytes(values.get(_TIMEOUT, b"")),
        )


def is_unsupported() -> bool:
    """Whether the kernel has no netlink interface to its tracked connections."""
    try:
        with sockets.NetlinkSocket(NETLINK_NETFILTER) as kernel:
            kernel.dump_raw(sockets.request("read statistics", nfct.nfct_msg(), _STATISTICS))
    except OSError as error:
        return error.errno == errno.EINVAL
    return False


def connections(wanted: Callable[[Connection], bool]) -> list[Connection]:
    """The connections that the kernel holds now, as far as they are wanted. OSError."""
    with sockets.NetlinkSocket(NETLINK_NETFILTER) as kernel:
        messages = kernel.dump_raw(
            sockets.request("list connections", nfct.nfct_msg(), _LIST),
            wanted=lambda message: wanted(Connection.decode(message)),
        )
    return [Connection.decode(message) for message in messages]


class ConnectionEvents:
    """New and ended connections. The kernel reports them only while somebody listens.

    It does not report the end of a connection that began before that, unless net.netfilter.nf_conntrack_events is 1.
    """

    def __init__(self) -> None:
        """OSError if the kernel tracks no connections."""
        self._socket = socket.socket(
            socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK, NETLINK_NETFILTER
        )
        self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        self._socket.setsockopt(SOL_NETLINK, _NETLINK_NO_ENOBUFS, 1)
        self._socket.bind((0, _GROUPS))

    def close(self) -> None:
        """Let the kernel report no more."""
        self._socket.close()

    def receive(self) -> Connection | None:
        """The next event. None if there is none now."""
        with suppress(BlockingIOError):
            return Connection.decode(next(sockets.raw_messages(self._socket.recv(_EVENT_BYTES_MAX))))
        return None

    def lost(self) -> int:
        """How many events the kernel has dropped so far, because too many were waiting."""
        dropped: int = _MEMINFO.unpack(self._socket.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _MEMINFO.size))[-1]
        return dropped


def clear_marks(mask: int, flag: int) -> int:
    """Clear the bits of `mask` in the mark of each connection with the bit `flag`. Returns their number. OSError."""
    wanted = nfct.nfct_msg()
    wanted["attrs"] = [("CTA_MARK", flag), ("CTA_MARK_MASK", flag)]
    with sockets.NetlinkSocket(NETLINK_NETFILTER) as kernel:
        messages = kernel.dump_raw(sockets.request("list connections", wanted, _LIST))
    cleared = sockets.pack_attribute(_MARK, bytes(4)) + sockets.pack_attribute(_MARK_MASK, mask.to_bytes(4))
    _send_for_each(messages, _CHANGE, cleared)
    return len(messages)


def delete(wanted: Callable[[Connection], bool]) -> int:
    """Delete these connections, so that their next packets begin new ones. Returns their number. OSError."""
    messages = [connection.message for connection in connections(wanted)]
    _send_for_each(messages, _DELETE)
    return len(messages)


def _send_for_each(messages: Sequence[sockets.RawMessage], kind: int, attributes: bytes = b"") -> None:
    """Send a request about each of these connections. There may be 100,000."""
    with sockets.open_socket(NETLINK_NETFILTER) as sender:
        for start in range(0, len(messages), _AT_ONCE):
            contents = (_identity(message.content) + attributes for message in messages[start : start + _AT_ONCE])
            # Nobody reads the answers: the kernel refuses only if a connection has ended meanwhile.
            sender.send(b"".join(sockets.pack_message(kind, NLM_F_REQUEST, 0, content) for content in contents))


def _identity(content: memoryview) -> bytes:
    """The start of a request about the connection in this message."""
    values = ((kind, sockets.raw_attribute(content, _HEADER_BYTES, kind)) for kind in (_NESTED | _TUPLE_ORIG, _ZONE))
    return bytes(content[:_HEADER_BYTES]) + b"".join(sockets.pack_attribute(kind, of) for kind, of in values if of)
