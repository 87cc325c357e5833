"""One end of a link over TCP and TLS 1.3. Links are opened by `dialer.py` and `listener.py`.

After the TLS handshake (`tls.py`), each end verifies the other's certificate and sends `Hello`. An end considers the
link open once it has received the other's Hello. The dialling end needs this confirmation, because in TLS 1.3 the
client's handshake completes before the server has verified the client certificate.

To close the link, an end sends `Goodbye` with a reason and shuts down its write side. It then discards incoming data
until the other end closes too or LINGER_S has elapsed. Closing a socket with unread data would make the kernel send a
reset, and the reason could be lost.

If the dialling end requests it in its Hello, the connection is a *stream* instead of a link. A stream's frames bypass
the inbox and the link budget, and go directly to a `StreamReceiver`.

        HANDSHAKE ──Hello arrived──▶ OPEN ──closed, lost, broken──▶ ENDED
            └───failed, timed out─────────────────────────────────▶ ENDED
"""

import asyncio
import socket
import ssl
from collections.abc import Callable, Iterable
from enum import Enum, auto
from functools import partial
from math import inf
from typing import Final, Protocol, cast

from gossip import PeerName
from gossip.link import network_of
from weavemesh.base.host_port import join_address
from weavemesh.credentials.certificates import TlsContexts
from weavemesh.mesh.control.transport import framing, tcp
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed
from weavemesh.mesh.control.transport.interface import Inbox
from weavemesh.mesh.control.transport.tls import TlsChannel
from weavemesh.mesh.limits.link_budget import PAUSE_S_MAX, LinkBudget, RateLimit

HANDSHAKE_S: Final = 15.0
"""Handshake timeout for inbound connections. A handshake takes two round trips and a few milliseconds of CPU time."""
DIALLED_HANDSHAKE_S: Final = 45.0
"""Handshake timeout for outbound connections.

It is long because a slow host that a hundred hosts dial concurrently serves them one at a time. Giving up earlier would
only cause another dial.
"""
LINGER_S: Final = 2.0
"""Time allowed for the remaining data to be sent after a link has ended."""
CONGESTED_BYTES: Final = 256 * 1024
"""High-water mark of a link's send buffer. A link that exceeds it is congested until the buffer has drained to a
quarter of this size.
"""
RECEIVED_BYTES_MAX: Final = 64 * 1024
"""Maximum size of one read from the socket, which is enough for four full TLS records."""

_TCP_NOTSENT_LOWAT: Final = 25
"""The socket option from linux/tcp.h. conda-forge's Python does not define it."""

STREAM_UNSENT_BYTES_MAX: Final = 32 * 1024
"""Maximum amount of a stream's unsent data that the kernel may buffer. By default the kernel buffers megabytes, which
delays the tunnelled packets by seconds.
"""


class _State(Enum):
    HANDSHAKE = auto()
    OPEN = auto()
    ENDED = auto()


class Observer(Protocol):
    """Receives notifications of a connection's state changes."""

    def connected(self, connection: "TlsConnection") -> None:
        """Called when the TCP connection has been established, before the TLS handshake."""

    def handshake_ended(self, connection: "TlsConnection") -> None:
        """Handle the end of the handshake. The link is now open, unless `connection.ending` is set."""

    def closed(self, connection: "TlsConnection") -> None:
        """Handle the closing of the connection's socket."""


class StreamReceiver(Protocol):
    """Consumes the frames that arrive on a stream."""

    def receive(self, frame: bytes) -> None:
        """Handle one frame without blocking."""

    def charge(self, *, size: int, frames: int) -> float:
        """Count received data against the rate limit, and return how many seconds to pause reading."""


_received: Final = memoryview(bytearray(RECEIVED_BYTES_MAX))
"""Receive buffer that all links share. Sharing is safe because each read is processed before the next one starts."""


