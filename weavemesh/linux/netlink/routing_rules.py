"""Keeps a list of policy routing rules (`ip rule`) in the kernel. All functions block."""

import errno
import socket
from collections.abc import Collection, Sequence
from ipaddress import ip_network
from typing import Final

from msgspec import Struct
from pyroute2.netlink import NLM_F_CREATE, rtnl
from pyroute2.netlink.rtnl.fibmsg import FR_ACT_TO_TBL, fibmsg

from weavemesh.base.types import IPNetwork
from weavemesh.linux.netlink import sockets
from weavemesh.linux.netlink.rtnetlink import PROTOCOL, RouteSocket
from weavemesh.linux.netlink.sockets import KernelError, Message, request

_FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}


class RoutingRule(Struct, frozen=True, kw_only=True):
    """A rule that looks up packets in a routing table. A selector that is None or 0 matches every packet."""

    version: int
    priority: int
    table: int
    source: IPNetwork | None = None
    destination: IPNetwork | None = None
    is_from_host: bool = False
    """True if only this host's own packets match: `iif lo`."""
    protocol: int = 0
    source_port: int = 0
    port: int = 0
    without_mark: int = 0
    """The bits of the packet mark that must be clear."""


def replace_rules(netlink: RouteSocket, wanted: Sequence[RoutingRule], *, priorities: Collection[int]) -> None:
    """Make `wanted` our only rules with these priorities. Raises KernelError if the kernel refuses a rule."""
    held = [rule for rule in _own_rules(netlink) if rule.priority in priorities]
    for rule in wanted:
        if rule not in held:
            netlink.perform(request("add a routing rule", _encode(rule), rtnl.RTM_NEWRULE, flags=NLM_F_CREATE))
    # The kernel deletes the first rule that has all the given selectors, even if it has more. New rules come last.
    stale = [rule for rule in held if rule not in wanted]
    for rule in stale:
        netlink.perform(request("remove a routing rule", _encode(rule), rtnl.RTM_DELRULE), allowed=(errno.ENOENT,))
    if stale and set(wanted) != {rule for rule in _own_rules(netlink) if rule.priority in priorities}:
        raise KernelError(errno.EAGAIN, "the routing rules have changed meanwhile")


def has_others_before(netlink: RouteSocket, priority: int) -> bool:
    """Return whether another program has a rule between that of the local table and this priority."""
    return any(0 < _decode(rule).priority <= priority for rule in _rules(netlink) if not _is_ours(rule))


def _own_rules(netlink: RouteSocket) -> list[RoutingRule]:
    return [_decode(rule) for rule in _rules(netlink) if _is_ours(rule)]


def _is_ours(rule: Message) -> bool:
    return bool(rule.get_attr("FRA_PROTOCOL") == PROTOCOL)


def _rules(netlink: RouteSocket) -> list[Message]:
    try:
        rules = netlink.dump(request("list the routing rules", fibmsg(), rtnl.RTM_GETRULE))
    except KernelError as error:
        # This kernel has no policy routing.
        if error.errno in (errno.EAFNOSUPPORT, errno.EOPNOTSUPP):
            return []
        raise
    return [rule for rule in rules if rule["family"] in _FAMILIES.values()]


def _encode(rule: RoutingRule) -> Message:
    message = fibmsg()
    message["family"] = _FAMILIES[rule.version]
    message["action"] = FR_ACT_TO_TBL
    attributes: list[tuple[str, object]] = [
        ("FRA_PRIORITY", rule.priority),
        ("FRA_TABLE", rule.table),
        ("FRA_PROTOCOL", PROTOCOL),
    ]
    for name, length, network in (("FRA_SRC", "src_len", rule.source), ("FRA_DST", "dst_len", rule.destination)):
        if network is not None:
            message[length] = network.prefixlen
            attributes.append((name, str(network.network_address)))
    if rule.is_from_host:
        attributes.append(("FRA_IIFNAME", "lo"))
    if rule.protocol:
        attributes.append(("FRA_IP_PROTO", rule.protocol))
    for name, port in (("FRA_SPORT_RANGE", rule.source_port), ("FRA_DPORT_RANGE", rule.port)):
        if port:
            attributes.append((name, f"{port}:{port}"))
    if rule.without_mark:
        attributes += [("FRA_FWMARK", 0), ("FRA_FWMASK", rule.without_mark)]
    message["attrs"] = attributes
    return message


def _decode(message: Message) -> RoutingRule:
    values = sockets.attributes(message)

    def network(name: str, length: str) -> IPNetwork | None:
        return ip_network((values[name], message[length]), strict=False) if name in values else None

    def port(name: str) -> int:
        return int(values.get(name, "0").partition(":")[0])

    return RoutingRule(
        version=4 if message["family"] == socket.AF_INET else 6,
        priority=values.get("FRA_PRIORITY", 0),
        table=values.get("FRA_TABLE", 0),
        source=network("FRA_SRC", "src_len"),
        destination=network("FRA_DST", "dst_len"),
        is_from_host=values.get("FRA_IIFNAME") == "lo",
        protocol=values.get("FRA_IP_PROTO", 0),
        source_port=port("FRA_SPORT_RANGE"),
        port=port("FRA_DPORT_RANGE"),
        without_mark=values.get("FRA_FWMASK", 0),
    )
