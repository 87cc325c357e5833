"""Installs a BPF filter that makes the kernel drop datagrams from sources that flood a socket.

Dropping the datagrams in userspace would not be enough. Reading a datagram costs this process more than sending one
costs an attacker, so a flood would fill the socket's buffer. The kernel would then drop the datagrams of all other
senders too.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from gossip import FairBucket
from weavemesh.linux import bpf

DATAGRAMS_BURST: Final = 2000
DATAGRAMS_PER_SECOND: Final = 1000.0
"""Sustained rate at which a socket may receive datagrams from all senders combined. Above this rate, the senders that
send the most are eventually blocked. Each busy tunnel brings about two probe datagrams per second.
"""
EXCESS_MAX: Final = 200
"""Number of datagrams over the rate limit after which a sender is blocked. The count restarts every few seconds
(`BLOCKED_S`). An honest peer stays below this number even if it refreshes 128 relay allocations at once.
"""
BLOCKED_S: Final = 5.0
BLOCKED_MAX: Final = 64
"""Maximum number of sources that can be blocked at the same time.

Each blocked source adds instructions to the socket's BPF filter, and the kernel limits the size of that filter.
"""

_Source = tuple[bytes, bytes]
"""A sender of datagrams: its packed IP address, and the four-byte sender ID (tag) that its datagrams carry. An empty
tag matches every datagram from the address.
"""
_IP_HEADER: Final = 0xFFF00000  # SKF_NET_OFF


class FloodGuard:
    """Counts the datagrams on a socket by source, and temporarily blocks flooding sources with a BPF filter."""

    def __init__(
        self,
        opened: socket.socket,
        *,
        first: Sequence[bpf.Instruction] = (),
        tag_offset: int = 0,
        blocked: Callable[[bytes], None] = lambda _: None,
    ) -> None:
        """Attach a filter that starts with the instructions `first`. Raises OSError if the kernel rejects the filter.

        A *tag* is a four-byte sender identifier at offset `tag_offset` from BPF register X. `blocked` is called with
        the packed address of each source that is blocked.
        """
        self._socket, self._first, self._tag_offset, self._on_blocked = opened, first, tag_offset, blocked
        self._loop = asyncio.get_running_loop()
        self._datagrams = FairBucket(burst=DATAGRAMS_BURST, per_second=DATAGRAMS_PER_SECOND)
        self._excess = Counter[_Source]()
        self._counted_since = 0.0
        self._blocked: set[_Source] = set()
        self._attach()

    def admits(self, address: bytes, tag: bytes = b"") -> bool:
        """Count a received datagram, and return False if its source is blocked.

        If all datagrams of a flood carry the same `tag` (sender ID), only that tag is blocked rather than the whole
        address, because the address may be spoofed and belong to an honest peer.
        """
        if (address, tag) in self._blocked or (address, b"") in self._blocked:
            return False
        now = self._loop.time()
        if self._datagrams.take((address.hex(), tag.hex()), now):
            return True
        if now >= self._counted_since + BLOCKED_S or len(self._excess) > DATAGRAMS_BURST:
            self._excess, self._counted_since = Counter(), now
        self._excess.update({(address, tag), (address, b"")})
        if self._excess[address, tag] >= EXCESS_MAX:
            self.block((address, tag))
        elif self._excess[address, b""] >= 4 * EXCESS_MAX:
            self.block((address, b""))
        return True

    def block(self, source: _Source) -> None:
        """Make the kernel drop the datagrams of a source for `BLOCKED_S`."""
        if source not in self._blocked and len(self._blocked) < BLOCKED_MAX:
            del self._excess[source]
            self._blocked.add(source)
            self._loop.call_later(BLOCKED_S, self._unblock, source)
            with suppress(OSError):
                self._attach()
            self._on_blocked(source[0])

    def _unblock(self, source: _Source) -> None:
        self._blocked.remove(source)
        # The socket may have been closed in the meantime.
        with suppress(OSError):
            self._attach()

    def _attach(self) -> None:
        steps = [*self._first]
        for address, tag in self._blocked:
            start = _IP_HEADER + (12 if len(address) == 4 else 8)
            tests = [(bpf.LOAD, start + at, address[at : at + 4]) for at in range(0, len(address), 4)]
            tests += [(bpf.LOAD_AFTER_X, self._tag_offset, tag)] if tag else []
            for index, (load, offset, word) in enumerate(tests):
                steps += (
                    (load, 0, 0, offset),
                    (bpf.JUMP_IF_EQUAL, 0, 2 * (len(tests) - index) - 1, int.from_bytes(word)),
                )
            steps.append(bpf.DROP)
        bpf.attach(self._socket, [*steps, bpf.ACCEPT])
