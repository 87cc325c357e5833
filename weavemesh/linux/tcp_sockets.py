"""Lists this host's TCP sockets, and finds the ports of its ssh server. All functions block.

/proc/net/tcp formats every socket as text, which takes long on a busy server. With sock_diag(7), the kernel returns
only the wanted ones. But that needs the module tcp_diag, and a kernel without it may report no sockets instead of an
error. So /proc is read whenever sock_diag shows no listening socket at all.
"""

import os
import re
import socket
import struct
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Address, ip_address
from pathlib import Path
from typing import Final

from msgspec import Struct
from pyroute2.netlink import NETLINK_SOCK_DIAG
from pyroute2.netlink.diag import SOCK_DIAG_BY_FAMILY, SS_ESTABLISHED, SS_LISTEN

from weavemesh.base.types import IPAddress
from weavemesh.linux.netlink.sockets import NetlinkSocket, Request, pack_attribute

SSH_PORT: Final = 22

_REQUEST: Final = struct.Struct("=BB2xI48x")
"""Layout of struct inet_diag_req_v2: family, protocol and a mask of states. pyroute2 cannot add a filter to it."""
_RESPONSE: Final = struct.Struct("=4x2s2x16s16s28xI")
"""Layout of struct inet_diag_msg: local port, local address, remote address and inode."""
_CONDITION: Final = struct.Struct("=BBHBB2xi4s")
"""Layout of struct inet_diag_bc_op (code, jumps if true and if false) and inet_diag_hostcond (family, prefix length,
port and address).
"""
_BYTECODE, _REMOTE_IS_IN, _ANY_PORT = 1, 8, -1  # INET_DIAG_REQ_BYTECODE, INET_DIAG_BC_D_COND
_SSH_FILES: Final = (
    *("ssh/sshd_config", "ssh/sshd_config.d/*.conf"),
    *("systemd/system/ssh*.socket", "systemd/system/ssh*.socket.d/*.conf"),
)
_PORT_LINE: Final = re.compile(
    r"(?im)^\s*(?:(?:Port|ListenStream)[\s=]+|Listen(?:Address|Stream)[\s=]+(?:\[.*\]|[^\s:]+):)(\d{1,5})(?![\w.:])"
)
_SSH_SERVERS: Final = (b"sshd\n", b"dropbear\n")


class Sockets(Struct, frozen=True):
    listeners: Mapping[str, int]
    """The port of each listening socket that other machines can reach, by the socket's inode."""
    remote_addresses: set[IPAddress]
    """The other ends of established connections."""


class _Socket(Struct):
    """A socket with packed addresses, because few of them differ, and decoding each would take most of the time."""

    local: bytes
    port: int
    remote: bytes
    inode: str


def read(*, remote_in: IPv4Network | None = None) -> Sockets:
    """Return the listening sockets, and the connections whose other end is in `remote_in`, or all if it is None."""
    listening: list[_Socket] = []
    connected: list[_Socket] = []
    with suppress(OSError), NetlinkSocket(NETLINK_SOCK_DIAG) as kernel:
        listening, connected = list(_dump(kernel, SS_LISTEN)), list(_dump(kernel, SS_ESTABLISHED, remote_in))
    if not listening:
        listening, connected = list(_from_proc(SS_LISTEN)), list(_from_proc(SS_ESTABLISHED))
    reachable = {local for local in {entry.local for entry in listening} if not _address(local).is_loopback}
    remotes = map(_address, {entry.remote for entry in connected})
    return Sockets(
        listeners={entry.inode: entry.port for entry in listening if entry.local in reachable},
        remote_addresses={remote for remote in remotes if remote_in is None or remote in remote_in},
    )


def ssh_ports(listeners: Mapping[str, int], *, etc: Path = Path("/etc")) -> set[int]:
    """Return the standard port, the ports in sshd's configuration, and those of `listeners` that an ssh server holds.

    The configuration covers a server that starts later, or for which systemd listens.
    """
    ports = {SSH_PORT}
    for path in (path for pattern in _SSH_FILES for path in etc.glob(pattern)):
        with suppress(OSError):
            ports.update(map(int, _PORT_LINE.findall(path.read_text(errors="replace"))))
    ports.update(listeners[inode] for inode in _sockets_of_ssh_servers() if inode in listeners)
    return {port for port in ports if 0 < port < 1 << 16}


def _sockets_of_ssh_servers() -> Iterator[str]:
    for process in (Path("/proc", name) for name in os.listdir("/proc") if name.isdigit()):
        with suppress(OSError):
            if (process / "comm").read_bytes() not in _SSH_SERVERS:
                continue
            # The process of a session listens for the ports that its user forwards.
            title = (process / "cmdline").read_bytes()
            if b"[listener]" in title or not title.startswith(b"sshd: "):
                targets = [os.readlink(descriptor) for descriptor in (process / "fd").iterdir()]
                yield from (target[len("socket:[") : -1] for target in targets if target.startswith("socket:["))


def _dump(kernel: NetlinkSocket, state: int, remote_in: IPv4Network | None = None) -> Iterator[_Socket]:
    """Yield the sockets in `state`. The filter `remote_in` also matches IPv4-mapped addresses. Raises KernelError."""
    bytecode = b""
    if remote_in is not None:
        # A jump to the end of the bytecode accepts the socket, and a jump beyond the end rejects it.
        jumps = _CONDITION.size, _CONDITION.size + 4
        condition = _CONDITION.pack(
            _REMOTE_IS_IN, *jumps, socket.AF_INET, remote_in.prefixlen, _ANY_PORT, remote_in.network_address.packed
        )
        bytecode = pack_attribute(_BYTECODE, condition)
    for family, address_bytes in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
        query = _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << state) + bytecode
        for message in kernel.dump_raw(Request("list TCP sockets", (SOCK_DIAG_BY_FAMILY, 0, query))):
            port, local, remote, inode = _RESPONSE.unpack_from(message.content)
            yield _Socket(local[:address_bytes], int.from_bytes(port), remote[:address_bytes], str(inode))


def _from_proc(state: int) -> Iterator[_Socket]:
    code = f"{state:02X}"
    for name in ("tcp", "tcp6"):
        with suppress(OSError), Path("/proc/thread-self/net", name).open(encoding="ascii") as lines:
            rows = (line.split() for line in lines if f" {code} " in line)
            for row in (row for row in rows if row[3] == code):
                (local, port), (remote, _) = row[1].split(":"), row[2].split(":")
                yield _Socket(_packed(local), int(port, 16), _packed(remote), row[9])


def _packed(text: str) -> bytes:
    """Decode an address that /proc prints as 32-bit words in the host's byte order."""
    return b"".join(int(text[start : start + 8], 16).to_bytes(4, sys.byteorder) for start in range(0, len(text), 8))


def _address(packed: bytes) -> IPAddress:
    address = ip_address(packed)
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