class TlsConnection(asyncio.BufferedProtocol):
    """One end of a TLS link. It implements `interface.Connection`.

    It is an asyncio.BufferedProtocol, because with asyncio.Protocol the event loop would allocate and free 256 KiB for
    every heartbeat.
    """

    def __init__(
        self,
        *,
        contexts: TlsContexts,
        outbound: bool,
        observer: Observer,
        budget: LinkBudget,
        stream_to: PeerName | None = None,
    ) -> None:
        """Create one end of a link, or of a stream to the peer `stream_to`. All links share the limits in `budget`."""
        self.is_stream = False
        self.stream_receiver: StreamReceiver | None = None
        """The consumer of a stream's frames. Frames are dropped while it is None."""
        self._stream_to = stream_to
        self.remote_address = ""
        self.local_address = ""
        self.features: frozenset[str] = frozenset()
        self.ending: LinkFailed | None = None
        self.guest_context: ssl.SSLContext | None = None
        """If the other end is a host that was invited to join, the TLS context that verified its invitation.

        None if the other end authenticated with the cluster secret.
        """
        self._contexts = contexts
        contexts.links.add(self)
        self.outbound = outbound
        self._observer = observer
        self._state = _State.HANDSHAKE
        self._transport: asyncio.Transport | None = None
        self._channel: TlsChannel | None = None
        self._peer: PeerName | None = None
        self._has_received = False
        self._frames_received = 0
        self._decoder = framing.FrameDecoder()
        self._inbox = Inbox(hold=partial(self._pause_reading, "inbox"), release=partial(self._resume_reading, "inbox"))
        self._budget = budget
        self._rate_limit: RateLimit
        self._paused_by: set[str] = set()
        self._congestion_changed: Callable[[bool], None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._closed = asyncio.Event()

    def __repr__(self) -> str:
        return f"TlsConnection({self.remote_address}, {self._state.name})"

    # The following methods implement `interface.Connection`.

    @property
    def peer(self) -> PeerName:
        assert self._peer is not None, "only after the handshake"
        return self._peer

    @property
    def has_received(self) -> bool:
        """Whether any data has been received from the other end."""
        return self._has_received

    @property
    def queued_bytes(self) -> int:
        return self._transport.get_write_buffer_size() if self._transport is not None else 0

    def is_connected_to(self, host: str, port: int) -> bool:
        remote = self._transport.get_extra_info("peername") if self._transport is not None else None
        return remote is not None and tcp.matches(remote, host=host, port=port)

    def tcp_retransmissions(self) -> int:
        return 0 if self._transport is None else tcp.retransmissions(self._transport.get_extra_info("socket"))

    def is_tcp_queue_full(self) -> bool:
        return self._transport is not None and tcp.is_queue_full(self._transport.get_extra_info("socket"))

    def tcp_silence_s(self) -> float:
        return inf if self._transport is None else tcp.silence_s(self._transport.get_extra_info("socket"))

    def send(self, frame: bytes) -> None:
        if self._state is not _State.OPEN:
            return
        self._write(framing.encode_frame(frame))
        self._update_buffer_budget()

    def send_all(self, frames: Iterable[bytes]) -> None:
        """Send several frames of a stream in one write. The caller is responsible for limiting `queued_bytes`."""
        if self._state is _State.OPEN:
            self._write(b"".join(map(framing.encode_frame, frames)))

    def close(self, reason: str) -> None:
        self._end(LinkFailed(reason, Failure.CLOSED))

    def watch_congestion(self, changed: Callable[[bool], None]) -> None:
        self._congestion_changed = changed

    async def wait_closed(self) -> None:
        await self._closed.wait()

    async def read(self, on_frame: Callable[[bytes], None]) -> None:
        await self._inbox.read(on_frame)

    # The following methods are used by the dialer and the listener.

    def fail(self, failure: LinkFailed) -> None:
        """End the link with the given failure."""
        self._end(failure)

    def abort(self) -> None:
        """Close the socket immediately, without sending a goodbye."""
        if self._transport is not None:
            self._transport.abort()

    def revoke(self) -> None:
        """End the link because the cluster secret with which it was authenticated is no longer accepted."""
        self._end(LinkFailed("the cluster secret was changed", Failure.CLOSED))

    # The following methods implement asyncio.BufferedProtocol, and are called by the event loop.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=CONGESTED_BYTES)
        self.remote_address = _address_of(transport, "peername")
        self.local_address = _address_of(transport, "sockname")
        self._rate_limit = RateLimit(self._budget, network_of(self.remote_address))
        timeout_s = DIALLED_HANDSHAKE_S if self.outbound else HANDSHAKE_S
        self._timer = asyncio.get_running_loop().call_later(timeout_s, self._handshake_expired, timeout_s)
        self._observer.connected(self)
        if self.outbound and self._state is _State.HANDSHAKE:
            self._channel = TlsChannel(self._contexts.dial, outbound=True)
            self._channel.start()
            self._flush()

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002 - asyncio passes it
        return _received

    def buffer_updated(self, nbytes: int) -> None:
        self._has_received = True
        if self._state is _State.ENDED:
            return
        if self._channel is None:
            network = self._budget.network(network_of(self.remote_address))
            if not network.handshakes.take(asyncio.get_running_loop().time()):
                self._end(LinkFailed("too many handshakes from its address", Failure.BUSY))
                return
            # The TLS state is created only when data arrives, so that idle connections use no memory for it.
            self._channel = TlsChannel(self._contexts.accept, outbound=False)
        try:
            plaintext = self._channel.receive(_received[:nbytes])
            if self._peer is None and self._channel.peer is not None:
                self._send_hello(self._channel, self._channel.peer)
            self._flush()
            self._handle_plaintext(plaintext)
            self._limit_rate(nbytes)
        except LinkFailed as failure:
            self._end(failure)
        self._inbox.deliver()
        self._update_buffer_budget()

    def pause_writing(self) -> None:
        self._report_congestion(True)

    def resume_writing(self) -> None:
        self._report_congestion(False)
        self._update_buffer_budget()

    def eof_received(self) -> bool:
        when = "during the handshake" if self._state is _State.HANDSHAKE else "without a reason"
        self._end(LinkFailed(f"it closed the connection {when}", Failure.LOST))
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        when = " during the handshake" if self._state is _State.HANDSHAKE else ""
        detail = f" ({exc.strerror or exc})" if isinstance(exc, OSError) else ""
        self._end(LinkFailed(f"the connection was lost{when}{detail}", Failure.LOST))
        if self._timer is not None:
            self._timer.cancel()
        self._channel = self._transport = self._timer = None
        self._budget.buffers.remove(self._overflow)
        self._closed.set()
        self._observer.closed(self)

    def _send_hello(self, channel: TlsChannel, peer: PeerName) -> None:
        self._peer = peer
        if channel.context not in (self._contexts.accept, self._contexts.dial):
            self.guest_context = channel.context
        if self._stream_to not in (None, peer):
            raise LinkFailed(f"another host, {peer}, has that address", Failure.CLOSED)
        channel.write(framing.encode_message(framing.Hello((framing.STREAM_FEATURE,) if self._stream_to else ())))

    def _become_stream(self) -> None:
        assert self._transport is not None
        self.is_stream, self._decoder.frame_bytes_max = True, framing.STREAM_FRAME_BYTES_MAX
        plain = self._transport.get_extra_info("socket")
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        plain.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, STREAM_UNSENT_BYTES_MAX)

    def _handle_plaintext(self, plaintext: bytes) -> None:
        if not plaintext:
            return
        try:
            for frame in self._decoder.feed(plaintext):
                self._handle_frame(frame)
        except framing.FrameViolation as error:
            raise LinkFailed(f"it violated the protocol: {error}", Failure.VIOLATION) from error

    def _limit_rate(self, size: int) -> None:
        """Count received data against the rate limit, and pause reading and delivery while the limit is exceeded."""
        loop = asyncio.get_running_loop()
        now = loop.time()
        frames, self._frames_received = self._frames_received, 0
        if self.stream_receiver is not None:
            pause_s = self.stream_receiver.charge(size=size, frames=frames)
        else:
            pause_s = self._rate_limit.take(size=size, frames=frames, now=now)
        if self._rate_limit.is_excessive and self._peer is not None and self.guest_context is None:
            self._budget.on_excess(self._peer, network_of(self.remote_address))
        if pause_s > PAUSE_S_MAX:
            raise LinkFailed("it sends too much data", Failure.CLOSED)
        if pause_s > 0 and "rate limit" not in self._paused_by:
            self._pause_reading("rate limit")
            self._inbox.is_paused = True
            loop.call_later(pause_s, self._end_pause)

    def _end_pause(self) -> None:
        self._inbox.is_paused = False
        self._resume_reading("rate limit")
        self._inbox.deliver()

    def _update_buffer_budget(self) -> None:
        """Update how much of the shared buffer budget this link uses.

        If the budget is exceeded, find the remote network whose links buffer the most data, and end its fullest link.
        """
        held = self.queued_bytes + self._decoder.buffered_bytes + self._inbox.size_bytes
        if held <= RECEIVED_BYTES_MAX or self.is_stream or self._state is _State.ENDED:
            self._budget.buffers.remove(self._overflow)
            return
        for overflow in self._budget.buffers.put(self._overflow, (network_of(self.remote_address),), held):
            overflow()

    def _overflow(self) -> None:
        reason = f"it does not read what is sent to it, or sends too much ({self.queued_bytes} bytes are waiting)"
        self._end(LinkFailed(reason, Failure.OVERFLOW))
        self._inbox.end(discard=True)
        self.abort()

    def _report_congestion(self, is_congested: bool) -> None:  # noqa: FBT001 - a callback with one value
        # The callback is deferred so that it never runs inside `send`.
        if self._congestion_changed is not None:
            asyncio.get_running_loop().call_soon(self._congestion_changed, is_congested)

    def _handle_frame(self, frame: framing.Frame) -> None:
        self._frames_received += 1
        if self._state is _State.ENDED:
            return
        if frame.is_message:
            self._handle_message(frame.content)
        elif self.is_stream:
            if self.stream_receiver is not None:
                self.stream_receiver.receive(frame.content)
        elif self._state is _State.OPEN:
            self._inbox.put(frame.content)
        else:
            raise LinkFailed("it violated the protocol: a frame before its hello", Failure.VIOLATION)

    def _handle_message(self, content: bytes) -> None:
        match framing.decode_message(content):
            case framing.Hello(features=features) if self._state is _State.HANDSHAKE:
                self.features = frozenset(features)
                self._state = _State.OPEN
                is_asked_for = framing.STREAM_FEATURE in features and not self.outbound and self.guest_context is None
                if is_asked_for or self._stream_to is not None:
                    self._become_stream()
                if self._timer is not None:
                    self._timer.cancel()
                self._observer.handshake_ended(self)
            case framing.Goodbye(reason=reason):
                raise LinkFailed(f"it closed the link: {reason}", Failure.CLOSED_BY_PEER)
            case _:
                # Ignore unknown messages from later releases, and a repeated Hello.
                pass

    def _end(self, failure: LinkFailed) -> None:
        if self._state is _State.ENDED:
            return
        before, self._state = self._state, _State.ENDED
        self.ending = failure
        self._inbox.end(discard=failure.kind is Failure.CLOSED)
        if self._transport is not None:
            self._close_socket(self._transport, failure)
        if before is _State.HANDSHAKE:
            self._observer.handshake_ended(self)

    def _close_socket(self, transport: asyncio.Transport, failure: LinkFailed) -> None:
        """Send the goodbye and shut the socket down gracefully, or abort it if the other end is gone."""
        if self._timer is not None:
            self._timer.cancel()
        if self._channel is not None and self._channel.peer is not None and failure.kind is not Failure.LOST:
            if failure.kind is not Failure.CLOSED_BY_PEER:
                self._channel.write(framing.encode_message(framing.Goodbye(_goodbye_reason(failure))))
            self._channel.end()
        rest = self._channel.outgoing() if self._channel is not None else b""
        # Dropping the channel frees about 30 KiB now instead of at the next garbage collection.
        self._channel = None
        if not rest or transport.is_closing() or failure.kind is Failure.LOST:
            transport.abort()
            return
        transport.write(rest)
        transport.resume_reading()
        try:
            transport.write_eof()
        except OSError:
            # The other end has already closed its socket, and answered the data just written with a TCP reset.
            transport.abort()
            return
        self._timer = asyncio.get_running_loop().call_later(LINGER_S, transport.abort)

    def _write(self, plaintext: bytes) -> None:
        assert self._channel is not None
        self._channel.write(plaintext)
        self._flush()

    def _flush(self) -> None:
        if self._channel is None or self._transport is None or self._transport.is_closing():
            # The connection is closing, and the event loop will call `connection_lost`.
            return
        if waiting := self._channel.outgoing():
            self._transport.write(waiting)

    def _pause_reading(self, cause: str) -> None:
        self._paused_by.add(cause)
        if self._transport is not None:
            self._transport.pause_reading()

    def _resume_reading(self, cause: str) -> None:
        self._paused_by.discard(cause)
        if self._transport is not None and not self._paused_by:
            self._transport.resume_reading()

    def _handshake_expired(self, timeout_s: float) -> None:
        self._end(LinkFailed(f"no handshake within {timeout_s:.0f} s", Failure.TIMEOUT))


def _address_of(transport: asyncio.BaseTransport, which: str) -> str:
    """Return the socket's "peername" or "sockname" as `ip:port`, or "" if the connection is already closed."""
    address = transport.get_extra_info(which)
    return join_address(str(address[0]), int(address[1])) if address else ""


def _goodbye_reason(failure: LinkFailed) -> str:
    """Return the reason to send to the other end in the goodbye message."""
    return str(failure) if failure.kind is Failure.CLOSED else f"{failure.kind.value}: {failure}"
