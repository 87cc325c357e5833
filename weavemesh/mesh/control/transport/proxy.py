"""Opens TCP connections through an HTTP proxy with the CONNECT method (RFC 9110, §9.3.6)."""

import asyncio
import shlex
import socket
import time
from base64 import b64encode
from collections.abc import Awaitable, Callable, MutableMapping
from contextlib import ExitStack, nullcontext
from http import HTTPStatus
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Final, Self, TypeVar

import h11

from gossip import Reason
from weavemesh.base.formatting import printable
from weavemesh.base.host_port import join_address
from weavemesh.config.proxy import Proxy
from weavemesh.linux import name_lookup
from weavemesh.linux.name_lookup import Address
from weavemesh.mesh.control.transport import tcp
from weavemesh.mesh.control.transport.failure import EXEMPTION, Failure, LinkFailed
from weavemesh.mesh.control.transport.proxy_login import LoginRejected, ProxyLogin
from weavemesh.mesh.peers.routes import RouteTable

PRIVATE_NETWORKS: Final = tuple(
    map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"))
)
"""Networks for which a direct connection is tried first, because they are usually reachable without the proxy."""
LOOKUP_S: Final = 1.0
"""How long a dial waits to learn whether a name has private addresses. Often only the proxy can resolve it."""
PREPARE_S: Final = 10.0
"""The same for a caller that tries only once. glibc reaches its third name server after 8 s."""
REFUSAL_PAUSE_S: Final = 120.0
"""Pause before the proxy is asked again for a target that its rules forbid."""

_UNAUTHORIZED: Final = (HTTPStatus.PROXY_AUTHENTICATION_REQUIRED, HTTPStatus.UNAUTHORIZED)
_PERMANENT: Final = (*_UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.METHOD_NOT_ALLOWED)
_PHRASES: Final = {status.value: status.phrase for status in HTTPStatus}
_RESPONSE_BYTES: Final = 4096
_REASON_CHARACTERS_MAX: Final = 60

T = TypeVar("T")

Handshake = Callable[[socket.socket], Awaitable[T]]
"""A function that takes over a connected socket. It raises LinkFailed unless the right host is at the other end."""


