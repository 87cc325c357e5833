"""Interfaces for links and for the transports that open them.

`weavemesh.mesh.control.transport.dialer` implements them with TLS, and `tests.toolkit.memory_links` in memory.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

from gossip import PeerName
from weavemesh.mesh.control.transport.failure import LinkFailed

INBOX_BYTES_MAX: Final = 4 * 1024 * 1024
"""Amount of undelivered data above which reading from a link pauses. It equals about four frames of maximum size."""
INBOX_FRAMES_MAX: Final = 1024
"""Number of undelivered frames above which reading from a link pauses. A limit on bytes is not enough, because even a
tiny frame has a fixed memory overhead.
"""
FRAMES_PER_TURN: Final = 32
"""Maximum number of frames that a link delivers in one event loop iteration. Iterations are slow on a starved host, so
with one frame in each, a heartbeat would wait for seconds behind the other frames.
"""


class Connection(Protocol):
    """An authenticated link to a member of the mesh."""

    @property
    def peer(self) -> PeerName:
        """The authenticated name of the peer at the other end."""
        ...

    @property
    def remote_address(self) -> str:
        """The address of the other end, as `ip:port`."""
        ...

    @property
    def local_address(self) -> str:
        """The local address of this connection, as `ip:port`."""
        ...

    @property
    def features(self) -> frozenset[str]:
        """The optional features that the other end supports."""
        ...

    @property
    def ending(self) -> LinkFailed | None:
        """The reason why the link ended, or None while it is open."""
        ...

    @property
    def queued_bytes(self) -> int:
        """Number of outgoing bytes that are still buffered in this process."""
        ...

    def is_connected_to(self, host: str, port: int) -> bool:
        """Return whether the socket leads to this address, and not to a proxy. For a name, only the port counts."""
        ...

    def tcp_silence_s(self) -> float:
        """Return the seconds since the socket last received a TCP acknowledgement, or infinity if that is unknown."""
        ...

    def send(self, frame: bytes) -> None:
        """Send a frame without blocking. Does nothing if the link has ended.

        If the other end stops reading, the link ends with `Failure.OVERFLOW`, and `read` returns.
        """
        ...

    def close(self, reason: str) -> None:
        """End the link and send the reason to the other end, after any queued frames. Repeated calls do nothing."""
        ...

    def watch_congestion(self, changed: Callable[[bool], None]) -> None:
        """Register `changed` to be called with True when the link becomes congested, and with False when it recovers.

        The callback never runs inside `send`.
        """
        ...

    async def wait_closed(self) -> None:
        """Wait until the socket is closed, which happens soon after the link ends."""
        ...

    async def read(self, on_frame: Callable[[bytes], None]) -> None:
        """Call `on_frame` with each received frame until the link ends. `ending` then holds the reason.

        Only one reader is allowed. An exception from `on_frame` propagates out of `read`.
        """
        ...


class Listener(Protocol):
    """Accepts inbound links."""

    @property
    def port(self) -> int: ...

    async def accept(self) -> Connection:
        """Wait for the next link that a member of the mesh opens. Only one task may call this at a time."""
        ...

    def close(self) -> None:
        """Stop accepting links. Links that were already accepted stay open. Repeated calls do nothing."""
        ...


class Transport(Protocol):
    """Opens and accepts the links of one peer."""

    async def dial(self, host: str, port: int, *, timeout_s: float) -> Connection:
        """Open a link to a host. Raises LinkFailed with the most informative reason if that fails."""
        ...

    async def listen(self, port: int) -> Listener:
        """Listen on a TCP port (0 for any free port) on all addresses. Raises UserError if the port is unusable."""
        ...


class Inbox:
    """Queue of received frames that have not been delivered yet. It calls `hold` when full and `release` when drained.

    If the queue is empty, a frame is delivered immediately. Most frames are heartbeats, and waiting for the next event
    loop iteration would double their cost. Frames that arrive together are delivered in batches, so that a busy
    link cannot starve the other links.
    """

    def __init__(self, *, hold: Callable[[], None], release: Callable[[], None]) -> None:
        self._hold = hold
        self._release = release
        self._frames: deque[bytes] = deque()
        self._bytes = 0
        self.is_paused = False
        """True while delivery is suspended. After setting it to False, call `deliver` to resume."""
        self._held = False
        self._ended = False
        self._on_frame: Callable[[bytes], None] | None = None
        self._next_delivery: asyncio.Handle | None = None
        """The scheduled callback that delivers the next frames, if any."""
        self._reading: asyncio.Future[None] | None = None

    @property
    def size_bytes(self) -> int:
        """Total size of the queued frames."""
        return self._bytes

    def put(self, frame: bytes) -> None:
        """Queue a frame. It is not delivered until `deliver` is called."""
        if self._ended:
            return
        self._frames.append(frame)
        self._bytes += len(frame)
        if not self._held and (self._bytes > INBOX_BYTES_MAX or len(self._frames) > INBOX_FRAMES_MAX):
            self._held = True
            self._hold()

    def deliver(self) -> None:
        """Deliver the next frames to the reader, unless a delivery is already scheduled."""
        if self._next_delivery is None:
            self._deliver_batch()

    def end(self, *, discard: bool) -> None:
        """Make `read` return after the remaining frames have been delivered, or immediately if `discard` is set."""
        self._ended = True
        if discard:
            self._frames.clear()
            self._bytes = 0
        if not self._frames:
            self._finish(None)

    async def read(self, on_frame: Callable[[bytes], None]) -> None:
        """Call `on_frame` with each received frame until `end` has been called and no queued frames remain.

        An exception from `on_frame` propagates to the caller.
        """
        self._on_frame, self._reading = on_frame, asyncio.get_running_loop().create_future()
        self._deliver_batch()
        try:
            await self._reading
        finally:
            self._on_frame = None
            if self._next_delivery is not None:
                self._next_delivery.cancel()
                self._next_delivery = None

    def _deliver_batch(self) -> None:
        """Deliver up to FRAMES_PER_TURN frames to the reader, and schedule the delivery of the rest."""
        self._next_delivery = None
        if self._on_frame is None or (self.is_paused and self._frames):
            return
        for _ in range(FRAMES_PER_TURN):
            # The reader may have closed the link, which discards the remaining frames.
            if not self._frames:
                break
            frame = self._frames.popleft()
            self._bytes -= len(frame)
            try:
                self._on_frame(frame)
            except Exception as error:  # noqa: BLE001 - `read` raises it
                self._finish(error)
                return
        if self._frames:
            self._next_delivery = asyncio.get_running_loop().call_soon(self._deliver_batch)
        elif self._ended:
            self._finish(None)
        # Resume reading from the link only at the end of this method, because the `release` callback may add frames to
        # the queue before it returns.
        if self._held and self._bytes <= INBOX_BYTES_MAX // 2 and len(self._frames) <= INBOX_FRAMES_MAX // 2:
            self._held = False
            if not self._ended:
                self._release()

    def _finish(self, error: Exception | None) -> None:
        if self._reading is None or self._reading.done():
            return
        self._on_frame = None
        if error is None:
            self._reading.set_result(None)
        else:
            self._reading.set_exception(error)
