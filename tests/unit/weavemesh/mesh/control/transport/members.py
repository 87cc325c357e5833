"""Helpers that create mesh members, outsiders and plain sockets for the link tests."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from tests.toolkit.waiting import until
from weavemesh.credentials.certificates import LeafIssuer, MembershipAuthority
from weavemesh.credentials.identity import Identity
from weavemesh.mesh.control.transport.connection import TlsConnection
from weavemesh.mesh.control.transport.dialer import TlsTransport
from weavemesh.mesh.control.transport.interface import Connection
from weavemesh.mesh.control.transport.listener import ControlListener

OURS = MembershipAuthority.from_seed(b"\x01" * 32)
THEIRS = MembershipAuthority.from_seed(b"\x02" * 32)
MONTH_S = 30 * 24 * 3600.0


def issuer(authority: MembershipAuthority = OURS, *, clock_off_s: float = 0.0) -> LeafIssuer:
    """Return the issuer of a new peer that has the authority's secret and a clock that is `clock_off_s` ahead."""
    return LeafIssuer(
        identity=Identity.generate(nickname="test"), authority=authority, clock=lambda: time.time() + clock_off_s
    )


@asynccontextmanager
async def listening(
    peer: LeafIssuer | None = None, *, host: str | None = "127.0.0.1"
) -> AsyncIterator[ControlListener]:
    """Yield a listener that accepts links for a peer."""
    listener = await ControlListener.open(0, issuer=peer or issuer(), host=host)
    await listener.start()
    try:
        yield listener
    finally:
        listener.close()
        await until(lambda: listener.half_open == 0)


@asynccontextmanager
async def linked(
    dialer: LeafIssuer | None = None, acceptor: LeafIssuer | None = None
) -> AsyncIterator[tuple[TlsConnection, TlsConnection]]:
    """Yield both ends of an open link: the dialling end and the accepting end."""
    async with listening(acceptor) as listener:
        near = await TlsTransport(dialer or issuer()).dial("127.0.0.1", listener.port)
        far = await listener.accept()
        try:
            yield near, far
        finally:
            for end in (near, far):
                end.close("the test is over")
            for end in (near, far):
                await end.wait_closed()


@asynccontextmanager
async def link_to(listener: ControlListener, *, host: str = "127.0.0.1") -> AsyncIterator[TlsConnection]:
    """Let a new member dial the listener, and yield the accepting end. The member then closes the link."""
    near = await TlsTransport(issuer()).dial(host, listener.port)
    far = await listener.accept()
    yield far
    near.close("done")
    await far.wait_closed()
    await near.wait_closed()


@asynccontextmanager
async def raw(
    port: int, *, host: str = "127.0.0.1"
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Yield the reader and writer of a plain TCP connection, without TLS."""
    reader, writer = await asyncio.open_connection(host, port)
    try:
        yield reader, writer
    finally:
        writer.close()
        with suppress(ConnectionError):
            await writer.wait_closed()


class _Enough(Exception):
    pass


async def received(connection: Connection, count: int | None = None) -> list[bytes]:
    """Return the frames that arrive until the link ends, or only the first `count` frames."""
    frames: list[bytes] = []

    def on_frame(frame: bytes) -> None:
        frames.append(frame)
        if len(frames) == count:
            raise _Enough

    with suppress(_Enough):
        await connection.read(on_frame)
    return frames
