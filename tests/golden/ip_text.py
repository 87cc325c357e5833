"""Prints routing rules and routes as `ip rule` and `ip route show table all` do. Unknown fields are printed raw."""

import socket
import struct
import sys

from msgspec.structs import asdict

from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import LOCAL_TABLE, LOOPBACK_INDEX, MAIN_TABLE, PROTOCOL

_TABLES = {LOCAL_TABLE: "local", MAIN_TABLE: "main", 253: "default"}
_PROTOCOLS = {socket.IPPROTO_ICMP: "icmp", socket.IPPROTO_TCP: "tcp", socket.IPPROTO_UDP: "udp"}
_ORIGINS = {2: " proto kernel", 3: ""}
_SCOPES = {0: "", 253: " scope link", 254: " scope host"}
_IPV6_METRIC = 1024
# linux/fib_rules.h
_IIFNAME, _FWMARK, _FWMASK, _IP_PROTO, _SPORT, _DPORT = 3, 10, 16, 22, 23, 24
_TO_TABLE, _NOP = 1, 3


def rule_lines(rules):
    """Rules of the same priority are sorted by their text. In a kernel, they are in the order of their creation."""
    return [line for _, line in sorted({(rule.priority, _rule(asdict(rule))) for rule in rules})]


def route_lines(routes, *, interfaces):
    ordered = sorted(
        routes, key=lambda route: (route.table == MAIN_TABLE, route.table, route.destination, route.metric)
    )
    return [_route(asdict(route), rtnetlink._scope(route), interfaces) for route in ordered]


def _rule(rule):
    del rule["version"]
    words = ["not"] * rule.pop("is_inverted") + [f"from {_network(rule.pop('source')) or 'all'}"]
    if destination := rule.pop("destination"):
        words.append(f"to {_network(destination)}")
    words += _selectors(dict(rule.pop("selectors")))
    if table := rule.pop("table"):
        words.append(f"lookup {_TABLES.get(table, table)}")
    if goto := rule.pop("goto"):
        words.append(f"goto {goto}")
    if (action := rule.pop("action")) != _TO_TABLE:
        words.append("nop" if action == _NOP else f"[action={action}]")
    if rule.pop("is_ours"):
        words.append(f"proto {PROTOCOL}")
    return f"{rule.pop('priority')}:\t{' '.join(words)}{_raw(rule)}"


def _selectors(selectors):
    if _FWMASK in selectors:
        mark, mask = (int.from_bytes(selectors.pop(kind, b""), sys.byteorder) for kind in (_FWMARK, _FWMASK))
        yield f"fwmark {hex(mark) if mark else 0}/{mask:#x}"
    if _IIFNAME in selectors:
        yield f"iif {selectors.pop(_IIFNAME)[:-1].decode()}"
    if _IP_PROTO in selectors:
        (protocol,) = selectors.pop(_IP_PROTO)
        yield f"ipproto {_PROTOCOLS.get(protocol, protocol)}"
    for kind, name in ((_SPORT, "sport"), (_DPORT, "dport")):
        if kind in selectors:
            first, last = struct.unpack("=HH", selectors.pop(kind))
            yield f"{name} {first}" if first == last else f"{name} {first}-{last}"
    yield from (f"[{kind}={content.hex()}]" for kind, content in sorted(selectors.items()))


def _route(route, scope, interfaces):
    destination, kind, table, protocol = map(route.pop, ("destination", "kind", "table", "protocol"))
    text = f"{kind} " * (kind != "unicast") + (_network(destination) if destination.prefixlen else "default")
    # The agent writes an IPv4 route through a router with this flag.
    on_link = " onlink" * bool(route["gateway"] and destination.version == 4 and protocol == PROTOCOL)
    # The kernel fills in these defaults.
    if destination.version == 6:
        route["index"], route["metric"] = route["index"] or LOOPBACK_INDEX, route["metric"] or _IPV6_METRIC
    route["index"] = route["index"] and interfaces[route["index"]]
    text += _present(route, gateway="via", index="dev")
    text += f" table {_TABLES.get(table, table)}" * (table != MAIN_TABLE) + _ORIGINS.get(protocol, f" proto {protocol}")
    # This field only decides the scope.
    del route["has_routers"]
    text += _SCOPES[scope] + _present(route, source="src", metric="metric", mtu="mtu lock")
    return text + on_link + _raw(route)


def _present(fields, **words):
    return "".join(f" {word} {value}" for name, word in words.items() if (value := fields.pop(name)))


def _network(network):
    return network and str(network[0] if network.num_addresses == 1 else network)


def _raw(fields):
    return "".join(f" [{name}={value!r}]" for name, value in sorted(fields.items()) if value)
