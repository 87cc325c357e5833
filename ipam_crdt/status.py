"""The status of the allocator for people."""

from collections.abc import Mapping
from ipaddress import IPv4Address, IPv4Network

from msgspec import Struct

from ipam_crdt.reason import Reason
from ipam_crdt.types import Owner


class OwnerStatus(Struct, frozen=True):
    """What one peer owns."""

    owner: Owner
    ranges: tuple[IPv4Network, ...]
    """In the fewest CIDR ranges."""
    addresses: int
    free: int | None
    """How many addresses are free; None for other peers."""
    reachable: bool
    """Whether it can be asked for a block now; true for ourselves."""


class WaitingStatus(Struct, frozen=True):
    """A request that waits for an address."""

    ident: str
    address: IPv4Address | None
    """The address that it claims; None for any address."""
    deadline: float
    """It is refused at this time, in seconds on the clock of `now`."""
    reason: Reason


class IpamStatus(Struct, frozen=True):
    """The whole status."""

    universe: IPv4Network
    ring_id: bytes | None
    """None until there is a ring."""
    owners: tuple[OwnerStatus, ...]
    """Sorted by name."""
    allocated: int
    """How many addresses the pods of this host have."""
    pending: tuple[WaitingStatus, ...]
    """In the order of the requests."""
    findings: tuple[Reason, ...]
    has_left: bool
    """Whether this peer has given up its addresses for good."""
    gone: Mapping[Owner, float]
    """The peers that are gone for ever, and the least number of seconds until others use their addresses."""
