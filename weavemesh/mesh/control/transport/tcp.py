"""Resolves host names and opens TCP connections, converting errors into `LinkFailed`."""

import asyncio
import errno
import ipaddress
import os
import socket
import struct
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from math import inf
from typing import Final, TypeVar, cast

from weavemesh.base import node_remedies
from weavemesh.base.own_pod import with_node_note
from weavemesh.linux import name_lookup, resolv_conf
from weavemesh.linux.name_lookup import Address
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed
from weavemesh.mesh.peers.routes import RouteTable

DIAL_ADDRESSES_MAX: Final = 8
"""Maximum number of addresses to try for one host name."""
SEGMENT_BYTES_MAX: Final = 1220
"""TCP maximum segment size for both directions. Segments of this size fit a path MTU of 1280, so links work even where
routers drop the ICMP messages that path MTU discovery needs.
"""

_TCP_INFO: Final = 11
"""The socket option from <linux/tcp.h>. Some builds of Python lack such constants."""
_LAST_ACK_MS: Final = struct.Struct("=56xI")
"""The start of `struct tcp_info`, up to `tcpi_last_ack_recv`."""
_RETRANSMISSIONS: Final = struct.Struct("=100xI")
"""The same, up to `tcpi_total_retrans`."""
_SEND_STATE: Final = struct.Struct("=xB22xI116xI")
"""The fields `tcpi_ca_state`, `tcpi_unacked` and `tcpi_notsent_bytes` of `struct tcp_info`."""
_WINDOW_REDUCED: Final = 2  # TCP_CA_CWR

T = TypeVar("T")

Attempt = Callable[[Address, float], Awaitable[T]]
"""A function that dials one address within its share of the timeout, in seconds. It raises LinkFailed."""


async def connect(address: Address, *, routes: RouteTable, timeout_s: float) -> socket.socket:
    """Return a connected, non-blocking socket.

    Raises LinkFailed if the connection fails, or if one of `routes` would send it through a tunnel.
    """
    family, sockaddr = address
    if route := routes.tunnelled(ipaddress.ip_address(sockaddr[0])):
        raise LinkFailed(f"control links do not use the route to {route.network}", Failure.UNREACHABLE)
    try:
        with ExitStack() as stack:
            plain = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
            plain.setblocking(False)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES_MAX)
            async with asyncio.timeout(timeout_s):
                await asyncio.get_running_loop().sock_connect(plain, sockaddr)
            stack.pop_all()
    except TimeoutError as error:
        raise LinkFailed(f"no answer within {timeout_s:.1f} s", Failure.TIMEOUT) from error
    except OSError as error:
        raise connect_failure(error) from error
    return plain


async def connect_to_host(host: str, port: int, *, routes: RouteTable, timeout_s: float) -> socket.socket:
    """Return a socket connected to one of the host's addresses. Raises LinkFailed if none is reachable."""

    async def attempt(address: Address, share_s: float) -> socket.socket:
        return await connect(address, routes=routes, timeout_s=share_s)

    return await try_host(host, port, attempt, routes=routes, timeout_s=timeout_s)


async def try_host(host: str, port: int, attempt: Attempt[T], *, routes: RouteTable, timeout_s: float) -> T:
    """Resolve a host, and try its addresses as `try_addresses` does. Each of the two steps has the whole timeout.

    While no name server answers, the last known addresses are tried.
    """
    try:
        addresses = await resolve(host, timeout_s=timeout_s)
    except OSError as error:
        no_lookup = _lookup_failure(error, routes)
        if not (addresses := name_lookup.last_known(host)):
            raise no_lookup from error
    else:
        return await try_addresses(addresses, port, attempt, timeout_s=timeout_s)
    try:
        return await try_addresses(addresses, port, attempt, timeout_s=timeout_s)
    except LinkFailed as failure:
        if failure.kind not in (Failure.UNREACHABLE, Failure.TIMEOUT):
            raise
        sentence = f"its last known address does not answer, and {no_lookup.reason.sentence}"
        raise LinkFailed(sentence, Failure.DNS, remedy=no_lookup.reason.remedy) from failure


