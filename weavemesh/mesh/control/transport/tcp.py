"""Resolves host names and opens TCP connections, converting errors into `LinkFailed`."""

import asyncio
import errno
import ipaddress
import os
import socket
import struct
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from math import inf
from typing import Final, TypeVar, cast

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

T = TypeVar("T")

Address = tuple[socket.AddressFamily, tuple[str, int]]
"""An address family and a socket address. For IPv6, the port is followed by two fields that only the kernel reads."""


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
    return await try_addresses(
        host, port, lambda address, share_s: connect(address, routes=routes, timeout_s=share_s), timeout_s=timeout_s
    )


async def try_addresses(
    host: str, port: int, attempt: Callable[[Address, float], Awaitable[T]], *, timeout_s: float
) -> T:
    """Try the host's addresses in turn, and return the result of the first successful `attempt`.

    Each attempt receives an address and its share of the timeout in seconds. Raises the most informative LinkFailed if
    all attempts fail.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    addresses = await _resolve(host, port, timeout_s=timeout_s)
    failures: list[LinkFailed] = []
    for index, address in enumerate(addresses):
        try:
            return await attempt(address, max((deadline - loop.time()) / (len(addresses) - index), 0.0))
        except LinkFailed as failure:
            failures.append(failure)
    order = list(Failure)
    raise max(failures, key=lambda failure: order.index(failure.kind))


async def _resolve(host: str, port: int, *, timeout_s: float) -> list[Address]:
    """Return a host's addresses. An IP address is parsed directly, which avoids a resolver thread."""
    loop = asyncio.get_running_loop()
    try:
        if is_ip_address(host):
            answers = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
        else:
            async with asyncio.timeout(timeout_s):
                answers = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except TimeoutError as error:
        raise LinkFailed(f"the name server did not answer within {timeout_s:.1f} s", Failure.DNS) from error
    except socket.gaierror as error:
        why = "the name server does not answer" if error.errno == socket.EAI_AGAIN else "the host name is unknown"
        raise LinkFailed(why, Failure.DNS) from error
    except (OSError, UnicodeError) as error:
        raise LinkFailed(f"its name cannot be resolved ({error})", Failure.DNS) from error
    addresses: list[Address] = [(family, cast("tuple[str, int]", sockaddr)) for family, _, _, _, sockaddr in answers]
    return list(dict.fromkeys(addresses))[:DIAL_ADDRESSES_MAX]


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
