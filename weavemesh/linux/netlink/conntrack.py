"""Lists, monitors and deletes conntrack entries, and clears their marks.

All functions operate in the network namespace of the calling thread.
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
from weavemesh.linux.netlink.sockets import NFGENMSG_BYTES

# linux/netfilter/nfnetlink_conntrack.h
_NESTED: Final = 0x8000
_TUPLE_ORIG, _STATUS, _PROTOINFO, _TIMEOUT, _MARK, _ID, _ZONE, _MARK_MASK = 1, 3, 4, 7, 8, 12, 18, 21
_SEEN_REPLY, _SRC_NAT = 1 << 1, 1 << 4
"""Bits of a connection's status field (linux/netfilter/nf_conntrack_common.h)."""
_COUNTERS_ORIG, _COUNTERS_REPLY = 9, 10
_PACKETS, _BYTES = 1, 2
"""Attributes nested in the counters of each direction."""
_UNPADDED_COUNTERS: Final = struct.Struct("!4xQ4xQ")
"""Layout of these two attributes, unless the architecture adds padding."""
_TIMESTAMP: Final = 20
_START: Final = 1
"""The start time attribute, nested in `_TIMESTAMP`."""
_TCP_STATE: Final = slice(8, 9)
"""Position of the TCP state within the `_PROTOINFO` attribute."""
_CLOSED: Final = (b"\7", b"\10")
"""The TCP states TIME_WAIT and CLOSE (linux/netfilter/nf_conntrack_tcp.h)."""
_BATCH_REQUESTS_MAX: Final = 100

_TUPLES: Final[Mapping[int, struct.Struct]] = {
    socket.AF_INET: struct.Struct("!12x4s4x4s8xB7xH6xH"),
    socket.AF_INET6: struct.Struct("!12x16s4x16s8xB7xH6xH"),
}
"""Layout of a conntrack tuple for each address family: source, destination, protocol and ports.

The layouts rely on the order in which the kernel emits the attributes. Searching for the attributes would take 7 µs
instead of 0.4 µs, and there may be 20,000 events per second.
"""

_LIST: Final[int] = NFNL_SUBSYS_CTNETLINK << 8 | nfct.IPCTNL_MSG_CT_GET
_CHANGE: Final[int] = NFNL_SUBSYS_CTNETLINK << 8 | nfct.IPCTNL_MSG_CT_NEW
_DELETE: Final[int] = NFNL_SUBSYS_CTNETLINK << 8 | nfct.IPCTNL_MSG_CT_DELETE
_STATISTICS: Final[int] = NFNL_SUBSYS_CTNETLINK << 8 | nfct.IPCTNL_MSG_CT_GET_STATS_CPU
_GROUPS: Final = 1 << 0 | 1 << 2
"""The multicast groups NFNLGRP_CONNTRACK_NEW and NFNLGRP_CONNTRACK_DESTROY (linux/netfilter/nfnetlink_compat.h)."""
_BUFFER_BYTES: Final = 1 << 20
"""Size of the event socket's receive buffer, which holds a few thousand events."""
_EVENT_BYTES_MAX: Final = 8192
_SO_RCVBUFFORCE, _SO_MEMINFO, _NETLINK_NO_ENOBUFS = 33, 55, 5  # asm-generic/socket.h, linux/netlink.h
_MEMINFO: Final = struct.Struct("=9I")
"""Layout of the SO_MEMINFO result, whose last field counts dropped messages (linux/sock_diag.h)."""


class Counters(Struct, frozen=True, gc=False):
    """The packet and byte counters of a connection, summed over both directions."""

    ident: int
    """Hash of the connection's addresses, ports and conntrack ID. A later connection may have the same hash."""
    packets: int
    bytes_: int
    is_closed: bool
    """True for a TCP connection that has closed, but whose conntrack entry has not expired yet."""
    timeout_s: int
    """Time until the conntrack entry expires, unless another packet arrives."""


