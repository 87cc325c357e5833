"""Limits how often a rejected proxy password is sent, because a few failed logins lock a company account."""

import asyncio
import hashlib
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from math import inf
from pathlib import Path
from typing import Final

import msgspec

from weavemesh.base.errors import UserError
from weavemesh.base.private_file import read_private, write_private
from weavemesh.config.proxy import REJECTION_FILE
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed

FIRST_PAUSE_S: Final = 300.0
"""Pause after the first rejection. It is short, because a proxy also rejects passwords while it cannot verify them."""
PAUSE_S: Final = 3600.0
"""Pause after each further rejection. Lockout policies usually forget a failed login within this time."""
CONCURRENT_S: Final = 10.0
"""How long requests may run concurrently after one that was not rejected."""
ACCEPTED_MAX: Final = 256
"""Maximum number of working targets to remember. Peers can advertise any number of addresses."""
_FILE_BYTES_MAX: Final = 4096


class LoginRejected(LinkFailed):
    """Raised when the proxy rejects the credentials, or has recently done so."""


class _Rejection(msgspec.Struct, frozen=True):
    digest: str
    """Identifies the proxy and the credentials, so that corrected ones are tried at once."""
    at: float
    pause_s: float
    sentence: str
    remedy: str


class ProxyLogin:
    """Decides when credentials may be sent. A rejection is kept in the run directory, so it outlasts a restart."""

    def __init__(self, credentials: str, *, run_dir: Path) -> None:
        self._digest, self._path = hashlib.sha256(credentials.encode()).hexdigest(), run_dir / REJECTION_FILE
        self._lock, self._concurrent_until = asyncio.Lock(), -inf
        self._accepted: set[str] = set()
        """Targets that have worked. They are not paused, because some proxies answer 407 for any forbidden target."""
        self._rejection: _Rejection | None = None
        with suppress(UserError, ValueError, msgspec.DecodeError):
            content = read_private(self._path, what="the proxy's rejection", bytes_max=_FILE_BYTES_MAX)
            if (stored := msgspec.json.decode(content or b"", type=_Rejection)).digest == self._digest:
                self._rejection = stored

    def check(self, target: str) -> None:
        """Raise LoginRejected if requests for this target are paused."""
        rejection = self._rejection
        if rejection and target not in self._accepted and 0 <= time.time() - rejection.at < rejection.pause_s:
            raise LoginRejected(rejection.sentence, Failure.PROXY, remedy=rejection.remedy)

    @asynccontextmanager
    async def attempt(self, target: str) -> AsyncIterator[None]:
        """Guard one request, and record its outcome. Raises LoginRejected if the request must not be sent."""
        async with self._turn():
            self.check(target)
            try:
                yield
            except LoginRejected as failure:
                self._reject(target, failure)
                raise
            if self._rejection and target not in self._accepted:
                self._rejection = None
                with suppress(OSError):
                    self._path.unlink()
            if len(self._accepted) < ACCEPTED_MAX:
                self._accepted.add(target)

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        """Let the first request of a burst run alone, so that a wrong password is sent only once."""
        async with self._lock:
            if self._rejection or time.monotonic() >= self._concurrent_until:
                try:
                    yield
                finally:
                    self._concurrent_until = time.monotonic() + CONCURRENT_S
                return
        yield

    def _reject(self, target: str, failure: LoginRejected) -> None:
        now, reason = time.time(), failure.reason
        is_retry = self._rejection is not None and now - self._rejection.at >= FIRST_PAUSE_S
        pause_s = PAUSE_S if is_retry else FIRST_PAUSE_S
        self._rejection = _Rejection(self._digest, now, pause_s, reason.sentence, reason.remedy)
        if target in self._accepted:
            self._accepted.clear()
        if not self._accepted:
            with suppress(UserError):
                write_private(self._path, msgspec.json.encode(self._rejection), overwrite=True)
