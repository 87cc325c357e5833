"""What the allocator tells people: why a request waits or is refused, and what it has found wrong."""

from collections.abc import Callable
from enum import Enum, auto

from msgspec import Struct

from ipam_crdt.types import Owner

Title = Callable[[Owner], str]
"""Returns how a sentence names a peer."""


class Kind(Enum):
    """What a reason is about."""

    IMPOSSIBLE = auto()
    """Only this request cannot succeed."""
    HAS_LEFT = auto()
    NO_RING = auto()
    INITIAL_PEERS_DIFFER = auto()
    NO_FREE_ADDRESS = auto()
    OWNER_SILENT = auto()
    INVALID_MESSAGE = auto()
    OTHER_UNIVERSE = auto()
    OTHER_RING = auto()
    LOSS = auto()
    DISPUTE = auto()
    WRONG_CLOCK = auto()


class Reason(Struct, frozen=True):
    """A sentence and its remedy, both without a full stop."""

    kind: Kind
    sentence: str
    remedy: str
    peers: tuple[Owner, ...] = ()
    """Those that it is about."""
