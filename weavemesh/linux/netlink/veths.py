"""Lists and changes the interfaces that lead to other network namespaces.

A host can have hundreds of them, so only a few attributes are decoded.
"""

import errno
import struct
import sys
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct
from pyroute2.netlink import rtnl
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg

from weavemesh.linux.netlink import rtnetlink, sockets
from weavemesh.linux.netlink.rtnetlink import RouteSocket

_HEADER: Final = struct.Struct("=4xi8x")
"""Layout of struct ifinfomsg, from which only the interface index is read."""
_IFLA_IFNAME, _IFLA_LINK, _IFLA_MASTER, _IFLA_IFALIAS, _IFLA_LINK_NETNSID = 3, 5, 10, 20, 37
_IFLA_LINKINFO, _IFLA_INFO_SLAVE_DATA, _IFLA_BRPORT_ISOLATED = 18, 5, 33


class Veth(Struct, frozen=True, kw_only=True):
    """One end of a veth pair. `peer_index` and `peer_netns` have the same meaning as in `rtnetlink.Link`."""

    index: int
    peer_index: int
    peer_netns: int
    bridge: int
    """Index of the bridge of which this end is a port, or 0."""
    alias: str = ""


def veths() -> dict[str, Veth]:
    """Map interface names to details, for each interface that leads out of the calling thread's network namespace.

    Raises OSError if the interfaces cannot be listed.
    """
    with RouteSocket() as netlink:
        messages = netlink.dump_raw(sockets.request("list interfaces", ifinfmsg(), rtnl.RTM_GETLINK))
    ends = {}
    for message in messages:
        values = dict(sockets.raw_attributes(message.content[_HEADER.size :]))
        if _IFLA_LINK_NETNSID in values:
            ends[values[_IFLA_IFNAME].rstrip(b"\0").decode(errors="replace")] = Veth(
                index=_HEADER.unpack_from(message.content)[0],
                peer_index=int.from_bytes(values.get(_IFLA_LINK, b""), sys.byteorder),
                peer_netns=int.from_bytes(values[_IFLA_LINK_NETNSID], sys.byteorder),
                bridge=int.from_bytes(values.get(_IFLA_MASTER, b""), sys.byteorder),
                alias=values.get(_IFLA_IFALIAS, b"").rstrip(b"\0").decode(errors="replace"),
            )
    return ends


def bridge_ports_beside(name: str, ends: Mapping[str, Veth]) -> dict[str, Veth]:
    """Return the bridge ports among `ends` that lead to the same network namespace as the interface `name`."""
    own = ends.get(name)
    return {port: end for port, end in ends.items() if own and end.bridge and end.peer_netns == own.peer_netns}


def set_state(end: Veth, *, is_up: bool, alias: str) -> None:
    """Bring an interface up or down and set its alias, unless it has been removed. Raises OSError on failure."""
    change = rtnetlink.bring_up if is_up else rtnetlink.take_down
    with RouteSocket() as netlink:
        netlink.perform(change(end.index), rtnetlink.set_alias(end.index, alias), allowed=(errno.ENODEV,))


def isolate(ports: Iterable[Veth]) -> None:
    """Keep these bridge ports from reaching each other, unless they have been removed. Raises OSError on failure."""
    setting = sockets.pack_attribute(_IFLA_INFO_SLAVE_DATA, sockets.pack_attribute(_IFLA_BRPORT_ISOLATED, b"\1"))
    changes = (_HEADER.pack(port.index) + sockets.pack_attribute(_IFLA_LINKINFO, setting) for port in ports)
    requests = [sockets.Request("isolate a bridge port", (rtnl.RTM_NEWLINK, 0, change)) for change in changes]
    with RouteSocket() as netlink:
        # The kernel answers EOPNOTSUPP for a port that has just left its bridge.
        netlink.perform(*requests, allowed=(errno.ENODEV, errno.EOPNOTSUPP))
