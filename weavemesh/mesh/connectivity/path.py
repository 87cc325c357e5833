"""Types that describe a path to a peer."""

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


class Path(Struct, frozen=True):
    """One way to reach a peer."""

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
        """Return the path's name in signals. `seen_as` turns a direct endpoint into the one that the peer sends to."""
        if self.kind is PathKind.DIRECT:
            return (seen_as or {}).get(self.endpoint, self.endpoint).text()
        return self.relay or "tcp"
