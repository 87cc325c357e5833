"""The types of the allocator's status report."""

from collections.abc import Mapping
from ipaddress import IPv4Address, IPv4Network

from msgspec import Struct

from ipam_crdt.reason import Reason
from ipam_crdt.types import Owner


class OwnerStatus(Struct, frozen=True):
    """The addresses that one peer owns."""

    owner: Owner
    ranges: tuple[IPv4Network, ...]
    """The peer's addresses, merged into as few CIDR ranges as possible."""
    addresses: int
    free: int | None
    """Number of free addresses. It is known only for this peer, and is None for all others."""
    reachable: bool
    """True if this host can currently ask the owner for a block. Always true if the owner is this host."""


class WaitingStatus(Struct, frozen=True):
    """A request that is waiting for an address."""

    ident: str
    address: IPv4Address | None
    """The specific address that is claimed; None if any address will do."""
    deadline: float
    """Time at which the request will be refused, in seconds on the caller's monotonic clock."""
    reason: Reason


class IpamStatus(Struct, frozen=True):
    """The allocator's status report: ownership, allocations, pending requests and detected problems."""

    universe: IPv4Network
    ring_id: bytes | None
    """The ID of the ring; None until this peer has a ring."""
    owners: tuple[OwnerStatus, ...]
    """All peers that own addresses, sorted by name."""
    pending: tuple[WaitingStatus, ...]
    """The requests that are waiting for an address, in order of arrival."""
    findings: tuple[Reason, ...]
    has_left: bool
    """True if this peer has left the mesh and permanently given up its addresses."""
    gone: Mapping[Owner, float]
    """The peers that are permanently gone, each with the minimum number of seconds until its addresses are reused."""
    ephemeral: frozenset[Owner] = frozenset()
    """The owners that count as gone as soon as their leases have expired."""
    awaited: tuple[Owner, ...] = ()
    """The unreachable permanent peers that keep the addresses of ephemeral peers from being reused."""
    unusable: frozenset[str] = frozenset()
    """The idents of this ephemeral peer that must not use their addresses."""
