"""The type of a path to a peer. Pure."""

from enum import IntEnum, auto

from msgspec import Struct

from gossip import PeerName
from weavemesh.base.types import Endpoint


class PathKind(IntEnum):
    """How packets reach a peer. A smaller value is preferred."""

    DIRECT = auto()
    RELAYED = auto()


class Path(Struct, frozen=True):
    """One way to reach a peer."""

    kind: PathKind
    endpoint: Endpoint
    """Where the WireGuard device sends the packets."""
    relay: PeerName | None = None

    @property
    def via(self) -> str:
        """The word "direct" or the name of the relay, for the log and the status."""
        return self.relay or "direct"
