"""Types that describe one way to reach a peer."""

from collections.abc import Mapping
from enum import IntEnum, auto
from typing import Literal

from msgspec import Struct

from gossip import PeerName
from weavemesh.base.types import Endpoint

Transport = Literal["udp", "tcp"]
"""Transport protocol of a path. It is "tcp" if any leg of the path is a stream."""


class PathKind(IntEnum):
    """How packets reach a peer. Lower values are preferred."""

    DIRECT = auto()
    RELAYED = auto()
    STREAM = auto()
    """Packets travel over a TCP connection to the peer itself."""
    RELAYED_STREAM = auto()
    """Packets travel through a relay that at least one end reaches over a TCP connection."""


class Candidate(Struct, frozen=True):
    """One way to reach a peer. As in ICE, the one in use is a candidate too."""

    kind: PathKind
    endpoint: Endpoint
    """The endpoint to which the WireGuard device sends the peer's packets."""
    relay: PeerName | None = None

    @property
    def uses_tcp(self) -> bool:
        return self.kind >= PathKind.STREAM

    @property
    def transport(self) -> Transport:
        return "tcp" if self.uses_tcp else "udp"

    @property
    def via(self) -> str:
        """The name of the relay, or "direct" if there is none. Used in logs and status output."""
        return self.relay or "direct"

    def label(self, seen_as: Mapping[Endpoint, Endpoint] | None = None) -> str:
        """Return the path's name in signals: its endpoint, its relay, or "tcp".

        The two ends know a direct path by opposite endpoints. So the sender passes `seen_as`, which maps each endpoint
        of the peer to the source that the peer sees there, and names the path by that source.
        """
        if self.kind is not PathKind.DIRECT:
            return self.relay or "tcp"
        if seen_as is not None and self.endpoint in seen_as:
            return seen_as[self.endpoint].text()
        return self.endpoint.text()
