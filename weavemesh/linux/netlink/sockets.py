"""Sends netlink requests to the kernel and reads the responses, using pyroute2 to encode and decode messages.

pyroute2's own sockets are not used, because they run an event loop for each request and send requests one at a time.
This module sends many requests in a single system call.

Requests block: they wait for the kernel's network configuration lock, and deleting a device takes 15 ms or more. Each
thread that sends requests therefore opens its own socket.
"""

import asyncio
import errno
import mmap
import os
import secrets
import socket
import struct
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from types import TracebackType
from typing import Any, Final, Self

from msgspec import Struct
from pyroute2 import netlink as nl
from pyroute2.config import log  # noqa: F401 - This import keeps pyroute2's warnings out of the CLI's output.

from weavemesh.linux import bpf

Message = Any
"""A pyroute2 message, which is untyped: a mapping of header fields, with (name, value) attribute pairs in `attrs`."""

TIMEOUT_S: Final = 10.0
"""Timeout for socket operations. The kernel responds before `send` returns, so a timeout means a broken socket."""
BATCH_REQUESTS_MAX: Final = 200
"""Maximum number of requests per batch. The responses must fit in the receive buffer even if every request fails."""
NFGENMSG_BYTES: Final = 4
"""Size of struct nfgenmsg, which precedes the attributes of every netfilter message."""
_BUFFER_BYTES: Final = 1 << 20
_RECEIVE_BYTES: Final = 1 << 18
DUMP_ATTEMPTS: Final = 20
_HEADER: Final = struct.Struct("=IHHII")
_ATTRIBUTE: Final = struct.Struct("=HH")
_ATTRIBUTE_BYTES: Final = _ATTRIBUTE.size
_KIND_MASK: Final = 0x3FFF
"""Mask for the type of a netlink attribute. The remaining bits of the type field are flags."""
_SO_RCVBUFFORCE: Final = 33  # asm-generic/socket.h
_PORT_COUNT: Final = 1 << 10
_FIRST_PORT: Final = (1 << 21 | secrets.randbits(21)) * _PORT_COUNT
"""First netlink port ID of the range that this process binds to. Kernel notifications carry the port ID of the socket
that made the change, so the range identifies our own changes.
"""


class KernelError(OSError):
    """The kernel rejected a netlink request. `strerror` holds the kernel's extended error message if it sent one."""

    def __init__(self, code: int, reason: str, what: str = "") -> None:
        """Create the error. `what` describes the failed request, such as `add the route to 10.32.0.0/16`."""
        super().__init__(code, reason)
        self.what = what

    def __str__(self) -> str:
        return f"{self.what}: {self.strerror}" if self.what else str(self.strerror)


class Request(Struct, frozen=True):
    """A netlink request. Each instance can be sent only once."""

    what: str
    """Description of the request, for error messages."""
    message: Message | tuple[int, int, bytes]
    """A pyroute2 message, or a (type, flags, payload) tuple for a request whose responses are not decoded."""


def request(what: str, message: Message, kind: int, *, flags: int = 0) -> Request:
    """Wrap a pyroute2 message in a request of the message type `kind`, such as `RTM_NEWLINK`."""
    message["header"]["type"] = kind
    message["header"]["flags"] = flags
    return Request(what, message)


def attributes(message: Message, *names: str) -> dict[str, Any]:
    """Return the named attributes of a message or nested attribute, or all attributes if no names are given.

    pyroute2 decodes attributes on access, and its `get_attr` decodes every attribute of the given name on each call.
    """
    return {pair[0]: pair[1] for pair in message["attrs"] if not names or pair[0] in names}


class RawMessage(Struct, gc=False):
    """A netlink message whose payload has not been decoded."""

    kind: int
    flags: int
    sequence: int
    port: int
    """Netlink port ID of the socket that requested the change, or 0 if the kernel does not report it."""
    data: bytes
    """The entire datagram that contains the message."""
    offset: int
    """Position in `data` at which the message starts."""
    end: int

    @property
    def content(self) -> memoryview:
        """The payload that follows the netlink header."""
        return memoryview(self.data)[self.offset + _HEADER.size : self.end]


