"""The protocol between the CNI executable (shim.c) and the agent. Each connection carries one request and one response.

    request:  "WMC1" flags environment_bytes stdin_bytes | environment | stdin
    response: "WMA1" status stdout_bytes | stdout

Numbers are 32-bit big-endian integers. The environment holds the runtime's CNI_* variables, each as a zero-terminated
`NAME=value`. File descriptors are sent with the first byte (SCM_RIGHTS): first the network namespace of the executable,
then the network namespace of the container. Two flags say which of them are present. A third says that the
executable was called as the IPAM plugin, and a fourth that netavark called it. A deferred DEL is a request frame that
is stored in a file.
"""

import struct
from collections.abc import Mapping

from msgspec import Struct

ENVIRONMENT_BYTES_MAX = 64 * 1024
"""Maximum total size of the CNI_* variables. This is ample, because even CNI_ARGS holds only a few names."""
STDIN_BYTES_MAX = 1024 * 1024
"""Maximum size of the network configuration. A real configuration is far smaller."""
ANSWER_BYTES_MAX = 1024 * 1024
"""Maximum size of a response, as in shim.c. A typical result is about 500 bytes, plus any chained results."""
DESCRIPTORS_MAX = 2

REQUEST_HEADER = struct.Struct(">4sIII")
ANSWER_HEADER = struct.Struct(">4sII")
_REQUEST_MAGIC, _ANSWER_MAGIC = b"WMC1", b"WMA1"
_HAS_OWN_NETNS, _HAS_NETNS, _IS_IPAM, _IS_NETAVARK = 1, 2, 4, 8


class FrameError(Exception):
    """The received bytes are not a valid frame. The message gives the reason."""


class Call(Struct, frozen=True):
    """One invocation of the CNI executable. The receiver must close the file descriptors."""

    environment: Mapping[str, str]
    stdin: bytes
    netns_fd: int | None
    """File descriptor of the network namespace in CNI_NETNS, or None if it could not be opened."""
    own_netns_fd: int | None
    """File descriptor of the network namespace in which the CNI plugin binary runs, or None if the binary did not send
    one.
    """
    is_ipam: bool = False
    """True if another plugin invoked the executable as its IPAM plugin."""
    is_netavark: bool = False
    """True if stdin and the response have the formats of netavark's plugin API."""


class Answer(Struct, frozen=True):
    """The agent's response to a call: the exit status and the output of the CNI executable."""

    status: int
    stdout: bytes
    attached: str | None = None
    """The ident of the pod interface that the CNI call set up, if any. Only the agent uses it; it is not encoded."""

    def encode(self) -> bytes:
        """Encode the response frame."""
        return ANSWER_HEADER.pack(_ANSWER_MAGIC, self.status, len(self.stdout)) + self.stdout


def request_bytes(header: bytes) -> int:
    """Return the total length of the request frame that begins with `header`.

    Raises FrameError if the header is invalid or the request is too large.
    """
    magic, flags, environment_bytes, stdin_bytes = REQUEST_HEADER.unpack_from(header)
    if magic != _REQUEST_MAGIC or flags & ~(_HAS_OWN_NETNS | _HAS_NETNS | _IS_IPAM | _IS_NETAVARK):
        raise FrameError("the request is not from the weavemesh CNI executable")
    if environment_bytes > ENVIRONMENT_BYTES_MAX or stdin_bytes > STDIN_BYTES_MAX:
        raise FrameError("the request is too large")
    return REQUEST_HEADER.size + int(environment_bytes) + int(stdin_bytes)


def decode_request(frame: bytes, descriptors: list[int]) -> Call:
    """Decode a CNI request frame and the file descriptors that arrived with it. A frame read from disk has none.

    Raises FrameError if the frame is invalid, or if its flags do not match the number of descriptors.
    """
    if len(frame) < REQUEST_HEADER.size or len(frame) != request_bytes(frame):
        raise FrameError("the request is incomplete")
    _, flags, environment_bytes, _ = REQUEST_HEADER.unpack_from(frame)
    if len(descriptors) != (flags & _HAS_OWN_NETNS) + bool(flags & _HAS_NETNS):
        raise FrameError("the request has the wrong number of descriptors")
    stdin_start = REQUEST_HEADER.size + environment_bytes
    block = frame[REQUEST_HEADER.size : stdin_start].decode("utf-8", "replace")
    pairs = (entry.partition("=") for entry in block.split("\0") if entry)
    return Call(
        environment={name: value for name, _, value in pairs},
        stdin=frame[stdin_start:],
        netns_fd=descriptors[-1] if flags & _HAS_NETNS else None,
        own_netns_fd=descriptors[0] if flags & _HAS_OWN_NETNS else None,
        is_ipam=bool(flags & _IS_IPAM),
        is_netavark=bool(flags & _IS_NETAVARK),
    )


def encode_request(environment: Mapping[str, str], stdin: bytes, *, has_netns: bool = True) -> bytes:
    """Encode a request frame.

    With `has_netns`, the caller must send the container's network namespace as the only file descriptor.
    """
    block = b"".join(f"{name}={value}".encode() + b"\0" for name, value in environment.items())
    return REQUEST_HEADER.pack(_REQUEST_MAGIC, _HAS_NETNS if has_netns else 0, len(block), len(stdin)) + block + stdin


def decode_answer(frame: bytes) -> Answer | None:
    """Decode a response frame, or return None if it is incomplete. Raises FrameError if the header is invalid."""
    if len(frame) < ANSWER_HEADER.size:
        return None
    magic, status, length = ANSWER_HEADER.unpack_from(frame)
    if magic != _ANSWER_MAGIC or length > ANSWER_BYTES_MAX:
        raise FrameError("the answer is not from a weavemesh agent")
    body = frame[ANSWER_HEADER.size :]
    return Answer(status, body) if len(body) == length else None
