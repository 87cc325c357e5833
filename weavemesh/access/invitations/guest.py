"""Redeems an invitation on the joining host (the guest), before its agent starts. `redeem` blocks."""

import asyncio
import secrets
import socket
import ssl
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from weavemesh.access.invitations.codes import INVITATION_REFUSED
from weavemesh.access.invitations.token import SEALED_FEATURE, Grant, Invitation, Refusal
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.host_port import split_address
from weavemesh.base.private_file import make_directory, read_private, write_private
from weavemesh.base.types import KEY_BYTES
from weavemesh.credentials.identity import Identity
from weavemesh.mesh.control.transport import framing, tcp
from weavemesh.mesh.control.transport.failure import EXEMPTION, Failure, LinkFailed
from weavemesh.mesh.control.transport.proxy import ProxyClient
from weavemesh.mesh.control.transport.tls import TlsChannel
from weavemesh.mesh.peers.routes import RouteTable

KEY_FILE: Final = "guest-key"
"""File in the run directory where a joining host keeps its private key while it redeems an invitation.

Reusing the key lets an interrupted command be repeated without consuming another use of the invitation.
"""
CONNECT_S: Final = 5.0
ANSWER_S: Final = 30.0

_INVITE_AGAIN: Final = "get a new one with `weavemesh invite`"
_REFUSALS: Final[Mapping[Refusal, tuple[str, str]]] = {
    "used": ("the invitation is already used", f"check that one of your hosts has used it, and {_INVITE_AGAIN}"),
    "expired": ("the invitation has expired", _INVITE_AGAIN),
    "revoked": ("the invitation was revoked", _INVITE_AGAIN),
    "secret-changed": ("the invitation has ended with a change of the cluster secret", _INVITE_AGAIN),
    "not-stored": ("the inviting host cannot record the use", "see `weavemesh status` there, and try again"),
}


def redeem(invitation: Invitation, *, run_dir: Path, proxy: ProxyClient | None = None) -> tuple[str, Grant]:
    """Redeem an invitation. Return the address at which the inviting host responded, and the cluster secret and
    settings that it sent.

    Raises UserError if the invitation is refused or the inviting host is unreachable.
    """
    context = invitation.issuer(_identity(run_dir)).contexts().dial
    failures: dict[str, Exception] = {}
    for target in invitation.targets:
        try:
            answer = asyncio.run(_request_grant(target, context, invitation, proxy))
        except (OSError, ValueError, LinkFailed) as error:
            failures[printable(target)] = error
            continue
        if isinstance(answer, Grant):
            return target, answer
        sentence, remedy = _REFUSALS[answer]
        raise UserError(sentence, remedy=remedy, code=INVITATION_REFUSED)
    for target, failure in failures.items():
        if isinstance(failure, LinkFailed) and failure.kind is Failure.WRONG_SECRET:
            sentence = f"{target} does not know the invitation, which was made for another mesh or expired long ago"
            sentence += "" if proxy is None else ", or the proxy intercepts TLS"
            remedy = _INVITE_AGAIN if proxy is None else f"{_INVITE_AGAIN}, or {EXEMPTION}"
            raise UserError(sentence, remedy=remedy, code=INVITATION_REFUSED)
    reasons = ", ".join(f"{target}: {_sentence(error)}" for target, error in failures.items())
    proxy_remedies = (
        error.reason.remedy
        for error in failures.values()
        if isinstance(error, LinkFailed) and error.kind in (Failure.PROXY, Failure.INTERCEPTED, Failure.LOST)
    )
    default_remedy = (
        "check its agent, its firewall and both clocks, or name its address with `weavemesh invite --endpoint`"
    )
    if all(isinstance(error, LinkFailed) and error.kind is Failure.DNS for error in failures.values()):
        default_remedy = "check this host's name servers, or give an address to `weavemesh invite --endpoint`"
    default_remedy += "; if only an HTTP proxy leads out, add --proxy" if proxy is None else ""
    raise UserError(
        f"the inviting host cannot be reached ({reasons})",
        remedy=next(filter(None, proxy_remedies), default_remedy),
    )


def _sentence(error: Exception) -> str:
    return error.reason.sentence if isinstance(error, LinkFailed) else getattr(error, "strerror", None) or str(error)


def _identity(run_dir: Path) -> Identity:
    seed = read_private(run_dir / KEY_FILE, what="the key for invitations", bytes_max=KEY_BYTES)
    if seed is None or len(seed) != KEY_BYTES:
        make_directory(run_dir, mode=0o700)
        write_private(run_dir / KEY_FILE, seed := secrets.token_bytes(KEY_BYTES), overwrite=True)
    return Identity(identity_key=Ed25519PrivateKey.from_private_bytes(seed), wireguard_seed=seed, nickname="guest")


async def _request_grant(
    target: str, context: ssl.SSLContext, invitation: Invitation, proxy: ProxyClient | None
) -> Grant | Refusal:
    def exchange(connection: socket.socket) -> Grant | Refusal:
        channel = TlsChannel(context, outbound=True, server_name=invitation.name)
        return _exchange_messages(connection, channel, invitation)

    async def handshake(connection: socket.socket) -> Grant | Refusal:
        try:
            return exchange(connection)
        except OSError as error:
            kind = Failure.LOST if isinstance(error, ConnectionError) else Failure.TIMEOUT
            raise LinkFailed(_sentence(error), kind) from None

    host, port = split_address(target)
    if proxy is not None:
        await proxy.prepare(host)
        return await proxy.connect(host, port or 0, handshake, routes=RouteTable(), timeout_s=CONNECT_S)
    # There is no second attempt, so the lookup gets all the time that the C library needs.
    with suppress(OSError):
        await tcp.resolve(host, timeout_s=None)
    return exchange(await tcp.connect_to_host(host, port or 0, routes=RouteTable(), timeout_s=CONNECT_S))


def _exchange_messages(connection: socket.socket, channel: TlsChannel, invitation: Invitation) -> Grant | Refusal:
    decoder, deadline = framing.FrameDecoder(), time.monotonic() + ANSWER_S
    with connection:
        connection.settimeout(ANSWER_S)
        channel.start()
        connection.sendall(channel.outgoing())
        while time.monotonic() < deadline and (chunk := connection.recv(framing.MESSAGE_BYTES_MAX)):
            for frame in decoder.feed(channel.receive(chunk)):
                if frame.is_message:
                    channel.write(framing.encode_message(framing.Hello((SEALED_FEATURE,))))
                elif (answer := invitation.read_answer(frame.content)) is not None:
                    return answer
            connection.sendall(channel.outgoing())
    raise LinkFailed("it has not answered", Failure.LOST)