async def try_addresses(addresses: Sequence[Address], port: int, attempt: Attempt[T], *, timeout_s: float) -> T:
    """Try the addresses in turn, and return the result of the first successful `attempt`.

    Raises the most informative LinkFailed if all attempts fail.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    addresses = addresses[:DIAL_ADDRESSES_MAX]
    failures: list[LinkFailed] = []
    for index, (family, sockaddr) in enumerate(addresses):
        share_s = max((deadline - loop.time()) / (len(addresses) - index), 0.0)
        try:
            return await attempt((family, (sockaddr[0], port, *sockaddr[2:])), share_s)
        except LinkFailed as failure:
            failures.append(failure)
    raise max(failures, key=lambda failure: failure.rank)


async def resolve(host: str, *, timeout_s: float | None) -> list[Address]:
    """Return the addresses of a name or an IP address, with the port 0. Raises OSError if there are none."""
    if not is_ip_address(host):
        return await name_lookup.addresses(host, timeout_s=timeout_s)
    family, _, _, _, sockaddr = socket.getaddrinfo(host, 0, flags=socket.AI_NUMERICHOST)[0]
    return [(family, cast("tuple[str, int]", sockaddr))]


def _lookup_failure(error: OSError, routes: RouteTable) -> LinkFailed:
    if not name_lookup.is_temporary(error):
        is_unknown = isinstance(error, socket.gaierror)
        return LinkFailed(
            "the host name is unknown" if is_unknown else f"its name cannot be resolved ({error})", Failure.DNS
        )
    behind = {server: routes.tunnelled(server) for server in resolv_conf.upstream_servers()}
    for server, route in behind.items():
        if route is not None and all(behind.values()):
            sentence = f"the name server {server}, which is behind the route to {route.network}, does not answer"
            remedy = (
                f"add a name server outside that network to {resolv_conf.PATH}, or run `weavemesh connect ADDRESS` "
                "with the current address of a host"
            )
            return LinkFailed(sentence, Failure.DNS, remedy=with_node_note(remedy, node_remedies.TARGETS))
    remedy = f"check the name, and that the name servers in {resolv_conf.PATH} work"
    return LinkFailed("the name server does not answer", Failure.DNS, remedy=remedy)


def is_ip_address(host: str) -> bool:
    """Return whether `host` is an IP address rather than a name."""
    with suppress(ValueError):
        ipaddress.ip_address(host)
        return True
    return False


def matches(sockaddr: tuple[str, int], *, host: str, port: int) -> bool:
    """Return whether a socket address has this port and, unless `host` is a name, this IP address."""
    is_same_host = not is_ip_address(host) or ipaddress.ip_address(host) == ipaddress.ip_address(sockaddr[0])
    return is_same_host and sockaddr[1] == port


def silence_s(plain: socket.socket) -> float:
    """Return the seconds since a socket last received an acknowledgement, or infinity if the kernel does not say."""
    try:
        (age_ms,) = _LAST_ACK_MS.unpack(plain.getsockopt(socket.IPPROTO_TCP, _TCP_INFO, _LAST_ACK_MS.size))
    except (OSError, struct.error):
        return inf
    return float(age_ms) / 1000


def retransmissions(plain: socket.socket) -> int:
    """Return how many segments a socket has sent again, or 0 if the kernel does not say."""
    with suppress(OSError, struct.error):
        return int(_RETRANSMISSIONS.unpack(plain.getsockopt(socket.IPPROTO_TCP, _TCP_INFO, _RETRANSMISSIONS.size))[0])
    return 0


def is_queue_full(plain: socket.socket) -> bool:
    """Return whether a full queue holds a connection back without causing retransmissions.

    That is a queue on this host, whose drops TCP learns of at once, or a router's that signals congestion (ECN).
    """
    try:
        info = plain.getsockopt(socket.IPPROTO_TCP, _TCP_INFO, _SEND_STATE.size)
        congestion_state, segments_in_flight, unsent_bytes = _SEND_STATE.unpack(info)
    except (OSError, struct.error):
        return False
    is_stalled = unsent_bytes > 0 and segments_in_flight == 0
    return bool(is_stalled or congestion_state == _WINDOW_REDUCED)


def connect_failure(error: OSError) -> LinkFailed:
    """Convert the OSError of a connection attempt into a `LinkFailed`."""
    match error.errno:
        case errno.ECONNREFUSED:
            return LinkFailed("connection refused: no weavemesh listens there, or a firewall rejects", Failure.REFUSED)
        case errno.ETIMEDOUT:
            return LinkFailed("no answer", Failure.TIMEOUT)
        case errno.ECONNRESET | errno.EPIPE:
            return LinkFailed("it closed the connection at once", Failure.LOST)
        case _:
            return LinkFailed(
                f"cannot be reached: {os.strerror(error.errno) if error.errno else error}", Failure.UNREACHABLE
            )