class Connection(Struct, frozen=True, gc=False):
    """A conntrack entry, with its addresses in packed form."""

    client: bytes
    target: bytes
    """The original destination address: either the server's address or, before DNAT, the address of a Service."""
    target_port: int
    server: bytes
    """Source address of the reply packets, which is the destination after DNAT."""
    port: int
    """The server's port after DNAT. Meaningless for protocols without ports."""
    protocol: int
    message: sockets.RawMessage

    @classmethod
    def decode(cls, message: sockets.RawMessage) -> Self:
        """Decode a conntrack entry from a dump or event message."""
        content = message.content
        parts = _TUPLES[content[0]]
        client, target, protocol, _, target_port = parts.unpack_from(content, NFGENMSG_BYTES)
        (length,) = struct.unpack_from("=H", content, NFGENMSG_BYTES)
        server, _, _, port, _ = parts.unpack_from(content, NFGENMSG_BYTES + length)
        return cls(client, target, target_port, server, port, protocol, message)

    @property
    def has_ended(self) -> bool:
        """Whether this entry came from a destroy event."""
        return self.message.kind == _DELETE

    @property
    def is_answered(self) -> bool:
        """Whether the server has sent at least one reply packet."""
        return bool(self._number(_STATUS) & _SEEN_REPLY)

    @property
    def is_diverted(self) -> bool:
        """Whether destination NAT has changed the server's address or port."""
        return (self.server, self.port) != (self.target, self.target_port)

    @property
    def has_source_nat(self) -> bool:
        """Whether source NAT applies to the connection."""
        return bool(self._number(_STATUS) & _SRC_NAT)

    @property
    def source(self) -> bytes:
        """The client's address after source NAT, to which the server replies."""
        content = self.message.content
        (length,) = struct.unpack_from("=H", content, NFGENMSG_BYTES)
        return bytes(_TUPLES[content[0]].unpack_from(content, NFGENMSG_BYTES + length)[1])

    @property
    def zone(self) -> int:
        """The connection's conntrack zone, which is 0 unless a rule has assigned another."""
        return self._number(_ZONE)

    def ends_in(self, networks: Sequence[IPNetwork]) -> tuple[bool, bool]:
        """Return whether the client's address is in one of `networks`, and whether the server's address is."""
        client, server = ip_address(self.client), ip_address(self.server)
        return any(client in network for network in networks), any(server in network for network in networks)

    def _number(self, kind: int) -> int:
        return int.from_bytes(sockets.raw_attribute(self.message.content, NFGENMSG_BYTES, kind) or b"")

    @property
    def is_closed(self) -> bool:
        """Whether this is a TCP connection that has closed, but whose conntrack entry has not expired yet."""
        details = sockets.raw_attribute(self.message.content, NFGENMSG_BYTES, _NESTED | _PROTOINFO) or b""
        return self.protocol == socket.IPPROTO_TCP and details[_TCP_STATE] in _CLOSED

    @property
    def started_at(self) -> float | None:
        """Unix time of the connection's first packet. None if timestamping is off or this is a new-connection event."""
        times = sockets.raw_attribute(self.message.content, NFGENMSG_BYTES, _NESTED | _TIMESTAMP) or b""
        return int.from_bytes(dict(sockets.raw_attributes(times)).get(_START, b"")) / 1e9 or None

    def counters(self) -> Counters | None:
        """Return the connection's counters, or None if accounting was disabled or this is a new-connection event."""
        values = dict(sockets.raw_attributes(self.message.content[NFGENMSG_BYTES:]))
        if _COUNTERS_REPLY not in values:
            return None
        sent_packets, sent_bytes = _packets_and_bytes(values[_COUNTERS_ORIG])
        received_packets, received_bytes = _packets_and_bytes(values[_COUNTERS_REPLY])
        return Counters(
            hash((values[_TUPLE_ORIG], values.get(_ID))),
            sent_packets + received_packets,
            sent_bytes + received_bytes,
            self.protocol == socket.IPPROTO_TCP and values.get(_PROTOINFO, b"")[_TCP_STATE] in _CLOSED,
            int.from_bytes(values.get(_TIMEOUT, b"")),
        )


def _packets_and_bytes(counters: bytes) -> tuple[int, int]:
    if len(counters) == _UNPADDED_COUNTERS.size:
        return _UNPADDED_COUNTERS.unpack(counters)
    values = dict(sockets.raw_attributes(counters))
    return int.from_bytes(values[_PACKETS]), int.from_bytes(values[_BYTES])


