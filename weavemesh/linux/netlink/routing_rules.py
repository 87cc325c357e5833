"""Reads and writes policy routing rules (`ip rule`). All functions that take a netlink socket block.

Selectors stay in the kernel's encoding, so that a rule of another program can be copied with those that pyroute2 does
not know.
"""

import errno
import socket
import struct
import sys
from collections.abc import Sequence
from ipaddress import ip_network
from typing import Final

from msgspec import Struct
from msgspec.structs import replace
from pyroute2.netlink import NLM_F_CREATE, rtnl
from pyroute2.netlink.rtnl.fibmsg import FR_ACT_GOTO, FR_ACT_TO_TBL, fibmsg

from weavemesh.base.types import IPNetwork
from weavemesh.linux.netlink.rtnetlink import PROTOCOL, RouteSocket
from weavemesh.linux.netlink.sockets import KernelError, Request, pack_attribute, raw_attributes, request

Selector = tuple[int, bytes]

_FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
_HEADER: Final = struct.Struct("=BBBB3xBI")
"""Layout of struct fib_rule_hdr: family, destination and source prefix lengths, TOS, action and flags."""
_INVERT: Final = 2
# linux/fib_rules.h
_DST, _SRC, _GOTO, _PRIORITY, _TABLE, _FWMASK, _PROTOCOL, _IP_PROTO, _SPORT, _DPORT = 1, 2, 4, 6, 15, 16, 21, 22, 23, 24
_IIFNAME, _FWMARK = 3, 10
_IMPLIED: Final = {(14, b"\xff" * 4), (28, b"\xff" * 2), (29, b"\xff" * 2)}
"""Attributes that the kernel lists although nobody has set them: no suppressed prefix length, and full port masks."""


class RoutingRule(Struct, frozen=True, kw_only=True):
    """A rule that looks up the packets that it selects in `table`, or continues at the priority `goto`."""

    version: int
    priority: int
    table: int = 0
    goto: int = 0
    action: int = FR_ACT_TO_TBL
    """Is ignored if the rule has a `goto`."""
    source: IPNetwork | None = None
    destination: IPNetwork | None = None
    tos: int = 0
    selectors: frozenset[Selector] = frozenset()
    is_inverted: bool = False
    is_ours: bool = True

    @property
    def mark(self) -> tuple[int, int]:
        """The packet mark that the rule selects, and its mask."""
        values = dict(self.selectors)
        value, mask = (int.from_bytes(values.get(kind, b""), sys.byteorder) for kind in (_FWMARK, _FWMASK))
        return value, mask


def selectors(*, without_mark: int, protocol: int = 0, source_port: int = 0, port: int = 0) -> frozenset[Selector]:
    """Select the packets whose mark lacks these bits. A protocol or port of 0 matches every packet."""
    chosen = {(_FWMASK, _packed(without_mark))}
    chosen |= {(_IP_PROTO, bytes([protocol]))} if protocol else set()
    chosen |= {(kind, struct.pack("=HH", one, one)) for kind, one in ((_SPORT, source_port), (_DPORT, port)) if one}
    return frozenset(chosen)


def with_mark(bits: int) -> frozenset[Selector]:
    """Select the packets whose mark has these bits."""
    return frozenset({(_FWMARK, _packed(bits)), (_FWMASK, _packed(bits))})


def disguised(rule: RoutingRule) -> RoutingRule:
    """Return a rule that does the same for the host's own packets, but that its owner does not take for `rule`.

    A VPN client adds its rule only if it finds none, and looks for the rule's text or for its mark.
    """
    chosen, (mark, _) = dict(rule.selectors), rule.mark
    if rule.is_inverted and mark and chosen.keys() == {_FWMARK, _FWMASK} and not (rule.source or rule.destination):
        # One bit of the mark is enough to exempt the VPN's own packets.
        rule, chosen = replace(rule, is_inverted=False), {_FWMASK: _packed(1 << mark.bit_length() - 1)}
    return replace(rule, selectors=frozenset(({_IIFNAME: b"lo\0"} | chosen).items()))


def read(netlink: RouteSocket) -> list[RoutingRule]:
    """Return all IPv4 and IPv6 rules, each family in the order in which the kernel applies them."""
    try:
        messages = netlink.dump_raw(request("list the routing rules", fibmsg(), rtnl.RTM_GETRULE))
    except KernelError as error:
        # This kernel has no policy routing.
        if error.errno in (errno.EAFNOSUPPORT, errno.EOPNOTSUPP):
            return []
        raise
    return [_decode(message.content) for message in messages if message.content[0] in _FAMILIES.values()]


def change(netlink: RouteSocket, *, wanted: Sequence[RoutingRule]) -> None:
    """Replace all our rules with the `wanted` ones. Raises KernelError if the kernel refuses a rule."""
    held = [rule for rule in read(netlink) if rule.is_ours]
    # The target of a `goto` comes later, and must exist first.
    missing = sorted(set(wanted) - set(held), key=lambda rule: -rule.priority)
    stale = [rule for rule in held if rule not in wanted]
    netlink.perform(*(Request("add a routing rule", (rtnl.RTM_NEWRULE, NLM_F_CREATE, _encode(it))) for it in missing))
    removals = (Request("remove a routing rule", (rtnl.RTM_DELRULE, 0, _encode(rule))) for rule in stale)
    netlink.perform(*removals, allowed=(errno.ENOENT,))
    # The kernel deletes the first rule that has the given selectors, even if it has more.
    if stale and not set(read(netlink)).issuperset(wanted):
        raise KernelError(errno.EAGAIN, "the routing rules changed in the meantime")


def _encode(rule: RoutingRule) -> bytes:
    attributes = [(_PRIORITY, _packed(rule.priority)), (_PROTOCOL, bytes([PROTOCOL])), *rule.selectors]
    attributes += ((kind, _packed(number)) for kind, number in ((_TABLE, rule.table), (_GOTO, rule.goto)) if number)
    ends = (_DST, rule.destination), (_SRC, rule.source)
    attributes += ((kind, network.network_address.packed) for kind, network in ends if network)
    lengths = (network.prefixlen if network else 0 for _, network in ends)
    action = FR_ACT_GOTO if rule.goto else rule.action
    header = _HEADER.pack(_FAMILIES[rule.version], *lengths, rule.tos, action, _INVERT * rule.is_inverted)
    return header + b"".join(pack_attribute(kind, content) for kind, content in attributes)


def _decode(content: memoryview) -> RoutingRule:
    family, destination_length, source_length, tos, action, flags = _HEADER.unpack_from(content)
    values = dict(raw_attributes(content[_HEADER.size :]))

    def number(kind: int) -> int:
        return int.from_bytes(values.pop(kind, b""), sys.byteorder)

    def network(kind: int, length: int) -> IPNetwork | None:
        return ip_network((values.pop(kind), length), strict=False) if kind in values else None

    return RoutingRule(
        version=4 if family == socket.AF_INET else 6,
        priority=number(_PRIORITY),
        table=number(_TABLE),
        goto=number(_GOTO),
        action=FR_ACT_TO_TBL if action == FR_ACT_GOTO else action,
        source=network(_SRC, source_length),
        destination=network(_DST, destination_length),
        tos=tos,
        is_inverted=bool(flags & _INVERT),
        is_ours=number(_PROTOCOL) == PROTOCOL,
        selectors=frozenset(values.items() - _IMPLIED),
    )


def _packed(number: int) -> bytes:
    return number.to_bytes(4, sys.byteorder)
