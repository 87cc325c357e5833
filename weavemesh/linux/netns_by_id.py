"""Opens the network namespace at the other end of a veth pair, of which the kernel tells only an id.

The agent may see neither the processes in it nor a file for it, as in a container. But the kernel moves an interface
into a namespace by its id, and a tun device tells in which namespace it is. That device stays down, and goes at once.
"""

import fcntl
import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import RouteSocket

# linux/if_tun.h
_SET_INTERFACE, _GET_NETNS = 0x400454CA, 0x54E3
_TUN: Final = 0x1
_REQUEST: Final = struct.Struct("=16sH22x")  # ifreq


@contextmanager
def opened(netns_id: int, netlink: RouteSocket) -> Iterator[int]:
    """A descriptor of the namespace. Blocks for some 50 ms. OSError."""
    with open("/dev/net/tun", "r+b", buffering=0) as tun:
        made = fcntl.ioctl(tun, _SET_INTERFACE, _REQUEST.pack(b"wmvisit%d", _TUN))
        netlink.perform(rtnetlink.move_link(_REQUEST.unpack(made)[0].rstrip(b"\0").decode(), netns_id))
        descriptor = fcntl.ioctl(tun, _GET_NETNS)
        try:
            yield descriptor
        finally:
            os.close(descriptor)
