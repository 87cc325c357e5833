"""Keeps `block` entries in the kernel's IPsec policy database (xfrm). All calls block.

Our entries have the priority `claims.GATE_PRIORITY`, and match only packets without a mark. They encrypt nothing, and
the entries of IPsec daemons are left alone. pyroute2 has no messages for xfrm.

Each entry belongs to one of two gates, and disregards the bit that opens the other.
"""

import errno
import socket
import struct
from collections.abc import Collection
from typing import Final, NamedTuple

from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.netlink.sockets import NetlinkSocket, Request, pack_attribute

# linux/xfrm.h
_NETLINK_XFRM: Final = 6
_DELETE, _GET, _UPDATE = 0x14, 0x15, 0x19
INPUT: Final = 0
FORWARD: Final = 2
_BLOCK: Final = 1
_XFRMA_MARK: Final = 21
_SELECTOR: Final = struct.Struct("=16s16s8xHBBB3xi4x")
"""struct xfrm_selector: destination, source, family, both prefix lengths, protocol, and output interface."""
_POLICY: Final = struct.Struct("=56s32s64xI4xBB6x")
"""struct xfrm_userpolicy_info: selector, limits of bytes and packets, priority, direction and action."""
_POLICY_ID: Final = struct.Struct("=56s4xB3x")
"""struct xfrm_userpolicy_id: selector and direction."""
_UNLIMITED: Final = b"\xff" * 32
_FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}


class Block(NamedTuple):
    """An entry. The kernel compares addresses as they were before any NAT."""

    selector: bytes
    direction: int
    opened_by: claims.Mark = claims.GATE_MARK


def examined_bits(opened_by: claims.Mark) -> int:
    """Return the bits of the packet mark of which any lets a packet through a gate."""
    return 0xFFFFFFFF & ~claims.GATE_BITS | opened_by.mask


_UNMARKED: Final = {
    mark: pack_attribute(_XFRMA_MARK, struct.pack("=II", 0, examined_bits(mark)))
    for mark in (claims.GATE_MARK, claims.DEVICE_GATE_MARK)
}


def from_address(address: IPAddress, *, direction: int, opened_by: claims.Mark = claims.GATE_MARK) -> Block:
    selector = _SELECTOR.pack(b"", address.packed, _FAMILIES[address.version], 0, address.max_prefixlen, 0, 0)
    return Block(selector, direction, opened_by)


def to_address(address: IPAddress) -> Block:
    selector = _SELECTOR.pack(address.packed, b"", _FAMILIES[address.version], address.max_prefixlen, 0, 0, 0)
    return Block(selector, FORWARD)


def to_host(source: IPNetwork, destination: IPNetwork | None, *, protocol: int) -> Block:
    """Return an entry for packets to this host. A `destination` of None stands for all of its addresses."""
    target, length = (b"", 0) if destination is None else (destination.network_address.packed, destination.prefixlen)
    family, client = _FAMILIES[source.version], source.network_address.packed
    return Block(_SELECTOR.pack(target, client, family, length, source.prefixlen, protocol, 0), INPUT)


def to_interface(index: int, *, version: int) -> Block:
    return Block(_SELECTOR.pack(b"", b"", _FAMILIES[version], 0, 0, 0, index), FORWARD)


def is_unsupported() -> bool:
    """Return whether the kernel lacks the netlink interface to xfrm."""
    try:
        NetlinkSocket(_NETLINK_XFRM).close()
    except OSError as error:
        return error.errno == errno.EPROTONOSUPPORT
    return False


def blocks() -> set[Block]:
    """Return our entries. Raises OSError if the kernel refuses."""
    if is_unsupported():
        return set()
    with NetlinkSocket(_NETLINK_XFRM) as kernel:
        messages = kernel.dump_raw(Request("list the xfrm policies", (_GET, 0, b"")))
    policies = (
        (mark, _POLICY.unpack_from(message.content))
        for message in messages
        for mark, attribute in _UNMARKED.items()
        if attribute in bytes(message.content)
    )
    return {
        Block(selector, direction, mark)
        for mark, (selector, _, priority, direction, action) in policies
        if (priority, action) == (claims.GATE_PRIORITY.value, _BLOCK)
    }


def change(*, add: Collection[Block] = (), remove: Collection[Block] = ()) -> None:
    """Add entries, and then remove others. Raises OSError if the kernel refuses."""
    priority = claims.GATE_PRIORITY.value
    added = (
        _POLICY.pack(selector, _UNLIMITED, priority, direction, _BLOCK) + _UNMARKED[mark]
        for selector, direction, mark in add
    )
    removed = (_POLICY_ID.pack(selector, direction) + _UNMARKED[mark] for selector, direction, mark in remove)
    requests = [Request("add an xfrm policy", (_UPDATE, 0, policy)) for policy in added]
    requests += (Request("delete an xfrm policy", (_DELETE, 0, policy)) for policy in removed)
    if requests:
        with NetlinkSocket(_NETLINK_XFRM) as kernel:
            kernel.perform(*requests, allowed=(errno.ENOENT,))


def remove_all() -> int:
    """Remove our entries, and return their number. Raises OSError if the kernel refuses."""
    present = blocks()
    change(remove=present)
    return len(present)