def is_unsupported() -> bool:
    """Return whether the kernel lacks the netlink interface to conntrack."""
    try:
        with sockets.NetlinkSocket(NETLINK_NETFILTER) as kernel:
            kernel.dump_raw(sockets.request("read statistics", nfct.nfct_msg(), _STATISTICS))
    except OSError as error:
        return error.errno == errno.EINVAL
    return False


def connections(wanted: Callable[[Connection], bool]) -> list[Connection]:
    """Return the conntrack entries that `wanted` accepts. Raises OSError if the dump fails."""
    with sockets.NetlinkSocket(NETLINK_NETFILTER) as kernel:
        messages = kernel.dump_raw(
            sockets.request("list connections", nfct.nfct_msg(), _LIST),
            wanted=lambda message: wanted(Connection.decode(message)),
        )
    return [Connection.decode(message) for message in messages]


class ConnectionEvents:
    """A subscription to conntrack events for new and destroyed connections.

    The kernel generates events only while there is a subscriber. It does not report the end of a connection that
    predates the subscription, unless net.netfilter.nf_conntrack_events is 1.
    """

    def __init__(self) -> None:
        """Subscribe to the events. Raises OSError if the kernel has no connection tracking."""
        self._socket = socket.socket(
            socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK, NETLINK_NETFILTER
        )
        self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
        self._socket.setsockopt(SOL_NETLINK, _NETLINK_NO_ENOBUFS, 1)
        self._socket.bind((0, _GROUPS))

    def close(self) -> None:
        """Close the socket, which ends the subscription."""
        self._socket.close()

    def receive(self) -> Connection | None:
        """Return the next event without blocking, or None if no event is pending."""
        with suppress(BlockingIOError):
            return Connection.decode(next(sockets.raw_messages(self._socket.recv(_EVENT_BYTES_MAX))))
        return None

    def lost(self) -> int:
        """Return the total number of events that the kernel has dropped because the receive buffer was full."""
        dropped: int = _MEMINFO.unpack(self._socket.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _MEMINFO.size))[-1]
        return dropped


def clear_marks(mask: int, flag: int) -> int:
    """Clear the `mask` bits in the mark of every connection whose mark has the `flag` bit set.

    Returns the number of such connections. Raises OSError if a netlink request fails.
    """
    wanted = nfct.nfct_msg()
    wanted["attrs"] = [("CTA_MARK", flag), ("CTA_MARK_MASK", flag)]
    with sockets.NetlinkSocket(NETLINK_NETFILTER) as kernel:
        messages = kernel.dump_raw(sockets.request("list connections", wanted, _LIST))
    cleared = sockets.pack_attribute(_MARK, bytes(4)) + sockets.pack_attribute(_MARK_MASK, mask.to_bytes(4))
    _send_for_each(messages, _CHANGE, cleared)
    return len(messages)


def delete(wanted: Callable[[Connection], bool]) -> int:
    """Delete the conntrack entries that `wanted` accepts, so that their next packets start new connections.

    Returns the number of such entries. Raises OSError if a netlink request fails.
    """
    messages = [connection.message for connection in connections(wanted)]
    _send_for_each(messages, _DELETE)
    return len(messages)


def _send_for_each(messages: Sequence[sockets.RawMessage], kind: int, attributes: bytes = b"") -> None:
    """Send a request of type `kind` for each conntrack entry in `messages`, in batches, as there may be 100,000."""
    with sockets.open_socket(NETLINK_NETFILTER) as sender:
        for start in range(0, len(messages), _BATCH_REQUESTS_MAX):
            contents = (
                _identity(message.content) + attributes for message in messages[start : start + _BATCH_REQUESTS_MAX]
            )
            # The responses are not read, because a request only fails if its connection has ended in the meantime.
            sender.send(b"".join(sockets.pack_message(kind, NLM_F_REQUEST, 0, content) for content in contents))


def _identity(content: memoryview) -> bytes:
    """Return the header, original tuple and zone that identify a conntrack entry in a request."""
    values = ((kind, sockets.raw_attribute(content, NFGENMSG_BYTES, kind)) for kind in (_NESTED | _TUPLE_ORIG, _ZONE))
    return bytes(content[:NFGENMSG_BYTES]) + b"".join(
        sockets.pack_attribute(kind, value) for kind, value in values if value
    )
