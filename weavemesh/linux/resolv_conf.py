"""Reads the host's DNS resolvers from resolv.conf(5), tolerating any encoding that an editor may have used."""

import secrets
import socket
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from msgspec import Struct

from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.types import IPAddress

PATH: Final = "/etc/resolv.conf"
RESOLVED_PATH: Final = "/run/systemd/resolve/resolv.conf"
"""The file in which systemd-resolved lists its own resolvers."""
RESOLVED_STUBS: Final = ("127.0.0.53", "127.0.0.54")
SERVERS_MAX: Final = 3
"""The C library ignores further name servers."""
_BYTES_MAX: Final = 256 * 1024
TEST_DOMAIN: Final = "weavemesh-test"


class ResolvConf(Struct, frozen=True):
    """The parts of resolv.conf that are needed to forward DNS queries."""

    servers: tuple[IPAddress, ...] = ()
    options: tuple[str, ...] = ()
    failure: str = ""
    """Why the file could not be read, worded to follow its name ("is missing"). Empty on success."""
    search: tuple[str, ...] = ()


def read(path: str = PATH) -> ResolvConf:
    """Read and parse a resolv.conf file. Invalid lines are skipped, as in the C library."""
    try:
        text = user_text.decode(user_text.file_content(path, bytes_max=_BYTES_MAX), what=path)
    except FileNotFoundError:
        return ResolvConf(failure="is a link to a missing file" if Path(path).is_symlink() else "is missing")
    except OSError as error:
        return ResolvConf(failure=f"cannot be read ({error.strerror})")
    except UserError:
        return ResolvConf(failure="is not text")
    servers: list[IPAddress] = []
    options: list[str] = []
    search: list[str] = []
    for line in text.splitlines():
        match line.replace(";", "#").partition("#")[0].split():
            case ["nameserver", address, *_]:
                with suppress(ValueError):
                    servers.append(ip_address(address))
            case ["options", *words]:
                options += words
            case ["search" | "domain", *words]:
                search = words
    return ResolvConf(tuple(servers), tuple(options), search=tuple(search))


def upstream_servers() -> list[IPAddress]:
    """Return the name servers that get the lookups of this host's programs, directly or through systemd-resolved."""
    servers: list[IPAddress] = []
    for server in read(PATH).servers[:SERVERS_MAX]:
        behind_stub = read(RESOLVED_PATH).servers if str(server) in RESOLVED_STUBS else ()
        servers += behind_stub or (server,)
    return servers


def host_resolvers() -> frozenset[IPAddress]:
    """Return the host's resolvers that pods can reach.

    Container runtimes copy the file of systemd-resolved into pods if resolv.conf lists only its stub.
    """
    servers = (server for path in (PATH, RESOLVED_PATH) for server in read(path).servers)
    return frozenset(
        server
        for server in servers
        if not (server.is_loopback or server.is_unspecified or (server.version == 6 and server.is_link_local))
    )


def unknown_name() -> str:
    """Return a random DNS name for testing resolvers: it is never cached, and a working resolver returns NXDOMAIN."""
    return f"{secrets.token_hex(8)}.{TEST_DOMAIN}"


def has_route(servers: Sequence[str]) -> bool:
    """Return whether this host has a route to any of the DNS servers. Without a route, it is considered offline."""
    for server in servers:
        family = socket.AF_INET6 if ":" in server else socket.AF_INET
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as client:
            # Connecting a UDP socket only looks up the route and sends no packet.
            client.connect((server, DNS_PORT))
            return True
    return False
