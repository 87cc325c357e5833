"""User-facing explanations: why a request is waiting or was refused, and which problems the allocator has detected."""

from collections.abc import Callable
from enum import Enum, auto

from msgspec import Struct

from ipam_crdt.types import Owner

Title = Callable[[Owner], str]
"""A function that returns the display name of a peer for use in messages."""


class Kind(Enum):
    """The kinds of problem that the address allocator reports to users, such as why a pod gets no address."""

    IMPOSSIBLE = auto()
    """This particular request cannot succeed; other requests are not affected."""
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
    LEASE_EXPIRED = auto()


class Reason(Struct, frozen=True):
    """An explanation for the user and a suggested remedy. Neither ends with a full stop."""

    kind: Kind
    sentence: str
    remedy: str
    peers: tuple[Owner, ...] = ()
    """The peers that are involved in the reported problem."""


def and_more(count: int) -> str:
    """Return the suffix for a list from which `count` items were omitted, or an empty string if there are none."""
    return f" and {count} more" if count > 0 else ""
