"""Sends ICMP echo requests through the tunnels. A peer's kernel answers them even if its agent does not run."""

import asyncio
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from weavemesh.base.host_port import PROBE_PORT
from weavemesh.base.ip_packet import checksum
from weavemesh.linux import bpf
from weavemesh.mesh.limits.flood_guard import FloodGuard

ECHO_BYTES: Final = 36
"""Size of the IP packet of a request or a reply."""
_RECEIVE_BATCH_MAX: Final = 256
_REQUEST: Final = b"\x08\x00"
_BODY: Final = struct.Struct(">HHQ")
"""Identifier, sequence number and nonce. A fixed identifier needs only one conntrack entry for each peer."""
_ONLY_REPLIES: Final = [
    # The ICMP type and code follow the IP header, and are both 0 in an echo reply.
    (bpf.LOAD, 0, 0, 20),
    (bpf.AND, 0, 0, 0xFFFF0000),
    (bpf.JUMP_IF_EQUAL, 0, 2, 0),
    # The identifier and the sequence number must be those that `EchoSocket.send` uses.
    (bpf.LOAD, 0, 0, 24),
    (bpf.JUMP_IF_EQUAL, 1, 0, PROBE_PORT << 16),
    bpf.DROP,
]
"""Passes only replies to this host's own requests, so the socket does not overflow however slow the agent is."""


class EchoSocket:
    """A raw ICMP socket on the tunnel device. `replied` is called with the source and the nonce of each reply."""

    def __init__(self, address: str, *, interface: str, replied: Callable[[str, int], None]) -> None:
        self._interface = interface.encode()
        self._replied = replied
        self._raw = socket.socket(socket.AF_INET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMP)
        self._guard = FloodGuard(self._raw, first=_ONLY_REPLIES)
        self._raw.bind((address, 0))
        asyncio.get_running_loop().add_reader(self._raw, self._receive)

    def send(self, address: str, nonce: int) -> None:
        body = _BODY.pack(PROBE_PORT, 0, nonce)
        with suppress(OSError):
            # The interface may have been recreated with another index.
            self._raw.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, self._interface)
            self._raw.sendto(_REQUEST + checksum(_REQUEST + body) + body, (address, 0))

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._raw)
        self._raw.close()

    def _receive(self) -> None:
        with suppress(OSError):
            for _ in range(_RECEIVE_BATCH_MAX):
                packet, (source, _) = self._raw.recvfrom(ECHO_BYTES)
                if self._guard.admits(socket.inet_aton(source)) and len(packet) == ECHO_BYTES:
                    _, _, nonce = _BODY.unpack(packet[-_BODY.size :])
                    self._replied(source, nonce)
