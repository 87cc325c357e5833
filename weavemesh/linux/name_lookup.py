"""Resolves host names with the C library, which may take longer than any caller can wait.

glibc waits 5 s for a silent name server before it tries the next one, and does so again for each search domain. A
caller that gave up after a fixed time and started afresh would never get a result. So a lookup continues after its
caller's timeout, later callers join it, and its result stands in for a later lookup that is too slow as well.

`loop.getaddrinfo` would occupy the few threads of the default executor, which the agent needs for the disk and the
kernel, and would delay the end of the process. Each lookup therefore has a daemon thread.
"""

import asyncio
import socket
import threading
import time
from concurrent.futures import Future
from typing import Final, NamedTuple, cast

RUNNING_MAX: Final = 64
"""Maximum number of concurrent lookups. Others wait, and check for room every ROOM_POLL_S."""
ROOM_POLL_S: Final = 0.05
ABANDONED_S: Final = 120.0
"""Age at which a lookup is no longer joined. glibc has no timeout for a response over TCP."""
NAMES_MAX: Final = 2048
"""Maximum number of names whose results are kept. Peers can suggest any number of names to dial."""

Address = tuple[socket.AddressFamily, tuple[str, int]]
"""An address family and a socket address. For IPv6, the port is followed by two fields that only the kernel reads."""


class _Lookup(NamedTuple):
    result: Future[list[Address] | OSError]
    started_at: float


class _Results(NamedTuple):
    latest: list[Address] | OSError
    known: list[Address]
    """The addresses from the last lookup that a name server answered."""


_running: dict[str, _Lookup] = {}
_results: dict[str, _Results] = {}


async def addresses(name: str, *, timeout_s: float | None) -> list[Address]:
    """Return the addresses of a name, with the port 0. If that takes too long, the last lookup's result applies.

    Raises OSError if the name does not resolve, and TimeoutError if no lookup of it has ended yet.
    """
    try:
        async with asyncio.timeout(timeout_s):
            result = await asyncio.wrap_future((await _join_or_start(name)).result)
    except TimeoutError:
        _collect()
        if name not in _results:
            raise
        result = _results[name].latest
    if isinstance(result, OSError):
        # Raising the stored exception would extend its traceback each time.
        raise type(result)(*result.args)
    return result


def last_known(name: str) -> list[Address]:
    """Return the addresses that a name had when a name server last answered for it."""
    _collect()
    return _results[name].known if name in _results else []


def is_temporary(error: OSError) -> bool:
    """Return whether a lookup has failed for want of a working name server, which says nothing about the name."""
    return isinstance(error, TimeoutError) or error.errno == socket.EAI_AGAIN


async def _join_or_start(name: str) -> _Lookup:
    while True:
        _collect()
        if name in _running:
            return _running[name]
        if len(_running) < RUNNING_MAX:
            break
        await asyncio.sleep(ROOM_POLL_S)
    lookup = _Lookup(Future(), time.monotonic())
    # A future that is running survives the cancellation of those who wait for it.
    lookup.result.set_running_or_notify_cancel()
    threading.Thread(target=lambda: lookup.result.set_result(_look_up(name)), name="wm-lookup", daemon=True).start()
    _running[name] = lookup
    return lookup


def _look_up(name: str) -> list[Address] | OSError:
    try:
        answers = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except OSError as error:
        return error
    except ValueError as error:
        return OSError(str(error))
    return list(dict.fromkeys((family, cast("tuple[str, int]", sockaddr)) for family, _, _, _, sockaddr in answers))


def _collect() -> None:
    """Store the results of the lookups that have ended, and abandon those that hang."""
    for name, lookup in list(_running.items()):
        if lookup.result.done():
            del _running[name]
            _store(name, lookup.result.result())
        elif time.monotonic() > lookup.started_at + ABANDONED_S:
            del _running[name]


def _store(name: str, result: list[Address] | OSError) -> None:
    before = _results.pop(name, None)
    if isinstance(result, OSError):
        _results[name] = _Results(result, before.known if before and is_temporary(result) else [])
    else:
        _results[name] = _Results(result, result)
    if len(_results) > NAMES_MAX:
        del _results[next(iter(_results))]
