"""Opens links over TCP and TLS 1.3 for one peer, and listens for them with `listener.py`.

What happens on an open link is in `connection.py`. `tests.toolkit.memory_links` has links without a network.
"""

import asyncio
import errno
import ipaddress
import socket
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, cast

from weavemesh.control.transport.connection import TlsConnection
from weavemesh.control.transport.failure import Failure, LinkFailed
from weavemesh.control.transport.guests import Guests
from weavemesh.control.transport.listener import ControlListener
from weavemesh.credentials.certificates import LeafIssuer
from weavemesh.limits.link_budget import LinkBudget
from weavemesh.peers.routes import RouteTable

DIAL_S: Final = 10.0
"""For one target: to resolve its name and to connect to one of its addresses. The handshake has its own limit."""
DIAL_ADDRESSES_MAX: Final = 8
"""Addresses of one name that are tried."""

Address = tuple[socket.AddressFamily, tuple[str, int]]
"""An IPv6 address has two more numbers after the port, which only the kernel reads."""


class TlsTransport:
    """Opens and accepts the links of one peer; see `weavemesh.control.transport.interface.Transport`."""

    def __init__(
        self, issuer: LeafIssuer, budget: LinkBudget | None = None, *, routes: RouteTable | None = None
    ) -> None:
        self._routes = routes or RouteTable()
        self.guests = Guests()
        self._issuer = issuer
        self._budget = budget or LinkBudget()

    async def listen(self, port: int, *, host: str | None = None) -> ControlListener:
        """Accept links; see `ControlListener.open`."""
        return await ControlListener.open(port, issuer=self._issuer, host=host, budget=self._budget, guests=self.guests)

    async def dial(self, host: str, port: int, *, timeout_s: float = DIAL_S) -> TlsConnection:
        """Open a link to the first address of the host that accepts one. They are tried one after the other.

        LinkFailed with the most informative of the reasons. If it is cancelled, nothing stays open.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        addresses = await _resolve(host, port, timeout_s=timeout_s)
        failures: list[LinkFailed] = []
        for index, address in enumerate(addresses):
            share_s = (deadline - loop.time()) / (len(addresses) - index)
            try:
                return await self._dial_address(address, timeout_s=max(share_s, 0.0))
            except LinkFailed as failure:
                failures.append(failure)
        order = list(Failure)
        raise max(failures, key=lambda failure: order.index(failure.kind))

    async def _dial_address(self, address: Address, *, timeout_s: float) -> TlsConnection:
        family, sockaddr = address
        if route := self._routes.tunnelled(ip_address(sockaddr[0])):
            raise LinkFailed(f"control links do not use the route to {route.network}", Failure.UNREACHABLE)
        loop = asyncio.get_running_loop()
        result = _HandshakeResult()
        plain = socket.socket(family, socket.SOCK_STREAM)
        connection: TlsConnection | None = None
        try:
            plain.setblocking(False)
            async with asyncio.timeout(timeout_s):
                await loop.sock_connect(plain, sockaddr)
            _, connection = await loop.create_connection(
                lambda: TlsConnection(
                    contexts=self._issuer.contexts(), outbound=True, observer=result, budget=self._budget
                ),
                sock=plain,
            )
            await result.known.wait()
        except TimeoutError as error:
            raise LinkFailed(f"no answer within {timeout_s:.1f} s", Failure.TIMEOUT) from error
        except OSError as error:
            raise _connect_failure(error) from error
        finally:
            if connection is None:
                plain.close()
            elif not result.known.is_set():
                connection.abort()
        if result.failure is not None:
            raise result.failure
        return connection


class _HandshakeResult:
    """Tells the dialer whether its link is open or has failed."""

    def __init__(self) -> None:
        self.known = asyncio.Event()
        self.failure: LinkFailed | None = None

    def connected(self, connection: TlsConnection) -> None:
        pass

    def handshake_ended(self, connection: TlsConnection) -> None:
        self.failure = connection.ending
        self.known.set()

    def closed(self, connection: TlsConnection) -> None:
        pass


async def _resolve(host: str, port: int, *, timeout_s: float) -> list[Address]:
    """The addresses of a host. An IP address needs no resolver, and so no thread."""
    loop = asyncio.get_running_loop()
    try:
        if _is_ip_address(host):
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


def _is_ip_address(host: str) -> bool:
    with suppress(ValueError):
        ipaddress.ip_address(host)
        return True
    return False


def _connect_failure(error: OSError) -> LinkFailed:
    match error.errno:
        case errno.ECONNREFUSED:
            return LinkFailed("connection refused: no weavemesh listens there, or a firewall rejects", Failure.REFUSED)
        case errno.ETIMEDOUT:
            return LinkFailed("no answer", Failure.TIMEOUT)
        case errno.ECONNRESET | errno.EPIPE:
            return LinkFailed("it closed the connection at once", Failure.LOST)
        case _:
            return LinkFailed(f"cannot be reached: {error.strerror or error}", Failure.UNREACHABLE)