class ProxyClient:
    """Connects to hosts through an HTTP proxy. The proxy password never appears in messages."""

    def __init__(self, proxy: Proxy, *, password: str | None, run_dir: Path) -> None:
        self._proxy, self._display_name = proxy, f"the proxy {proxy.address}"
        self._headers: list[tuple[bytes, bytes]] = []
        self._refusals: dict[str, tuple[float, Reason]] = {}
        """Maps each forbidden target to the end of its pause and the reason."""
        self._login: ProxyLogin | None = None
        if password is not None:
            self._login = ProxyLogin(f"{proxy.user}:{password}@{proxy.address}", run_dir=run_dir)
            self._headers.append((b"Proxy-Authorization", b"Basic " + b64encode(f"{proxy.user}:{password}".encode())))

    @classmethod
    def of(cls, proxy: Proxy | None, environment: MutableMapping[str, str], *, run_dir: Path) -> Self | None:
        """Return a client for the configured proxy, or None. Raises UserError if the proxy's password is missing."""
        return None if proxy is None else cls(proxy, password=proxy.password(environment), run_dir=run_dir)

    async def connect(
        self, host: str, port: int, handshake: Handshake[T], *, routes: RouteTable, timeout_s: float
    ) -> T:
        """Connect to the host, and return the result of `handshake`. Raises LinkFailed if the host cannot be reached.

        Private addresses are tried directly first. The proxy is asked even if only their handshake fails, because some
        resolvers answer for every outside name with the address of a local web page.
        """
        target = join_address(host, port)

        async def directly(address: Address, share_s: float) -> T:
            return await handshake(await tcp.connect(address, routes=routes, timeout_s=share_s))

        async def through_proxy(share_s: float) -> T:
            plain = await self._tunnel(target, routes, share_s)
            try:
                return await handshake(plain)
            except LinkFailed as failure:
                raise self.explain(failure) from None

        if not (private := await _private_addresses(host)):
            return await through_proxy(timeout_s)
        try:
            return await tcp.try_addresses(private, port, directly, timeout_s=timeout_s / 2)
        except LinkFailed as direct:
            try:
                return await through_proxy(timeout_s / 2)
            except LinkFailed as proxied:
                raise self._after_both(direct, proxied, target) from None

    def _after_both(self, direct: LinkFailed, proxied: LinkFailed, target: str) -> LinkFailed:
        """Return the failure to report if neither a direct connection nor the proxy has led to the target."""
        if direct.has_connected or proxied.has_connected:
            return direct if direct.has_connected else proxied
        # Proxies commonly forbid private addresses, so such a refusal is not the proxy's fault.
        cause = proxied if proxied.kind is Failure.PROXY and target not in self._refusals else direct
        sentence = f"{direct.reason.sentence}, and {proxied.reason.sentence}"
        return LinkFailed(sentence, cause.kind, remedy=cause.reason.remedy)

    async def prepare(self, host: str) -> None:
        """Resolve the names that `connect` needs, for a caller that tries only once and can wait for a slow lookup."""
        lookups = tcp.resolve(self._proxy.host, timeout_s=None), tcp.resolve(host, timeout_s=PREPARE_S)
        await asyncio.gather(*lookups, return_exceptions=True)

    def explain(self, failure: LinkFailed) -> LinkFailed:
        """Reword the failure of a proxied TLS handshake to mention that the proxy may be intercepting TLS."""
        sentence = failure.reason.sentence
        if failure.kind in (Failure.NOT_WEAVEMESH, Failure.WRONG_VERSION):
            sentence = f"{self._display_name} intercepts TLS, or another program listens there ({sentence})"
            return LinkFailed(sentence, Failure.INTERCEPTED)
        if failure.kind in (Failure.WRONG_SECRET, Failure.LOST):
            usual = failure.reason.remedy or "check that weavemesh runs there"
            remedy = f"{usual}; if the proxy inspects TLS, {EXEMPTION}"
            return LinkFailed(f"{sentence}, or {self._display_name} intercepts TLS", failure.kind, remedy=remedy)
        return failure

    async def _tunnel(self, target: str, routes: RouteTable, timeout_s: float) -> socket.socket:
        now = time.monotonic()
        self._refusals = {name: (until, reason) for name, (until, reason) in self._refusals.items() if now < until}
        if target in self._refusals:
            _, refusal = self._refusals[target]
            raise LinkFailed(refusal.sentence, Failure.PROXY, remedy=refusal.remedy)
        if self._login:
            self._login.check(target)
        try:
            plain = await tcp.connect_to_host(self._proxy.host, self._proxy.port, routes=routes, timeout_s=timeout_s)
        except LinkFailed as failure:
            reason = "connection refused" if failure.kind is Failure.REFUSED else failure.reason.sentence
            raise LinkFailed(f"no connection to {self._display_name}: {reason}", Failure.PROXY) from None
        with ExitStack() as stack:
            stack.enter_context(plain)
            try:
                async with self._login.attempt(target) if self._login else nullcontext(), asyncio.timeout(timeout_s):
                    self._check_response(await self._request(plain, target), target)
            except TimeoutError:
                raise LinkFailed(
                    f"no answer through {self._display_name} within {timeout_s:.1f} s", Failure.TIMEOUT
                ) from None
            except (OSError, h11.ProtocolError):
                raise LinkFailed(f"{self._display_name} does not answer in HTTP", Failure.PROXY) from None
            stack.pop_all()
        return plain

    async def _request(self, plain: socket.socket, target: str) -> h11.Response:
        """Send CONNECT and read the response. No data can follow the response, because the TLS client speaks first."""
        loop, http = asyncio.get_running_loop(), h11.Connection(h11.CLIENT)
        request = h11.Request(method="CONNECT", target=target, headers=[(b"Host", target.encode()), *self._headers])
        await loop.sock_sendall(plain, http.send(request) + http.send(h11.EndOfMessage()))
        while not isinstance(event := http.next_event(), h11.Response):
            if event is h11.NEED_DATA:
                http.receive_data(await loop.sock_recv(plain, _RESPONSE_BYTES))
            elif not isinstance(event, h11.InformationalResponse):
                raise ConnectionError
        return event

    def _check_response(self, response: h11.Response, target: str) -> None:
        """Raise LinkFailed if the proxy has refused the request, and remember a permanent refusal."""
        if HTTPStatus.OK <= response.status_code < HTTPStatus.MULTIPLE_CHOICES:
            return
        failure = self._refusal(response, target)
        if self._login and response.status_code in _UNAUTHORIZED:
            raise LoginRejected(failure.reason.sentence, failure.kind, remedy=failure.reason.remedy)
        if response.status_code in _PERMANENT:
            self._refusals[target] = time.monotonic() + REFUSAL_PAUSE_S, failure.reason
        raise failure

    def _refusal(self, response: h11.Response, target: str) -> LinkFailed:
        code = response.status_code
        # A proxy that has got the password could repeat it in its reason phrase.
        reason = _PHRASES.get(code, "") if self._login else response.reason[:_REASON_CHARACTERS_MAX].decode("latin-1")
        status = f"{code} {printable(reason)}".strip()
        if code >= HTTPStatus.INTERNAL_SERVER_ERROR:
            return LinkFailed(f"{self._display_name} cannot reach it ({status})", Failure.REFUSED)
        schemes = [value.lower() for name, value in response.headers if name == b"proxy-authenticate"]
        if code not in _UNAUTHORIZED:
            sentence = f"refuses to connect to {target}"
            remedy = "have the proxy allow CONNECT to it"
            if not target.endswith(":443"):
                remedy += (
                    "; most proxies allow only port 443, so run `weavemesh set --port 443` on that host, and restart "
                    "its agent"
                )
        elif schemes and not any(b"basic" in scheme for scheme in schemes):
            sentence = "does not offer basic authentication"
            remedy = (
                "for NTLM or Kerberos, run a local proxy such as cntlm, select it with `weavemesh set --proxy URL`, "
                "and restart the agent if it runs"
            )
        elif self._headers:
            sentence = f"rejects the password of {self._proxy.user}"
            remedy = (
                "correct the password, or the user with `weavemesh set --proxy URL`, and restart the "
                "agent if it runs; to protect the account, the same password is not sent again for up to "
                "an hour, or until `weavemesh stop`"
            )
        else:
            sentence = "requires a user and a password"
            url = shlex.quote(f"http://USER@{self._proxy.address}")
            remedy = (
                f"write the password to {self._proxy.password_file}, run `weavemesh set --proxy {url}`, and restart "
                "the agent if it runs"
            )
        return LinkFailed(f"{self._display_name} {sentence} ({status})", Failure.PROXY, remedy=remedy)


async def _private_addresses(host: str) -> list[Address]:
    try:
        addresses = await tcp.resolve(host, timeout_s=LOOKUP_S)
    except OSError:
        addresses = name_lookup.last_known(host)
    return [
        (family, sockaddr)
        for family, sockaddr in addresses
        if any(ip_address(sockaddr[0]) in network for network in PRIVATE_NETWORKS)
    ]
