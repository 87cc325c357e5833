"""Looks up the targets' names while all of the host's resolvers are behind a tunnel that is down.

Such a host cannot learn the new address of its gateway, because the query needs the tunnel to that gateway. Sending it
to the same resolver outside the tunnel would leak routed traffic, and would rarely arrive. But a route never takes the
resolvers that a host has when it gets the route, so the host has had others before. Those are asked, for these names
only. A false response does no harm, because control links are authenticated.
"""

import asyncio
import socket
from collections.abc import Collection, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import dns.exception
import dns.message

from weavemesh.base import state_directory, state_files
from weavemesh.base.autosave import Autosave
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import DNS_PORT, split_address
from weavemesh.base.types import IPAddress
from weavemesh.linux import resolv_conf
from weavemesh.mesh.control.initial_peers import Resolved
from weavemesh.mesh.control.transport.tcp import is_ip_address
from weavemesh.mesh.peers.routes import RouteTable

TIMEOUT_S: Final = 3.0
TARGETS_MAX: Final = 8
"""Maximum number of targets to look up. One that answers is enough to find all other hosts."""

_MESSAGE_BYTES_MAX: Final = 512


class OutsideResolvers:
    """Remembers the last resolvers that this host has reached without a tunnel, and queries them."""

    def __init__(self, folder: Path, routes: RouteTable) -> None:
        self._folder = folder
        self._routes = routes
        self._servers: list[IPAddress] = []
        self.autosave = Autosave(
            lambda: " ".join(map(str, self._servers)).encode(),
            lambda content: state_directory.write_file(folder, state_files.OUTSIDE_RESOLVERS, content),
        )

    def load(self) -> None:
        """Read the resolvers that the previous agent has saved. An unusable file is ignored."""
        with suppress(UserError, ValueError):
            content = state_directory.read_or_set_aside(self._folder, state_files.OUTSIDE_RESOLVERS) or b""
            self._servers = [ip_address(word) for word in content.decode().split()]

    async def stand_in(self, resolved: Resolved) -> Resolved:
        """Return addresses for the targets that did not resolve, if the host has no resolver outside the tunnels."""
        names = {target: host for target in resolved if not is_ip_address(host := split_address(target)[0])}
        if not names:
            return {}
        if outside := self._outside(resolv_conf.upstream_servers()):
            if outside != self._servers:
                self._servers = outside
                self.autosave.changed()
            return {}
        missing = [target for target in names if not resolved[target]][:TARGETS_MAX]
        found = await asyncio.gather(*(_look_up(names[target], self._outside(self._servers)) for target in missing))
        return {target: addresses for target, addresses in zip(missing, found, strict=True) if addresses}

    def _outside(self, servers: Sequence[IPAddress]) -> list[IPAddress]:
        return [server for server in servers if not self._routes.tunnelled(server)]


async def _look_up(name: str, servers: Collection[IPAddress]) -> frozenset[IPAddress]:
    responses = await asyncio.gather(*(_ask(server, name, kind) for server in servers for kind in ("A", "AAAA")))
    return frozenset(address for addresses in responses for address in addresses)


async def _ask(server: IPAddress, name: str, kind: str) -> list[IPAddress]:
    """Send one query, and return the addresses in the response. The caller repeats it periodically."""
    loop, family = asyncio.get_running_loop(), socket.AF_INET if server.version == 4 else socket.AF_INET6
    with (
        suppress(OSError, ValueError, dns.exception.DNSException),
        socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as client,
    ):
        query = dns.message.make_query(name, kind)
        client.connect(socket.getaddrinfo(str(server), DNS_PORT, flags=socket.AI_NUMERICHOST)[0][4])
        client.send(query.to_wire())
        async with asyncio.timeout(TIMEOUT_S):
            response = dns.message.from_wire(await loop.sock_recv(client, _MESSAGE_BYTES_MAX))
        if query.is_response(response):
            wanted = query.question[0].rdclass, query.question[0].rdtype
            rrsets = (rrset for rrset in response.answer if (rrset.rdclass, rrset.rdtype) == wanted)
            return [ip_address(record.address) for rrset in rrsets for record in rrset]
    return []
