"""Opens the DNS server's sockets, and identifies the process that holds a port that is already in use."""

import errno
import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.host_port import DNS_PORT
from weavemesh.containers.dns import codes

_BACKLOG: Final = 2048
_SO_SNDBUFFORCE, _SO_RCVBUFFORCE = 32, 33
_BUFFER_BYTES: Final = 4 * 2**20
"""Room for about 10,000 unread queries, and as many responses that a domain policy holds."""
_IP_FREEBIND: Final = 15
"""The IP_FREEBIND socket option, which Python's `socket` module lacks. It is needed because the server's address may be
assigned later or be removed briefly.
"""


def open_sockets(
    address: IPv4Address, *, port: int = DNS_PORT, datagrams: socket.socket | None = None
) -> tuple[socket.socket, socket.socket]:
    """Return a UDP socket and a listening TCP socket that are bound to `address`. Raises UserError if the port is in
    use or a socket cannot be opened.

    `datagrams` is a UDP socket that is already bound to that address and port. After an error, it is closed too.
    """
    opened = [datagrams] if datagrams else []
    try:
        for kind in (socket.SOCK_STREAM,) if datagrams else (socket.SOCK_DGRAM, socket.SOCK_STREAM):
            server = socket.socket(socket.AF_INET, kind | socket.SOCK_NONBLOCK)
            opened.append(server)
            server.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
            if kind == socket.SOCK_STREAM:
                server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            server.bind((str(address), port))
        opened[1].listen(_BACKLOG)
        for option in (socket.SO_RCVBUF, _SO_RCVBUFFORCE, _SO_SNDBUFFORCE):
            with suppress(PermissionError):
                opened[0].setsockopt(socket.SOL_SOCKET, option, _BUFFER_BYTES)
    except OSError as error:
        for server in opened:
            server.close()
        if error.errno != errno.EADDRINUSE:
            sentence = f"DNS cannot be served at {address}: {error.strerror}"
            raise UserError(sentence, remedy="see the log", code=codes.DNS_PORT_TAKEN, subject=str(address)) from error
        raise UserError(
            f"containers cannot look up names: {process_using(port) or 'another process'} has port {port} at {address}",
            remedy="bind it to its own addresses, or run `weavemesh set --no-dns`, then `weavemesh stop` and "
            "`weavemesh up`",
            code=codes.DNS_PORT_TAKEN,
            subject=str(address),
        ) from error
    return opened[0], opened[1]


def open_first_free(address: IPv4Address, ports: Sequence[int]) -> tuple[socket.socket, socket.socket]:
    """Open a UDP and a listening TCP socket on the first free port in `ports`. Raises UserError if none is free."""
    for port in ports[:-1]:
        with suppress(UserError):
            return open_sockets(address, port=port)
    return open_sockets(address, port=ports[-1])


def process_using(port: int) -> str | None:
    """Return the name of a process that uses `port`, or None if none is visible, as from inside a container."""
    sockets = {f"socket:[{inode}]" for inode in _inodes(port)}
    for process in Path("/proc").glob("[0-9]*"):
        # The process may have exited in the meantime.
        with suppress(OSError):
            if any(os.readlink(descriptor) in sockets for descriptor in (process / "fd").iterdir()):
                return (process / "comm").read_text().strip()
    return None


def _inodes(port: int) -> set[str]:
    """Return the inode numbers of the UDP and TCP sockets that are bound to `port` (see proc_net(5))."""
    inodes = set()
    for table in ("udp", "tcp", "udp6", "tcp6"):
        with suppress(OSError):
            for line in Path(f"/proc/net/{table}").read_text().splitlines()[1:]:
                fields = line.split()
                if int(fields[1].rpartition(":")[2], 16) == port:
                    inodes.add(fields[9])
    return inodes
