"""Reads the nexthop objects (`ip nexthop`) to which routes can refer.

With `net.ipv4.nexthop_compat_mode=0`, which routing daemons advise, the kernel lists only the object's ID with a route.
"""

import struct
import sys
from ipaddress import ip_address
from typing import Final

from msgspec import Struct

from weavemesh.base.types import IPAddress
from weavemesh.linux.netlink.sockets import NetlinkSocket, Request, raw_attributes

# linux/rtnetlink.h, linux/nexthop.h
NOTIFICATIONS: Final = 32
"""The netlink group RTNLGRP_NEXTHOP."""
_GET: Final = 106
_HEADER_BYTES: Final = 8
_ID, _GROUP, _OIF, _GATEWAY = 1, 2, 5, 6
_MEMBER: Final = struct.Struct("=I4x")


class NextHop(Struct, frozen=True):
    """Where an object leads. A group is described by its first member."""

    index: int | None = None
    gateway: IPAddress | None = None
    is_multipath: bool = False


def read(netlink: NetlinkSocket) -> dict[int, NextHop]:
    """Return all objects by their ID. This call blocks. Raises KernelError if the request fails."""
    messages = netlink.dump_raw(Request("list the nexthop objects", (_GET, 0, bytes(_HEADER_BYTES))))
    listed = (dict(raw_attributes(message.content[_HEADER_BYTES:])) for message in messages)
    objects = {int.from_bytes(values[_ID], sys.byteorder): values for values in listed}
    hops = {}
    for number, values in objects.items():
        members = [member for (member,) in _MEMBER.iter_unpack(values.get(_GROUP, b""))]
        first = objects.get(members[0], {}) if members else values
        index, gateway = int.from_bytes(first.get(_OIF, b""), sys.byteorder), first.get(_GATEWAY)
        hops[number] = NextHop(index or None, ip_address(gateway) if gateway else None, len(members) > 1)
    return hops
