"""Finds out whether a resolver whose address lies in the mesh's range is a container, or a machine outside.

The address does not tell. Sending the queries for a container outside would leak them, and sending the others into the
tunnel would leave the host without names. So each such resolver gets test queries, through the mesh and outside. The
first response decides, for as long as the host lists the resolver.
"""

import asyncio
import socket
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import dns.message

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.types import IPAddress
from weavemesh.linux import resolv_conf
from weavemesh.mesh.guard.bypass import Server

RESPONSE_S: Final = 1.0


class Resolvers:
    """The host's resolvers in the mesh's range."""

    def __init__(self, known: Mapping[str, bool]) -> None:
        self.known = dict(known)
        """Whether each resolver that has answered is outside the mesh."""
        self.listed: tuple[IPAddress, ...] = ()
        self._tester: socket.socket | None = None
        """The only socket whose queries leave the host outside the tunnel before a resolver is known."""

    @property
    def outside(self) -> tuple[IPAddress, ...]:
        return tuple(resolver for resolver in self.listed if self.known.get(str(resolver)))

    @property
    def unknown(self) -> tuple[IPAddress, ...]:
        return tuple(resolver for resolver in self.listed if str(resolver) not in self.known)

    def set_listed(self, resolvers: Collection[IPAddress]) -> None:
        self.listed = tuple(sorted(resolvers, key=int))
        self.known = {
            address: is_outside for address, is_outside in self.known.items() if ip_address(address) in resolvers
        }

    def tests(self) -> Iterator[Server]:
        """Yield the test queries that must be able to leave outside the tunnel before `test` is called."""
        if self.unknown and self._tester is None:
            self._tester = _open()
        for resolver in self.unknown:
            assert self._tester is not None
            yield Server(str(resolver), "udp", DNS_PORT, source_port=self._tester.getsockname()[1])

    async def test(self, *, outside_first: bool) -> None:
        """Query each unknown resolver once in each way, until one gets a response."""
        for resolver in self.unknown:
            with _open() as through_mesh:
                for is_outside in (outside_first, not outside_first):
                    client = self._tester if is_outside else through_mesh
                    if client is not None and await _answers(resolver, client):
                        self.known[str(resolver)] = is_outside
                        break
        if not self.unknown:
            self.close()

    def close(self) -> None:
        if self._tester is not None:
            self._tester.close()
            self._tester = None


def _open() -> socket.socket:
    client = socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    client.bind(("", 0))
    return client


async def _answers(resolver: IPAddress, client: socket.socket) -> bool:
    """Return whether the resolver responds at all. The response to an earlier query counts, so it may be slow."""
    loop, server = asyncio.get_running_loop(), (str(resolver), DNS_PORT)
    # TimeoutError is a subclass of OSError.
    with suppress(OSError):
        async with asyncio.timeout(RESPONSE_S):
            await loop.sock_sendto(client, dns.message.make_query(resolv_conf.unknown_name(), "A").to_wire(), server)
            while (await loop.sock_recvfrom(client, 512))[1] != server:
                pass
            return True
    return False
