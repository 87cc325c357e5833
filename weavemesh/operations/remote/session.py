"""Manages one run of `weavemesh stdio` on another host. Everything that the host sends is untrusted."""

import re
import socket
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, TypeVar

import msgspec

from weavemesh.api.client import ANSWER_BYTES_MAX
from weavemesh.base.formatting import printable
from weavemesh.operations.remote import messages

_Message = TypeVar("_Message", messages.Reply, messages.Output)

END_S: Final = 1.0
"""Grace period for ssh or kubectl to exit after its input is closed."""
_BEFORE_GREETING_BYTES_MAX: Final = 65536
"""Maximum length of a line that a login script prints before the greeting."""
_RECEIVE_BYTES: Final = 1 << 18
_REASON_CHARACTERS_MAX: Final = 300
_FOLLOW_UP_ERRORS: Final = (
    "command terminated with exit code",
    "stdio forwarding failed",
    "kex_exchange_identification: Connection closed by remote host",
    "Connection closed by UNKNOWN",
)
"""Prefixes of the error lines from kubectl and ssh that are not shown, because the line before them gives the real
cause. They appear after a remote command has failed, or after an error from an ssh jump host.
"""
_DROPPED: Final = re.compile(r"Connection (closed|reset) by |Broken pipe")
"""Matches ssh's messages for a dropped connection. The text is needed because ssh uses one exit status for all
failures, and a login with a rejected key must not be retried.
"""
_TIMED_OUT: Final = re.compile(r"timed out|Timeout, server")
"""Matches ssh's messages for a host that does not answer."""
_NOT_FOUND: Final = re.compile(r'(pods|nodes) "[^"]+" not found')
"""Matches kubectl's message for a missing pod or node. The text is needed because kubectl uses one exit status for all
failures.
"""


class SessionFailed(Exception):
    """A session has failed and is now closed. The message gives the reason."""

    def __init__(self, reason: str, *, status: int | None = None, is_dropped: bool = False) -> None:
        super().__init__(reason)
        self.status = status
        """The exit status of ssh or kubectl, or None if the process did not exit on its own."""
        self.is_dropped = is_dropped
        """True if ssh or kubectl reported that the remote end closed the connection."""
        self.is_timeout = False
        """True if the host has not answered in time."""
        self.is_pod_gone = False
        """True if kubectl reported that the pod or its node does not exist."""


class Session:
    """A connection to `weavemesh stdio` through a child process, such as ssh or kubectl.

    The child's standard streams are sockets rather than pipes, because sockets support timeouts on every platform.
    """

    def __init__(self, command: Sequence[str]) -> None:
        """Start the child process. Raises SessionFailed if it cannot be started."""
        self._program = command[0]
        self._stream, stream = socket.socketpair()
        self._errors, errors = socket.socketpair()
        self._received = bytearray()
        self.version = ""
        """The weavemesh version on the remote host, or "" until the greeting arrives."""
        self.used_at = time.time()
        """Time of the last use. It is wall-clock time, because the monotonic clock stops while a laptop is suspended.
        """
        with stream, errors:
            try:
                both = stream.fileno()
                self._process = subprocess.Popen(command, stdin=both, stdout=both, stderr=errors.fileno())
            except OSError as error:
                self._stream.close()
                self._errors.close()
                raise SessionFailed(f"{command[0]} cannot be started: {error.strerror}") from error

    def is_silent_for(self, duration_s: float) -> bool:
        """Wait for the child's first output or its exit, and return True if there is neither."""
        try:
            self._stream.settimeout(duration_s)
            self._stream.recv(1, socket.MSG_PEEK)
        except OSError as error:
            return isinstance(error, TimeoutError)
        return False

    def await_greeting(self, timeout_s: float, *, waited_s: float = 0.0) -> None:
        """Wait for the first message from the remote `weavemesh stdio`, skipping any output of login scripts.

        `waited_s` of the timeout have already passed. Raises SessionFailed on a timeout, or if ssh or kubectl exits.
        """
        deadline = time.monotonic() + timeout_s - waited_s
        while not self.version:
            line = self._line(deadline, timeout_s, bytes_max=_BEFORE_GREETING_BYTES_MAX)
            with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
                greeting = msgspec.json.decode(line[line.find(b'{"weavemesh"') :], type=messages.Greeting)
                self.version = printable(greeting.weavemesh[:_REASON_CHARACTERS_MAX])
        self.used_at = time.time()

    def ask(self, question: messages.Question | None, answer: type[_Message], timeout_s: float) -> _Message:
        """Send a request to the remote `weavemesh stdio`, and return its next message.

        If `question` is None, an empty line is sent instead. Raises SessionFailed if no valid message arrives in time.
        """
        deadline = time.monotonic() + timeout_s
        # If sending fails, the read that follows finds out the reason.
        with suppress(OSError):
            self._stream.settimeout(timeout_s)
            self._stream.sendall((msgspec.json.encode(question) if question else b"") + b"\n")
        line = self._line(deadline, timeout_s, bytes_max=ANSWER_BYTES_MAX)
        self.used_at = time.time()
        try:
            return msgspec.json.decode(line, type=answer)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise self._failure(f"its answer cannot be understood: {error}") from error

    def close(self) -> None:
        """Shut down the stream, which makes `weavemesh stdio` exit.

        This is safe while another thread awaits a response.
        """
        with suppress(OSError):
            self._stream.shutdown(socket.SHUT_RDWR)
        if not self.version:
            self._process.terminate()

    def wait(self) -> None:
        """Wait for the child process to exit after `close`, and kill it if it does not exit in time."""
        try:
            self._process.wait(END_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._stream.close()
        self._errors.close()

    def _line(self, deadline: float, timeout_s: float, *, bytes_max: int) -> bytes:
        searched = 0
        while (end := self._received.find(b"\n", searched)) < 0 or time.monotonic() > deadline:
            searched = len(self._received)
            if searched > bytes_max:
                raise self._failure(f"its answer is larger than {bytes_max} bytes")
            try:
                if time.monotonic() > deadline:
                    raise TimeoutError
                self._stream.settimeout(max(deadline - time.monotonic(), 0.001))
                content = self._stream.recv(_RECEIVE_BYTES)
            except TimeoutError:
                failure = self._failure(f"no answer within {timeout_s:.0f} s")
                failure.is_timeout = True
                raise failure from None
            except OSError:
                content = b""
            if not content:
                raise self._ended()
            self._received += content
        line = bytes(self._received[:end])
        del self._received[: end + 1]
        return line

    def _ended(self) -> SessionFailed:
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(END_S)
        status, stderr = self._process.returncode, b""
        with suppress(OSError):
            stderr = self._errors.recv(_RECEIVE_BYTES, socket.MSG_DONTWAIT)
        lines = [line.strip() for line in stderr.decode(errors="replace").splitlines() if line.strip()]
        lines = [line for line in lines if not line.startswith(_FOLLOW_UP_ERRORS)] or lines
        last = lines[-1] if lines else f"{self._program} has ended without an answer"
        failure = self._failure(last, status=status, is_dropped=bool(_DROPPED.search(last)))
        failure.is_pod_gone = bool(_NOT_FOUND.search(last))
        failure.is_timeout = bool(_TIMED_OUT.search(last))
        return failure

    def _failure(self, reason: str, *, status: int | None = None, is_dropped: bool = False) -> SessionFailed:
        self._process.terminate()
        self.wait()
        reason = printable(reason[:_REASON_CHARACTERS_MAX].removesuffix("."))
        return SessionFailed(reason, status=status, is_dropped=is_dropped)
