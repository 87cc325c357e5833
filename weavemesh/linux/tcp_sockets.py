"""Lists this host's TCP sockets, and finds the ports of its ssh server. All functions block."""

import os
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import Final

from weavemesh.base.types import IPAddress

SSH_PORT: Final = 22

_ESTABLISHED, _LISTEN = "01", "0A"
_SSH_FILES: Final = (
    *("ssh/sshd_config", "ssh/sshd_config.d/*.conf"),
    *("systemd/system/ssh*.socket", "systemd/system/ssh*.socket.d/*.conf"),
)
_PORT_LINE: Final = re.compile(
    r"(?im)^\s*(?:(?:Port|ListenStream)[\s=]+|Listen(?:Address|Stream)[\s=]+(?:\[.*\]|[^\s:]+):)(\d{1,5})(?![\w.:])"
)
_SSH_SERVERS: Final = (b"sshd\n", b"dropbear\n")


def remote_addresses() -> set[IPAddress]:
    """Return the other ends of this host's established connections."""
    return set(map(_address, {remote.partition(":")[0] for _, remote, _ in _sockets(_ESTABLISHED)}))


def listening() -> dict[str, int]:
    """Return the port of each listening socket that other machines can reach, by the socket's inode."""
    ends = ((inode, *local.split(":")) for local, _, inode in _sockets(_LISTEN))
    return {inode: int(port, 16) for inode, address, port in ends if not _address(address).is_loopback}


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


def _sockets(state: str) -> Iterator[tuple[str, str, str]]:
    """Yield the local end, the remote end and the inode of each socket in `state`, as /proc prints them."""
    for name in ("tcp", "tcp6"):
        with suppress(OSError), Path("/proc/thread-self/net", name).open(encoding="ascii") as lines:
            rows = (line.split() for line in lines if f" {state} " in line)
            yield from ((row[1], row[2], row[9]) for row in rows if row[3] == state)


def _address(text: str) -> IPAddress:
    """Decode an address that /proc prints as 32-bit words in the host's byte order."""
    words = (int(text[start : start + 8], 16) for start in range(0, len(text), 8))
    address = ip_address(b"".join(word.to_bytes(4, sys.byteorder) for word in words))
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
