"""Finds the changes that cut off the operator who makes them. This module does no I/O."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_address
from itertools import islice
from typing import Final, NamedTuple, Self

from weavemesh.base.formatting import abridged
from weavemesh.base.host_port import plain_host
from weavemesh.base.types import IPAddress
from weavemesh.policy.preview import bits
from weavemesh.policy.preview.comparison import Comparison
from weavemesh.policy.preview.groups import VERSIONS

_SSH_PORT: Final = 22


class Login(NamedTuple):
    """An ssh session of the operator."""

    client: IPAddress
    server: IPAddress
    port: int
    host: str | None
    """The ID of the host at the server's end, which is needed if `server` is not in the mesh."""

    @classmethod
    def parse(cls, ssh_connection: str, *, host: str | None) -> Self | None:
        """Parse a value of SSH_CONNECTION. Return None if it is malformed."""
        with suppress(ValueError):
            client, _, server, port = ssh_connection.split()
            if 0 < int(port) < 1 << 16:
                return cls(ip_address(plain_host(client)), ip_address(plain_host(server)), int(port), host)
        return None


def lockouts(comparison: Comparison, *, logins: Iterable[Login], own_address: IPAddress | None) -> Iterator[str]:
    """Yield a sentence for each way in that closes. `own_address` is the mesh address of the operator's machine."""
    groups, ports = comparison.groups, {_SSH_PORT}
    cut_clients = set()
    for login in logins:
        ports.add(login.port)
        if sentence := _of_login(comparison, login):
            cut_clients.add(groups.at(login.client))
            yield sentence
    own = groups.at(own_address) if own_address else None
    if own is not None and own not in cut_clients and groups.groups[own.group].kind in ("host", "device"):
        ssh = bits.union(comparison.ports.at("tcp", port) for port in ports)
        yield from islice(_of_machine(comparison, own.group, own.name, ssh=ssh), 1)


def _of_login(comparison: Comparison, login: Login) -> str | None:
    groups = comparison.groups
    client, server = groups.at(login.client), groups.at(login.server)
    if client is None or server is None:
        return None
    is_outside = groups.groups[server.group].kind == "outside"
    host = bits.lowest(groups.of_host[login.host]) if is_outside and login.host in groups.of_host else None
    port, family = comparison.ports.at("tcp", login.port), VERSIONS.index(login.server.version)
    before, after = (
        comparison.at(client.group, server.group, host=host, is_after=after)[family] for after in (False, True)
    )
    if not port & before & ~after or client == server:
        return None
    if groups.groups[client.group].kind == "host" and client.host == (login.host if is_outside else server.host):
        return None
    name = login.server if is_outside else server.name
    return f"you are logged in from {client.name} to {name} at tcp/{login.port}, which this closes"


def _of_machine(comparison: Comparison, own: int, name: str, *, ssh: int) -> Iterator[str]:
    groups = comparison.groups

    def reached(pairs: Iterable[tuple[int, int]], traffic: int, *, is_after: bool) -> Iterator[int]:
        """Yield the servers that allow some of the traffic."""
        return (pair[1] for pair in pairs if bits.union(comparison.at(*pair, is_after=is_after)) & traffic)

    def is_lost(pairs: list[tuple[int, int]], traffic: int) -> bool:
        before, after = (next(reached(pairs, traffic, is_after=after), None) for after in (False, True))
        return before is not None and after is None

    is_host = groups.groups[own].kind == "host"
    others = groups.all & ~groups.of_kind["outside"] & ~(1 << own if groups.is_single(1 << own) else 0)
    hosts = others & groups.of_kind["host"]
    unreserved = comparison.ports.all & ~comparison.ports.of_agents
    if not is_host and is_lost([(own, server) for server in bits.each(others)], unreserved):
        yield f"this machine is the device {name}, which would reach nothing in the mesh any more"
    if lost := bits.union(1 << host for host in bits.each(hosts) if is_lost([(own, host)], ssh)):
        names = abridged([name for name, _ in groups.members(lost)], at_most=3)
        yield f"this machine is {name}, which would lose ssh through the mesh to {names}"
    if is_host and is_lost([(client, own) for client in bits.each(others)], ssh):
        yield f"this machine is {name}, which nothing in the mesh could reach with ssh any more"