def raw_messages(datagram: bytes) -> Iterator[RawMessage]:
    """Split a netlink datagram into its messages."""
    offset = 0
    while offset < len(datagram):
        length, kind, flags, sequence, port = _HEADER.unpack_from(datagram, offset)
        yield RawMessage(kind, flags, sequence, port, datagram, offset, offset + length)
        offset += length + 3 & ~3


def raw_attribute(content: memoryview, offset: int, kind: int) -> bytes | None:
    """Return the payload of the first attribute of type `kind`, or None. The attributes start at `offset`."""
    end = len(content) - _ATTRIBUTE_BYTES
    while offset <= end:
        length, attribute_kind = _ATTRIBUTE.unpack_from(content, offset)
        if attribute_kind == kind:
            return bytes(content[offset + _ATTRIBUTE_BYTES : offset + length])
        offset += length + 3 & ~3 or _ATTRIBUTE_BYTES
    return None


def raw_attributes(content: bytes | memoryview) -> Iterator[tuple[int, bytes]]:
    """Yield the type and payload of each netlink attribute in `content`."""
    data, offset, end = bytes(content), 0, len(content) - _ATTRIBUTE_BYTES
    while offset <= end:
        length, kind = _ATTRIBUTE.unpack_from(data, offset)
        yield kind & _KIND_MASK, data[offset + _ATTRIBUTE_BYTES : offset + length]
        offset += length + 3 & ~3 or _ATTRIBUTE_BYTES


def pack_attribute(kind: int, content: bytes) -> bytes:
    """Encode a netlink attribute, including its padding."""
    return _ATTRIBUTE.pack(_ATTRIBUTE_BYTES + len(content), kind) + content + bytes(-len(content) % 4)


def pack_message(kind: int, flags: int, sequence: int, content: bytes) -> bytes:
    """Encode a netlink message. pyroute2 takes 0.2 to 1 ms per message, which is too slow for large batches."""
    return _HEADER.pack(_HEADER.size + len(content), kind, flags, sequence, 0) + content


def pending_datagrams(receiver: socket.socket, *, size_bytes: int) -> Iterator[bytes | None]:
    """Yield the waiting notifications, and None where the kernel has dropped some, so that anything may have changed.

    After an overflow, the kernel drops all further notifications without a word until the socket has been emptied.
    """
    while True:
        try:
            yield receiver.recv(size_bytes, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return
        except OSError as error:
            yield None
            if error.errno != errno.ENOBUFS:
                return


def ignore_ours(listening: socket.socket) -> None:
    """Filter out notifications about this process's own changes, so that they do not fill the socket's buffer."""
    # The filter tests the port ID of the datagram's first message, which BPF loads in network byte order.
    mask, ours = socket.ntohl(0xFFFFFFFF ^ (_PORT_COUNT - 1)), socket.ntohl(_FIRST_PORT)
    comparison = (bpf.LOAD, 0, 0, 12), (bpf.AND, 0, 0, mask), (bpf.JUMP_IF_EQUAL, 0, 1, ours)
    bpf.attach(listening, (*comparison, bpf.DROP, bpf.ACCEPT))


def open_socket(protocol: int) -> socket.socket:
    """Open a netlink socket in the calling thread's network namespace. Raises OSError if it cannot be created.

    Its port ID lies in a range that identifies this process, so that listeners can ignore the changes made through it.
    """
    opened = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol)
    # Other sockets may have taken some port IDs in our range, so try random ones until binding succeeds.
    for _ in range(_PORT_COUNT):
        with suppress(OSError):
            opened.bind((_FIRST_PORT + secrets.randbelow(_PORT_COUNT), 0))
            break
    return opened


