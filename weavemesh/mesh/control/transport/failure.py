"""Describes why a link ended or could not be opened. `LinkFailed` is the only exception of this package."""

from enum import Enum, unique
from typing import Final

from gossip import Reason
from weavemesh.mesh.peers import codes


@unique
class Failure(Enum):
    """Kinds of link failure, in increasing order of how much they reveal about the other end."""

    UNREACHABLE = "unreachable"
    """There is no route to the host, or a router reported it as unreachable."""
    DNS = "dns"
    """The host name could not be resolved."""
    TIMEOUT = "timeout"
    """The other end did not respond in time."""
    REFUSED = "refused"
    """No process listens on the port, or a firewall rejected the connection."""
    PROXY = "proxy"
    """The HTTP proxy is unreachable or refused the connection."""
    BUSY = "busy"
    """There are too many unfinished handshakes or links."""
    LOST = "lost"
    """The connection broke without a goodbye message."""
    NOT_WEAVEMESH = "not-weavemesh"
    """The other end is not a weavemesh agent."""
    INTERCEPTED = "intercepted"
    """The other end of a proxied connection is not a weavemesh agent. The proxy probably intercepts TLS."""
    WRONG_VERSION = "wrong-version"
    """The two ends have no protocol version in common."""
    EXPIRED = "expired"
    """A certificate is outside its validity period, which means that one host's clock is wrong."""
    WRONG_SECRET = "wrong-secret"
    """The two ends have different cluster secrets."""
    WRONG_IDENTITY = "wrong-identity"
    """A member of the mesh presented a certificate with another peer's name."""
    VIOLATION = "violation"
    """A member of the mesh violated the protocol."""
    OVERFLOW = "overflow"
    """The other end does not read what is sent to it, or sends more than can be buffered."""
    CLOSED_BY_PEER = "closed-by-peer"
    """The other end closed the link deliberately."""
    CLOSED = "closed"
    """This host closed the link."""


EXEMPTION: Final = (
    "have that host exempted from TLS inspection by the destination of CONNECT, not by the TLS server name "
    "(in Squid: dstdomain or dst, not ssl::server_name)"
)
"""Advice for proxies that inspect TLS. A joining host sends its invitation's ID as the server name."""

_COMPARE_SECRETS: Final = (
    "compare `weavemesh secret fingerprint` on both hosts; if one was rebuilt and has created a second mesh, let it "
    "rejoin the first by an invitation, as in docs/guides/hosts.md#replace-a-host"
)

_REMEDIES: Final = {
    Failure.UNREACHABLE: (codes.NO_ROUTE_TO_HOST, "check that this host has a route there"),
    Failure.DNS: (codes.UNKNOWN_HOST_NAME, "check the name, and that the name server knows it"),
    Failure.NOT_WEAVEMESH: (codes.NOT_WEAVEMESH, "check the address and the port"),
    Failure.PROXY: (codes.PROXY_FAILED, "check --proxy"),
    Failure.INTERCEPTED: (codes.PROXY_INTERCEPTS, EXEMPTION),
    Failure.WRONG_VERSION: (codes.WRONG_VERSION, "run the same release of weavemesh on both hosts"),
    Failure.EXPIRED: (codes.WRONG_CLOCK, "correct the clocks of both hosts"),
    Failure.WRONG_SECRET: (codes.WRONG_SECRET, _COMPARE_SECRETS),
}
"""Problem code and default remedy for each kind of failure. For kinds that are not listed, the code that reports the
failure chooses both.
"""


class LinkFailed(Exception):
    """Raised when a link cannot be opened, and used to describe why an open link has ended."""

    def __init__(self, sentence: str, kind: Failure, *, remedy: str = "") -> None:
        """Create the failure. A non-empty `remedy` overrides the default remedy for `kind`."""
        super().__init__(sentence, kind)
        code, usual = _REMEDIES.get(kind, (None, ""))
        self.reason = Reason(sentence, remedy or usual, code.name if code else "")
        self.kind = kind

    @property
    def rank(self) -> int:
        """How much the failure reveals about the other end, compared with other failures."""
        return list(Failure).index(self.kind)

    @property
    def has_connected(self) -> bool:
        """True if the other end has accepted the TCP connection."""
        return self.rank > list(Failure).index(Failure.PROXY)

    def __str__(self) -> str:
        return str(self.reason)
