"""Dials links and streams over TCP and TLS 1.3, and accepts them through `listener.py`.

`connection.py` implements an open link. `tests.toolkit.memory_links` has an in-memory transport for tests.
"""

import asyncio
import socket
from typing import Final

from gossip import PeerName
from weavemesh.base.host_port import join_address
from weavemesh.credentials.certificates import LeafIssuer
from weavemesh.linux.name_lookup import Address
from weavemesh.mesh.control.transport import tcp
from weavemesh.mesh.control.transport.connection import TlsConnection
from weavemesh.mesh.control.transport.failure import LinkFailed
from weavemesh.mesh.control.transport.guests import Guests
from weavemesh.mesh.control.transport.listener import ACCEPTED_MAX, ControlListener
from weavemesh.mesh.control.transport.proxy import ProxyClient
from weavemesh.mesh.limits.link_budget import LinkBudget
from weavemesh.mesh.peers.routes import RouteTable

DIAL_S: Final = 10.0
"""Default timeout for resolving a target, and again for connecting to it. The handshake has its own timeout."""


class TlsTransport:
    """Opens and accepts a peer's links over TLS. It implements `interface.Transport`."""

    def __init__(
        self,
        issuer: LeafIssuer,
        budget: LinkBudget | None = None,
        *,
        routes: RouteTable | None = None,
        proxy: ProxyClient | None = None,
    ) -> None:
        self._routes, self._proxy = routes or RouteTable(), proxy
        self.guests = Guests()
        self.streams = asyncio.Queue[TlsConnection](ACCEPTED_MAX)
        """Queue of inbound streams that other members of the mesh have opened."""
        self._issuer = issuer
        self._budget = budget or LinkBudget()

    async def listen(self, port: int, *, host: str | None = None) -> ControlListener:
        """Listen for links on a TCP port. Raises UserError if the port or address cannot be used."""
        return await ControlListener.open(
            port, issuer=self._issuer, host=host, budget=self._budget, guests=self.guests, streams=self.streams
        )

    async def dial(
        self, host: str, port: int, *, timeout_s: float = DIAL_S, stream_to: PeerName | None = None
    ) -> TlsConnection:
        """Open a link to the first of the host's addresses that accepts it, or a stream to the peer `stream_to`.

        Raises LinkFailed with the most informative reason if all addresses fail. Cancellation leaves no socket open.
        """

        async def dial_address(address: Address, share_s: float) -> TlsConnection:
            return await self._handshake(await tcp.connect(address, routes=self._routes, timeout_s=share_s), stream_to)

        async def handshake(plain: socket.socket) -> TlsConnection:
            # The proxy resolves a host name, so the host's IP address is unknown. The link then reports the proxy's
            # address as its remote address.
            return await self._handshake(plain, stream_to, join_address(host, port) if tcp.is_ip_address(host) else "")

        if self._proxy is None:
            return await tcp.try_host(host, port, dial_address, routes=self._routes, timeout_s=timeout_s)
        return await self._proxy.connect(host, port, handshake, routes=self._routes, timeout_s=timeout_s)

    async def _handshake(
        self, plain: socket.socket, stream_to: PeerName | None, remote_address: str = ""
    ) -> TlsConnection:
        result = _HandshakeResult(remote_address)
        connection: TlsConnection | None = None
        try:
            _, connection = await asyncio.get_running_loop().create_connection(
                lambda: TlsConnection(
                    contexts=self._issuer.contexts(),
                    outbound=True,
                    observer=result,
                    budget=self._budget,
                    stream_to=stream_to,
                ),
                sock=plain,
            )
            await result.known.wait()
        except OSError as error:
            raise tcp.connect_failure(error) from error
        finally:
            if connection is None:
                plain.close()
            elif not result.known.is_set():
                connection.abort()
        if result.failure is not None:
            raise result.failure
        return connection


class _HandshakeResult:
    """An observer that tells the dialer whether the handshake has succeeded or failed."""

    def __init__(self, remote_address: str) -> None:
        """Prepare to record the outcome of one outbound TLS handshake.

        A non-empty `remote_address` replaces the socket's peer address, which may belong to a proxy.
        """
        self._remote_address = remote_address
        self.known = asyncio.Event()
        self.failure: LinkFailed | None = None

    def connected(self, connection: TlsConnection) -> None:
        connection.remote_address = self._remote_address or connection.remote_address

    def handshake_ended(self, connection: TlsConnection) -> None:
        self.failure = connection.ending
        self.known.set()

    def closed(self, connection: TlsConnection) -> None:
        pass