class NetlinkSocket:
    """A netlink socket that operates in the network namespace of the thread that opened it."""

    def __init__(self, protocol: int) -> None:
        """Open a socket for a netlink(7) protocol such as `socket.NETLINK_ROUTE`. Raises OSError on failure."""
        self._socket = open_socket(protocol)
        self._socket.settimeout(TIMEOUT_S)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _BUFFER_BYTES)
        self._socket.setsockopt(nl.SOL_NETLINK, nl.NETLINK_EXT_ACK, 1)
        # Strict checking makes the kernel apply the filters in dump requests. It requires Linux 4.20.
        with suppress(OSError):
            self._socket.setsockopt(nl.SOL_NETLINK, nl.NETLINK_GET_STRICT_CHK, 1)
        self._sequence = 0
        self._buffer: memoryview | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the socket. Calling this again has no effect."""
        self._socket.close()

    def perform(self, *requests: Request, allowed: Collection[int] = ()) -> None:
        """Send requests to the kernel, which executes them in order and continues after a failure.

        Raises KernelError for the first failure whose errno is not in `allowed`.
        """
        for failure in self.attempt(requests):
            if failure is not None and failure.errno not in allowed:
                raise failure

    def attempt(self, requests: Sequence[Request]) -> list[KernelError | None]:
        """Send requests to the kernel, and return the error of each request, or None for each that succeeded."""
        outcomes: list[KernelError | None] = []
        for start in range(0, len(requests), BATCH_REQUESTS_MAX):
            outcomes += self._exchange(requests[start : start + BATCH_REQUESTS_MAX])[1]
        return outcomes

    def ask(self, request: Request) -> Message:
        """Send a request and return the decoded response. Raises KernelError if the kernel rejects the request."""
        responses, (failure,) = self._exchange([request])
        if failure is not None:
            raise failure
        return _decode(request, responses[0])

    def ask_raw(self, kind: int, content: bytes) -> RawMessage:
        """Send a pre-encoded request and return the undecoded response. Raises KernelError if it is rejected."""
        self._socket.send(pack_message(kind, nl.NLM_F_REQUEST, 0, content))
        (response,) = self._receive()
        if response.kind == nl.NLMSG_ERROR:
            (code,) = struct.unpack_from("=i", response.content)
            raise KernelError(-code, os.strerror(-code))
        return response

    def dump(self, request: Request, *, wanted: Callable[[memoryview], bool] = lambda _: True) -> list[Message]:
        """Run a dump request and return the decoded messages. Raises KernelError if the dump fails.

        `wanted` filters messages by their raw payload. Rejected messages are not decoded, which saves 0.1 to 1 ms each.
        """
        return [
            _decode(request, message)
            for message in self.dump_raw(request, wanted=lambda message: wanted(message.content))
        ]

    def dump_raw(
        self, request: Request, *, wanted: Callable[[RawMessage], bool] = lambda _: True, may_change: bool = False
    ) -> list[RawMessage]:
        """Run a dump request and return the undecoded messages that `wanted` accepts. Raises KernelError on failure.

        With `may_change`, the result is accepted even if the data changed during the dump.
        """
        packed = self._pack(request, nl.NLM_F_DUMP)
        for _ in range(DUMP_ATTEMPTS):
            self._socket.send(packed)
            responses: list[RawMessage] = []
            is_interrupted = False
            end: RawMessage | None = None
            while end is None:
                for message in self._receive():
                    # The kernel sets NLM_F_DUMP_INTR if the data changed during the dump, which must then be repeated.
                    is_interrupted |= bool(message.flags & nl.NLM_F_DUMP_INTR)
                    if message.kind in (nl.NLMSG_DONE, nl.NLMSG_ERROR):
                        end = message
                    elif wanted(message):
                        responses.append(message)
            if failure := _failure(request, end):
                raise failure
            if may_change or not is_interrupted:
                return responses
        raise KernelError(errno.EBUSY, "this changes faster than it can be read", request.what)

    async def receive(self) -> list[RawMessage]:
        """Wait for notifications from the kernel. After the first call, the socket cannot be used for blocking
        requests.

        Raises OSError if the receive buffer overflowed and the kernel dropped messages.
        """
        self._socket.setblocking(False)
        return list(raw_messages(await asyncio.get_running_loop().sock_recv(self._socket, _RECEIVE_BYTES)))

    def fileno(self) -> int:
        """Return the socket's file descriptor, for registration with an event loop."""
        return self._socket.fileno()

    def set_buffer(self, size_bytes: int) -> None:
        """Set the size of the receive buffer, even beyond net.core.rmem_max."""
        # SO_RCVBUFFORCE is not permitted in a user namespace.
        with suppress(PermissionError):
            self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, size_bytes)

    def send_without_ack(self, requests: Sequence[Request]) -> None:
        """Send requests without waiting for acknowledgements. The kernel responds only to requests that fail."""
        self._socket.send(b"".join(self._pack(request, 0) for request in requests))

    def raise_pending_error(self) -> None:
        """Raise KernelError if the next pending message is an error. The message is not consumed."""
        self._socket.setblocking(False)
        with suppress(BlockingIOError):
            message = next(raw_messages(self._socket.recv(_RECEIVE_BYTES, socket.MSG_PEEK)))
            if message.kind == nl.NLMSG_ERROR:
                (code,) = struct.unpack_from("=i", message.content)
                raise KernelError(-code, os.strerror(-code))

    def waiting(self, *kinds: int, messages_max: int) -> list[RawMessage]:
        """Return the pending messages of these types without blocking, ignoring receive buffer overflows.

        A result with fewer than `messages_max` messages means that the socket is drained. The result can exceed
        `messages_max`, because datagrams are read whole.
        """
        if self._buffer is None:
            self._socket.setblocking(False)
            self._buffer = memoryview(mmap.mmap(-1, _RECEIVE_BYTES))
        messages: list[RawMessage] = []
        while len(messages) < messages_max:
            try:
                datagram = bytes(self._buffer[: self._socket.recv_into(self._buffer)])
                messages += (message for message in raw_messages(datagram) if message.kind in kinds)
            except BlockingIOError:
                break
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
        return messages

    def _exchange(self, requests: Sequence[Request]) -> tuple[list[RawMessage], list[KernelError | None]]:
        """Send one batch of requests, and return the responses and each request's error (None on success)."""
        first = self._sequence + 1
        # The kernel always reports failures, and does so in order, so only the last request needs an acknowledgement.
        packed = [self._pack(request, nl.NLM_F_ACK if request is requests[-1] else 0) for request in requests]
        self._socket.send(b"".join(packed))
        responses: list[RawMessage] = []
        failures: list[KernelError | None] = [None] * len(requests)
        is_done = False
        while not is_done:
            for message in self._receive():
                if message.kind == nl.NLMSG_ERROR:
                    failures[message.sequence - first] = _failure(requests[message.sequence - first], message)
                    is_done = message.sequence == self._sequence
                else:
                    responses.append(message)
        return responses, failures

    def _pack(self, request: Request, flags: int) -> bytes:
        self._sequence += 1
        if isinstance(request.message, tuple):
            kind, own_flags, content = request.message
            return pack_message(kind, own_flags | nl.NLM_F_REQUEST | flags, self._sequence, content)
        header = request.message["header"]
        header["sequence_number"] = self._sequence
        header["flags"] |= nl.NLM_F_REQUEST | flags
        request.message.encode()
        return bytes(request.message.data)

    def _receive(self) -> list[RawMessage]:
        """Receive one datagram and return its messages."""
        return list(raw_messages(self._socket.recv(_RECEIVE_BYTES)))


def _decode(request: Request, received: RawMessage) -> Message:
    """Decode a response, using the pyroute2 message class of its request."""
    assert not isinstance(request.message, tuple)
    message = type(request.message)(received.data, offset=received.offset)
    message.decode()
    return message


def _failure(request: Request, received: RawMessage) -> KernelError | None:
    """Return the error that an acknowledgement or end-of-dump message reports, or None on success."""
    (code,) = struct.unpack_from("=i", received.data, received.offset + _HEADER.size)
    if code == 0:
        return None
    message = nl.nlmsgerr(received.data, offset=received.offset)
    message.decode()
    return KernelError(-code, message.get_attr("NLMSGERR_ATTR_MSG") or os.strerror(-code), request.what)
