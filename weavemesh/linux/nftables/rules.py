"""Describes nftables tables as Python values, which `weavemesh.linux.nftables.ruleset` writes to the kernel.

A rule is a tuple of parts, in the same order as in nft(8). A part is one match or statement, and most functions in this
module return a part. Each part consists of exactly the expressions that `nft` would generate, because `nft list` could
not otherwise display the rule properly. `nft` must also load what it lists, on a host without our interfaces. So no
name may be one of its keywords, and no set may hold interface indexes. This module does no I/O.
"""

import sys
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import Any, Final, Literal, NamedTuple

from msgspec import Struct
from pyroute2.netlink.nfnetlink.nftsocket import NFPROTO_INET, NFPROTO_IPV4, NFPROTO_IPV6, NFPROTO_NETDEV, Meta

from weavemesh.base.ip_packet import PROTOCOLS
from weavemesh.linux.claims import PREFIX, ChainType, Family, Hook, Stage
from weavemesh.linux.nftables import expressions as expr
from weavemesh.linux.nftables.elements import Group
from weavemesh.linux.nftables.expressions import Expression

# -- tables --------------------------------------------------------------------------------------------


Part = tuple[Expression, ...]
Rule = tuple[Part, ...]
COMMENT: Final = "comment"
"""Name of the pseudo-expression that carries a rule's comment. It is encoded as user data, not as an expression."""
FAMILIES: Final[Mapping[Family, int]] = {
    "inet": NFPROTO_INET,
    "netdev": NFPROTO_NETDEV,
    "ip": NFPROTO_IPV4,
    "ip6": NFPROTO_IPV6,
    "bridge": 7,  # linux/netfilter.h
    "arp": 3,
}
HOOKS: Final[Mapping[Hook, int]] = {
    "prerouting": 0,
    "input": 1,
    "forward": 2,
    "output": 3,
    "postrouting": 4,
    # The `netdev` family has only the ingress and egress hooks. The egress hook requires Linux 5.16.
    "ingress": 0,
    "egress": 1,
}


class Chain(Struct, frozen=True):
    """An nftables chain: an ordered list of rules. Create a base chain with `base_chain`."""

    name: str
    rules: tuple[Rule, ...]
    hook: Hook | None = None
    """The hook of a base chain, or None for a regular chain, which runs only when another chain jumps to it."""
    priority: int = 0
    type: ChainType = "filter"
    changes_last: bool = False
    """True if a table update must change this chain's rules only after those of all other chains."""
    device: str | None = None
    """The interface that a `netdev` chain is attached to. The kernel deletes the chain along with the interface."""


def base_chain(
    stage: Stage, rules: Iterable[Rule], *, name: str = "", device: str | None = None, changes_last: bool = False
) -> Chain:
    """Return the chain of a stage. A `netdev` stage has a chain with its own `name` for each `device`."""
    return Chain(name or stage.chain, tuple(rules), stage.hook, stage.priority, stage.type, changes_last, device)


class DataType(Struct, frozen=True):
    """The data type of a set key or map value, identified by the type number that `nft` uses."""

    number: int
    size: int
    order: Literal["big", "little"] = "big"


IPV4_ADDR: Final = DataType(7, 4)
IPV6_ADDR: Final = DataType(8, 16)
INET_PROTO: Final = DataType(12, 1)
INET_SERVICE: Final = DataType(13, 2)
IFNAME: Final = DataType(41, 16, sys.byteorder)
MARK: Final = DataType(19, 4, sys.byteorder)
VERDICT: Final = DataType(0xFFFFFF00, 16)
COUNTER_NAME: Final = DataType(1, 0)
"""The value of a map that selects one of `Table.counters`. Its number is the object type NFT_OBJECT_COUNTER."""
ADDRESS_TYPES: Final = {4: IPV4_ADDR, 6: IPV6_ADDR}
ADDRESS_AND_PORT_TYPES: Final = {
    version: DataType(kind.number << 6 | INET_SERVICE.number, kind.size + 4) for version, kind in ADDRESS_TYPES.items()
}
"""The value `ipv4_addr . inet_service` of a map, by IP version. Its port is padded to four bytes."""

Value = IPv4Address | IPv6Address | int | bytes | Part | str
"""A set key or map value. `bytes` are in network byte order, a `Part` is a verdict, and a `str` names a counter."""


class Count(NamedTuple):
    """The value of a counter."""

    packets: int = 0
    octets: int = 0


class Set(Struct, frozen=True):
    """An nftables set of addresses or (address, port) pairs. Its elements are stored compactly in the `Table`, not
    here.
    """

    name: str
    key: tuple[DataType, ...]
    number: int
    """The set's ID within its `Table`, which stores the elements of all sets together and tags each with a set ID.

    Two sets can share an ID, and thus their elements, if their addresses differ only in the leading bytes (`prefix`).
    """
    prefix: bytes = b""
    """The leading bytes that all addresses in the set share. Elements store only the last 4 bytes of an address."""
    comment: str = ""


class Map(Struct, frozen=True):
    """An nftables map with possibly concatenated keys, or a set of such keys if `value` is None."""

    name: str
    key: tuple[DataType, ...]
    value: DataType | None
    """Data type of the map's values, or None for a set."""
    elements: Mapping[tuple[Value, ...], Value | None] = {}
    has_counters: bool = False
    """True if the kernel should count the packets that match each element."""
    timeout_s: int | None = None
    """Lifetime of the elements that rules add to a dynamic set. None if the set is not dynamic."""
    is_live: bool = False
    """True if this is a set whose elements are added and removed individually by `LiveSets`, without reapplying the
    table.
    """
    capacity: int | None = None
    """Maximum number of elements, which makes lookups faster. It cannot change, so another one needs another name."""


def set_of(name: str, key: DataType, values: Iterable[Value], *, has_counters: bool = False) -> Map:
    """Return a set that contains `values`, which have the data type `key`."""
    return Map(name, (key,), None, dict.fromkeys((value,) for value in values), has_counters)


class Table(Struct, frozen=True):
    """The desired state of an nftables table."""

    name: str
    """The table's name, which must start with PREFIX."""
    chains: tuple[Chain, ...] = ()
    maps: tuple[Map, ...] = ()
    sets: tuple[Set, ...] = ()
    epoch: int = 0
    """A version number. When it changes, the table is replaced as a whole instead of being updated incrementally."""
    family: Family = "inet"
    groups: Mapping[Any, Group] = {}
    """The elements of all `sets`, split into batches under keys of the caller's choice so that updates can skip
    unchanged batches. Each element is tagged with the `Set.number` of its set, and is ignored if there is no such set.
    """
    marks_epoch: int = 0
    """A version number for connection marks. When it changes, the marks that earlier rules have set are cleared."""
    counters: Mapping[str, Count] = {}
    """The named counters. Each has its value only when it is created, and keeps counting through updates."""

    def __post_init__(self) -> None:
        assert self.name.startswith(PREFIX), "the names of our tables begin with PREFIX"


# -- parts of rules ------------------------------------------------------------------------------------

_CT_MARK, _CT_PORT = 3, 11
_CT_DPORT, _CT_ZONE, _CT_DADDR, _CT_DADDR6 = 12, 17, 20, 22
_CT_SADDR: Final = {4: 19, 6: 21}
"""The conntrack key for the source address, by IP version."""
_PROTOCOLS: Final = {"igmp": 2} | {name: number for number, name in PROTOCOLS.items()}
_OPPOSITE: Final = {expr.EQUAL: expr.NOT_EQUAL, expr.NOT_EQUAL: expr.EQUAL}

Field = Literal[
    "ip saddr",
    "ip daddr",
    "ip length",
    "ip ttl",
    "ip6 saddr",
    "ip6 daddr",
    "ip6 hoplimit",
    "icmp type",
    "icmpv6 type",
    "tcp sport",
    "tcp dport",
    "tcp flags",
    "udp sport",
    "udp dport",
    "th sport",
    "th dport",
    "@th,0,16",
    "@th,64,32",
    "@th,240,16",
]
SADDR: Final[Mapping[int, Field]] = {4: "ip saddr", 6: "ip6 saddr"}
DADDR: Final[Mapping[int, Field]] = {4: "ip daddr", 6: "ip6 daddr"}
Direction = Literal["original", "reply"]
"""A direction of a tracked connection. In the reply direction, the source is the server's address after DNAT."""


class _FieldLocation(Struct, frozen=True):
    """The position of a header field within a packet."""

    protocol: Part
    """The nftables match for the protocol whose header has this field, such as `meta l4proto tcp` for `tcp dport`."""
    base: int
    """The header that `offset` is relative to: 1 for the network header, 2 for the transport header."""
    offset: int
    size: int
    checksum: Mapping[str, Any] = {}
    """Payload expression attributes that make the kernel update checksums when the field is written."""


def _verdict(code: int, chain: str | None = None) -> Part:
    attributes = [("NFTA_VERDICT_CODE", code), *([("NFTA_VERDICT_CHAIN", chain)] if chain else [])]
    verdict = {"attrs": [("NFTA_DATA_VERDICT", {"attrs": attributes})]}
    return (Expression("immediate", {"DREG": 0, "DATA": verdict}),)


def l4proto(name: str) -> Part:
    """Match a transport protocol by name: `meta l4proto tcp`."""
    return expr.load("meta", Meta.NFT_META_L4PROTO), expr.compare(bytes([_PROTOCOLS[name]]))


_IPV4: Final = (expr.load("meta", Meta.NFT_META_NFPROTO), expr.compare(bytes([NFPROTO_IPV4])))
_IPV6: Final = (expr.load("meta", Meta.NFT_META_NFPROTO), expr.compare(bytes([NFPROTO_IPV6])))
_TCP: Final = l4proto("tcp")
_UDP: Final = l4proto("udp")
_PSEUDO_HEADER_SUM: Final = {"CSUM_FLAGS": ["NFT_PAYLOAD_L4CSUM_PSEUDOHDR"]}
_IPV4_SUM: Final = {"CSUM_TYPE": 1, "CSUM_OFFSET": 10, **_PSEUDO_HEADER_SUM}
_UDP_SUM: Final = {"CSUM_TYPE": 1, "CSUM_OFFSET": 6}
_TCP_SUM: Final = {"CSUM_TYPE": 1, "CSUM_OFFSET": 16}
_LOCATIONS: Final[Mapping[Field, _FieldLocation]] = {
    "ip saddr": _FieldLocation(_IPV4, 1, 12, 4, _IPV4_SUM),
    "ip daddr": _FieldLocation(_IPV4, 1, 16, 4, _IPV4_SUM),
    "ip length": _FieldLocation(_IPV4, 1, 2, 2),
    "ip ttl": _FieldLocation(_IPV4, 1, 8, 1),
    "ip6 saddr": _FieldLocation(_IPV6, 1, 8, 16, _PSEUDO_HEADER_SUM),
    "ip6 daddr": _FieldLocation(_IPV6, 1, 24, 16, _PSEUDO_HEADER_SUM),
    "ip6 hoplimit": _FieldLocation(_IPV6, 1, 7, 1),
    "icmp type": _FieldLocation((*_IPV4, *l4proto("icmp")), 2, 0, 1),
    "icmpv6 type": _FieldLocation((*_IPV6, *l4proto("icmpv6")), 2, 0, 1),
    "tcp sport": _FieldLocation(_TCP, 2, 0, 2, _TCP_SUM),
    "tcp dport": _FieldLocation(_TCP, 2, 2, 2, _TCP_SUM),
    "tcp flags": _FieldLocation(_TCP, 2, 13, 1),
    "udp sport": _FieldLocation(_UDP, 2, 0, 2, _UDP_SUM),
    "udp dport": _FieldLocation(_UDP, 2, 2, 2, _UDP_SUM),
    "th sport": _FieldLocation((), 2, 0, 2),
    "th dport": _FieldLocation((), 2, 2, 2),
    "@th,0,16": _FieldLocation((), 2, 0, 2),
    "@th,64,32": _FieldLocation((), 2, 8, 4),
    "@th,240,16": _FieldLocation((), 2, 30, 2),
}


def _read(field: Field, register: int = expr.REGISTER) -> Expression:
    location = _LOCATIONS[field]
    return Expression(
        "payload", {"DREG": register, "BASE": location.base, "OFFSET": location.offset, "LEN": location.size}
    )


def match(field: Field, value: int | range, *, mask: int | None = None) -> Part:
    """Match a header field against a value or range. With `mask`, a value is compared only in the masked bits."""
    location = _LOCATIONS[field]
    if isinstance(value, range):
        first, last = (port.to_bytes(location.size) for port in (value[0], value[-1]))
        return (*location.protocol, _read(field), expr.compare(first, expr.AT_LEAST), expr.compare(last, expr.AT_MOST))
    masked = () if mask is None else (expr.masked(mask.to_bytes(location.size)),)
    return (*location.protocol, _read(field), *masked, expr.compare(value.to_bytes(location.size)))


def carried(offset: int, content: bytes, *, bits: int | None = None) -> Part:
    """Match `content` at `offset` bytes from the start of the transport header: `@th,OFFSET,LENGTH VALUE`.

    With `bits`, only that number of leading bits is compared.
    """
    size = len(content)
    load = Expression("payload", {"DREG": expr.REGISTER, "BASE": 2, "OFFSET": offset, "LEN": size})
    masks = () if bits is None else (expr.masked(((1 << bits) - 1 << 8 * size - bits).to_bytes(size)),)
    return load, *masks, expr.compare(content)


def carried_text(offset: int, text: bytes) -> Part:
    """Match packets that contain `text`, in any letter case, at `offset` bytes from the start of the transport header.

    `text` may be longer than the 16 bytes that one comparison can handle.
    """
    parts: list[Expression] = []
    for start in range(0, len(text), 16):
        piece = text[start : start + 16].upper()
        load, compare = carried(offset + start, piece)
        parts += load, expr.masked(bytes(0xDF if chr(byte).isalpha() else 0xFF for byte in piece)), compare
    return tuple(parts)


def saddr(network: IPv4Network | IPv6Network) -> Part:
    """Match packets whose source address is in `network`."""
    return match(SADDR[network.version], int(network[0]), mask=int(network.netmask))


def daddr(network: IPv4Network | IPv6Network) -> Part:
    """Match packets whose destination address is in `network`."""
    return match(DADDR[network.version], int(network[0]), mask=int(network.netmask))


def _ct(direction: Direction, key: int, register: int = expr.REGISTER) -> Expression:
    return Expression("ct", {"DREG": register, "KEY": key, "DIRECTION": ("original", "reply").index(direction)})


def ct_saddr(direction: Direction, network: IPv4Network | IPv6Network) -> Part:
    """Match connections whose source address in the given direction is in `network`."""
    return _loaded_is_in(_ct(direction, _CT_SADDR[network.version]), network)


def ct_daddr(direction: Direction, network: IPv4Network | IPv6Network) -> Part:
    """Match connections whose destination address in the given direction is in `network`."""
    return _loaded_is_in(_ct(direction, _CT_DADDR if network.version == 4 else _CT_DADDR6), network)


def ct_target_in(network: IPv4Network | IPv6Network) -> Part:
    """Match connections whose original destination address, before DNAT, is in `network`."""
    return ct_daddr("original", network)


def _loaded_is_in(load: Expression, network: IPv4Network | IPv6Network) -> Part:
    size, rest = divmod(network.prefixlen, 8)
    if size and not rest:
        return load, expr.compare(network[0].packed[:size])
    return load, expr.masked(network.netmask.packed), expr.compare(network[0].packed)


def ct_saddr_in(direction: Direction, version: int, name: str) -> Part:
    """Match connections whose source address in the given direction is in a set: `ct original ip saddr @NAME`."""
    return _ct(direction, _CT_SADDR[version]), expr.lookup(name, is_map=False)


def note_ct_saddr(direction: Direction, version: int, name: str) -> Part:
    """Add the connection's source address to a dynamic set: `update @NAME { ct original ip saddr }`."""
    update = Expression("dynset", {"SET_NAME": name, "OP": 1, "SREG_KEY": expr.REGISTER})
    return _ct(direction, _CT_SADDR[version]), update


def note_next_hop(version: int, name: str) -> Part:
    """Add the next hop of the packet's route to a dynamic set: `update @NAME { rt ip nexthop }`."""
    update = Expression("dynset", {"SET_NAME": name, "OP": 1, "SREG_KEY": expr.REGISTER})
    return expr.load("rt", 1 if version == 4 else 2), update


def next_hop_in(network: IPv4Network | IPv6Network) -> Part:
    """Match packets whose route has its next hop in `network`: `rt ip nexthop NETWORK`."""
    load = expr.load("rt", 1 if network.version == 4 else 2)
    return load, expr.masked(network.netmask.packed), expr.compare(network[0].packed)


def note(field: Field, name: str) -> Part:
    """Add a header field to a dynamic set: `update @NAME { FIELD }`."""
    update = Expression("dynset", {"SET_NAME": name, "OP": 1, "SREG_KEY": expr.REGISTER})
    return *_LOCATIONS[field].protocol, _read(field), update


def ct_saddr_vmap(direction: Direction, version: int, name: str) -> Part:
    """Look up the connection's source address in a verdict map: `ct original ip saddr vmap @NAME`.

    If the address is not in the map, evaluation continues with the next rule.
    """
    return _ct(direction, _CT_SADDR[version]), expr.lookup(name, register=0)


def vmap(field: Field, name: str) -> Part:
    """Look up a header field in a verdict map: `ip saddr vmap @NAME`."""
    return *_LOCATIONS[field].protocol, _read(field), expr.lookup(name, register=0)


def count(name: str) -> Part:
    """Add the packet to a named counter: `counter name NAME`."""
    return (Expression("objref", {"IMM_TYPE": COUNTER_NAME.number, "IMM_NAME": name}),)


def count_by(field: Field, name: str) -> Part:
    """Add the packet to a counter from a map: `counter name FIELD map @NAME`. A missing key ends the rule."""
    return *_LOCATIONS[field].protocol, _read(field), _counter_in(name)


def count_by_ct_saddr(direction: Direction, version: int, name: str) -> Part:
    """Like `count_by`, with the connection's source address: `counter name ct original ip saddr map @NAME`."""
    return _ct(direction, _CT_SADDR[version]), _counter_in(name)


def _counter_in(name: str) -> Expression:
    return Expression("objref", {"SET_SREG": expr.REGISTER, "SET_NAME": name})


def is_in(field: Field, name: str) -> Part:
    """Match packets whose header field is in a set: `ip saddr @NAME`."""
    return *_LOCATIONS[field].protocol, _read(field), expr.lookup(name, is_map=False)


def saddr_prefix_in(version: int, length: int, name: str) -> Part:
    """Match packets whose source address, cut to `length` bits, is in a set: `ip saddr & MASK @NAME`."""
    return *_prefix(SADDR[version], length), expr.lookup(name, is_map=False)


def prefix_vmap(field: Field, length: int, name: str) -> Part:
    """Look up an address, cut to `length` bits, in a verdict map: `ip saddr & MASK vmap @NAME`."""
    return *_prefix(field, length), expr.lookup(name, register=0)


def _prefix(field: Field, length: int) -> Part:
    size = _LOCATIONS[field].size
    mask = ((1 << length) - 1 << 8 * size - length).to_bytes(size)
    return *_LOCATIONS[field].protocol, _read(field), expr.masked(mask)


def are_in(fields: Iterable[Field], name: str) -> Part:
    """Match packets whose concatenated header fields are in a set: `ip saddr . ip daddr @NAME`."""
    return *_concatenated(fields), expr.lookup(name, is_map=False)


def ct_server_port(ports: range) -> Part:
    """Match the server's port after DNAT: `ct reply proto-src 80`. Must follow `l4proto`."""
    first, last = (port.to_bytes(2) for port in (ports[0], ports[-1]))
    compared = (
        (expr.compare(first),)
        if first == last
        else (expr.compare(first, expr.AT_LEAST), expr.compare(last, expr.AT_MOST))
    )
    return _ct("reply", _CT_PORT), *compared


def ct_target(address: IPv4Address, port: int) -> Part:
    """Match the connection's original destination address and port, before DNAT. Must follow `l4proto`."""
    return (
        _ct("original", _CT_DADDR),
        expr.compare(address.packed),
        _ct("original", _CT_DPORT),
        expr.compare(port.to_bytes(2)),
    )


def ct_zone(zone: int) -> Part:
    """Match the conntrack zone of the original direction: `ct original zone ZONE`."""
    return _ct("original", _CT_ZONE), expr.compare(zone.to_bytes(2, sys.byteorder))


def set_ct_zone(zone: int) -> Part:
    """Assign the packet to a conntrack zone, to track it separately from others with the same addresses and ports.

    The zone applies only to the original direction, so replies do not need to be assigned to it.
    """
    change = Expression("ct", {"KEY": _CT_ZONE, "DIRECTION": 0, "SREG": expr.REGISTER})
    return expr.constant(zone.to_bytes(2, sys.byteorder)), change


def ct_server_in(version: int, name: str) -> Part:
    """Match connections whose server address and port are in a set: `ct reply ip saddr . ct reply proto-src @NAME`."""
    port = _ct("reply", _CT_PORT, expr.REGISTER + (1 if version == 4 else 4))
    return _ct("reply", _CT_SADDR[version]), port, expr.lookup(name, is_map=False)


def ct_mark(value: int, mask: int) -> Part:
    """Match connections whose mark equals `value` in the bits of `mask`."""
    return expr.load("ct", _CT_MARK), expr.masked(expr.number(mask)), expr.compare(expr.number(value))


def set_ct_mark(value: int, mask: int) -> Part:
    """Set the `mask` bits of the connection's mark to `value`, and leave the other bits unchanged."""
    return _set_bits("ct", _CT_MARK, value, mask)


def meta_mark(value: int, mask: int) -> Part:
    """Match packets whose mark equals `value` in the bits of `mask`."""
    return expr.load("meta", Meta.NFT_META_MARK), expr.masked(expr.number(mask)), expr.compare(expr.number(value))


def has_mark(bits: int) -> Part:
    """Match packets whose mark has all these bits."""
    return meta_mark(bits, bits)


def set_mark(value: int, mask: int) -> Part:
    """Set the `mask` bits of the packet's mark to `value`, and leave the other bits unchanged."""
    return _set_bits("meta", Meta.NFT_META_MARK, value, mask)


def _set_bits(kind: str, key: int, value: int, mask: int) -> Part:
    bits = {"MASK": expr.data(expr.number(0xFFFFFFFF ^ mask)), "XOR": expr.data(expr.number(value))}
    change = Expression("bitwise", {"SREG": expr.REGISTER, "DREG": expr.REGISTER, "LEN": 4, **bits})
    return expr.load(kind, key), change, Expression(kind, {"KEY": key, "SREG": expr.REGISTER})


def iifname(name: str) -> Part:
    """Match the input interface by name. A trailing `*` is a wildcard."""
    return expr.load("meta", Meta.NFT_META_IIFNAME), expr.compare(packed_ifname(name))


def oifname(name: str) -> Part:
    """Match the output interface by name. A trailing `*` is a wildcard."""
    return expr.load("meta", Meta.NFT_META_OIFNAME), expr.compare(packed_ifname(name))


def iifkind(kind: str) -> Part:
    """Match the input interface by its link type: `meta iifkind KIND`."""
    return expr.load("meta", 26), expr.compare(packed_ifname(kind))


def iifname_in(name: str) -> Part:
    """Match packets whose input interface is in a set: `iifname @NAME`."""
    return expr.load("meta", Meta.NFT_META_IIFNAME), expr.lookup(name, is_map=False)


def oifname_in(name: str) -> Part:
    """Match packets whose output interface is in a set: `oifname @NAME`."""
    return expr.load("meta", Meta.NFT_META_OIFNAME), expr.lookup(name, is_map=False)


def time_at_least(unix_time: int) -> Part:
    """Match from this time of the wall clock on: `meta time >= TIME`. Needs `kernel_features.tells_time`."""
    to_network = {"SREG": expr.REGISTER, "DREG": expr.REGISTER, "OP": 1, "LEN": 8, "SIZE": 8}
    compared = expr.compare((unix_time * 10**9).to_bytes(8), expr.AT_LEAST)
    return expr.load("meta", Meta.NFT_META_TIME_NS), Expression("byteorder", to_network), compared


def nfproto(version: int) -> Part:
    """Match the packets of one IP version: `meta nfproto ipv4`."""
    return _IPV4 if version == 4 else _IPV6


def ethertype(number: int) -> Part:
    """Match the frame's EtherType: `meta protocol NUMBER`."""
    return expr.load("meta", Meta.NFT_META_PROTOCOL), expr.compare(number.to_bytes(2))


def on_bridge(part: Part) -> Part:
    """Adapt a match on an IP header field to the `bridge` family, which tells IPv4 from IPv6 by the EtherType."""
    return *ethertype({_IPV4: 0x0800, _IPV6: 0x86DD}[part[0], part[1]]), *part[2:]


def iifname_and_in(field: Field, name: str) -> Part:
    """Match packets whose input interface and header field are in a set: `iifname . ip saddr @NAME`."""
    return *_interface_and(Meta.NFT_META_IIFNAME, field), expr.lookup(name, is_map=False)


def oifname_and_in(field: Field, name: str) -> Part:
    """Match packets whose output interface and header field are in a set: `oifname . ip daddr @NAME`."""
    return *_interface_and(Meta.NFT_META_OIFNAME, field), expr.lookup(name, is_map=False)


def note_iifname_and(field: Field, name: str) -> Part:
    """Add the input interface and a header field to a dynamic set: `update @NAME { iifname . ip saddr }`."""
    update = Expression("dynset", {"SET_NAME": name, "OP": 1, "SREG_KEY": expr.REGISTER})
    return *_interface_and(Meta.NFT_META_IIFNAME, field), update


def _interface_and(key: int, field: Field) -> Part:
    return *_LOCATIONS[field].protocol, expr.load("meta", key), _read(field, expr.REGISTER + IFNAME.size // 4)


def packed_ifname(name: str) -> bytes:
    """Encode an interface name for use in a rule or set.

    A name with a trailing `*` is not padded, so the kernel compares only that prefix.
    """
    return name[:-1].encode() if name.endswith("*") else name.encode().ljust(16, b"\0")


def no(part: Part) -> Part:
    """Negate a match that ends in an equality comparison or a set lookup."""
    *loads, last = part
    if last.name == "lookup":
        return *loads, Expression("lookup", {**last.attributes, "FLAGS": 1})
    return *loads, Expression("cmp", {**last.attributes, "OP": _OPPOSITE[last.attributes["OP"]]})


def set_mark_by(name: str, *fields: Field) -> Part:
    """Set the packet mark from a map: `meta mark set FIELD . FIELD map @NAME`. A missing key ends the rule."""
    mark = Expression("meta", {"KEY": Meta.NFT_META_MARK, "SREG": expr.REGISTER})
    return *_concatenated(fields), expr.lookup(name), mark


def _concatenated(fields: Iterable[Field]) -> Part:
    protocols: list[Expression] = []
    loads: list[Expression] = []
    register = expr.REGISTER
    for field in fields:
        location = _LOCATIONS[field]
        protocols += [expression for expression in location.protocol if expression not in protocols]
        loads.append(_read(field, register))
        register += -(-location.size // 4)
    return *protocols, *loads


def set_by(field: Field, name: str, *key: Field) -> Part:
    """Set a header field from a map: `FIELD set KEY . KEY map @NAME`. A missing key ends the rule."""
    return *_concatenated(key), expr.lookup(name), _write(field)


def set_by_mark(field: Field, name: str) -> Part:
    """Set a header field by packet mark: `FIELD set meta mark map @NAME`. A missing key ends the rule."""
    return *_LOCATIONS[field].protocol, expr.load("meta", Meta.NFT_META_MARK), expr.lookup(name), _write(field)


def rewrite(field: Field, old: int, new: int) -> Part:
    """Change a header field to `new` if it equals `old`: `FIELD OLD FIELD set NEW`."""
    return *match(field, old), *set_field(field, new)


def set_field(field: Field, value: int) -> Part:
    """Set a header field: `FIELD set VALUE`. Must follow a match on that header."""
    return expr.constant(value.to_bytes(_LOCATIONS[field].size)), _write(field)


def rewrite_carried(offset: int, old: bytes, new: bytes) -> Part:
    """Replace the content that `carried` matches. No checksum is updated, so both must have the same sum."""
    where = {"SREG": expr.REGISTER, "BASE": 2, "OFFSET": offset, "LEN": len(new)}
    return *carried(offset, old), expr.constant(new), Expression("payload", where)


def move(field: Field, old: IPv4Network, new: IPv4Network) -> Part:
    """Translate an address field from the network `old` to the network `new`, keeping its host bits."""
    bits = {"MASK": expr.data(old.hostmask.packed), "XOR": expr.data(new[0].packed)}
    change = Expression("bitwise", {"SREG": expr.REGISTER, "DREG": expr.REGISTER, "LEN": 4, **bits})
    return *match(field, int(old[0]), mask=int(old.netmask)), _read(field), change, _write(field)


def _write(field: Field) -> Expression:
    location = _LOCATIONS[field]
    where = {"SREG": expr.REGISTER, "BASE": location.base, "OFFSET": location.offset, "LEN": location.size}
    return Expression("payload", {**where, **location.checksum})


def log(group: int, prefix: str, *, packet_bytes: int, at_once: bool = False) -> Part:
    """Log the first `packet_bytes` of the packet to an NFLOG group, in batches unless `at_once` is set."""
    threshold = {"QTHRESHOLD": (1).to_bytes(2)} if at_once else {}
    # Newer versions of `nft` list an empty prefix, but refuse to load it.
    named = {"PREFIX": prefix} if prefix else {}
    return (Expression("log", {"GROUP": group.to_bytes(2), **named, "SNAPLEN": packet_bytes, **threshold}),)


def comment(text: str) -> Part:
    """Attach a comment to the rule, which `nft list` displays. Must be the rule's last part."""
    return (Expression(COMMENT, {"TEXT": text}),)


def limit(per_second: int, *, burst: int | None = None) -> Part:
    """Match packets up to a rate limit. `burst` defaults to one second's worth of packets."""
    return (Expression("limit", {"RATE": per_second, "UNIT": 1, "BURST": burst or per_second, "TYPE": 0, "FLAGS": 0}),)


def limit_over(per_second: int, *, burst: int | None = None) -> Part:
    """Match only the packets that exceed a rate limit: `limit rate over …`."""
    return (Expression("limit", {**limit(per_second, burst=burst)[0].attributes, "FLAGS": 1}),)


def limit_by_iifname(name: str, per_second: int, *, burst: int) -> Part:
    """Match packets up to a separate rate limit for each input interface: `update @NAME { iifname limit rate … }`."""
    update = {"SET_NAME": name, "OP": 1, "SREG_KEY": expr.REGISTER, "EXPR": limit(per_second, burst=burst)[0]}
    return expr.load("meta", Meta.NFT_META_IIFNAME), Expression("dynset", update)


def limit_by(field: Field, name: str, per_second: int, *, burst: int | None = None, is_over: bool = False) -> Part:
    """Match packets up to a separate rate limit for each value of a field: `update @NAME { FIELD limit rate … }`.

    With `is_over`, match the packets that exceed the limit instead.
    """
    (rate,) = (limit_over if is_over else limit)(per_second, burst=burst)
    update = {"SET_NAME": name, "OP": 1, "SREG_KEY": expr.REGISTER, "EXPR": rate}
    return *_LOCATIONS[field].protocol, _read(field), Expression("dynset", update)


def update_with(field: Field, value: int, name: str) -> Part:
    """Add or refresh the constant `value` in a dynamic set: `FIELD set VALUE update @NAME { FIELD }`.

    The value is written to the packet's field first, because `nft` cannot list an update with a constant key.
    """
    location = _LOCATIONS[field]
    update = Expression("dynset", {"SET_NAME": name, "OP": 1, "SREG_KEY": expr.REGISTER})
    return *location.protocol, expr.constant(value.to_bytes(location.size)), _write(field), _read(field), update


def snat(address: IPv4Address | IPv6Address) -> Part:
    """Translate the source address: `snat to ADDRESS`."""
    return expr.constant(address.packed), _nat(address.version, kind=0)


def dnat(address: IPv4Address | IPv6Address) -> Part:
    """Translate the destination address: `dnat to ADDRESS`."""
    return expr.constant(address.packed), _nat(address.version, kind=1)


def snat_to_saddr(version: int) -> Part:
    """Translate the source address to itself, which keeps later NAT rules from changing it: `snat to ip saddr`.

    Must follow a match on the address family.
    """
    return _read(SADDR[version]), _nat(version, kind=0)


def snat_by_saddr(version: int, name: str) -> Part:
    """Translate the source address using a map: `snat to ip saddr map @NAME`. A missing key ends the rule."""
    return *_concatenated([SADDR[version]]), expr.lookup(name), _nat(version, kind=0)


def dnat_by_daddr(version: int, name: str) -> Part:
    """Translate the destination address using a map: `dnat to ip daddr map @NAME`. A missing key ends the rule."""
    return *_concatenated([DADDR[version]]), expr.lookup(name), _nat(version, kind=1)


def dnat_by_port(version: int, name: str, *, any_address: bool) -> Part:
    """Translate address and port: `dnat to ip daddr . meta l4proto . th dport map @NAME`. A missing key ends the rule.

    With `any_address`, the address in the key is zero.
    """
    size = ADDRESS_TYPES[version].size
    second = expr.REGISTER + size // 4
    address = _prefix(DADDR[version], 0) if any_address else _concatenated([DADDR[version]])
    protocol = Expression("meta", {"DREG": second, "KEY": Meta.NFT_META_L4PROTO})
    translation = _nat(version, kind=1, REG_PROTO_MIN=second)
    return *address, protocol, _read("th dport", second + 1), expr.lookup(name), translation


def _nat(version: int, *, kind: int, **more: int) -> Expression:
    family = NFPROTO_IPV4 if version == 4 else NFPROTO_IPV6
    return Expression("nat", {"TYPE": kind, "FAMILY": family, "REG_ADDR_MIN": expr.REGISTER, **more})


def unsaved(part: Part) -> Part:
    """Keep `part` and the rest of its rule out of a ruleset that is saved with `nft list ruleset`.

    Operators load such a file at boot, and `nft` refuses all of it if one statement names a missing interface. nftables
    cannot hide a rule from the listing. But `nft` prints interface names verbatim, so a match that every packet passes
    can start a comment: `iifname != "/" # not saved:" dup to "wmcast"`.
    """
    return *no(iifname('/" # not saved:')), *part


def dup(index: int) -> Part:
    """Send a copy of the packet out through the interface `index`. Valid only in the `netdev` family."""
    return unsaved((expr.constant(expr.number(index)), Expression("dup", {"SREG_DEV": expr.REGISTER})))


def fwd(index: int) -> Part:
    """Redirect the packet out through the interface `index`. Valid only in the `netdev` family."""
    return unsaved((expr.constant(expr.number(index)), Expression("fwd", {"SREG_DEV": expr.REGISTER})))


def jump(chain: str) -> Part:
    """Evaluate another chain, then return to this chain: `jump CHAIN`."""
    return _verdict(-3, chain)


def goto(chain: str) -> Part:
    """Continue in another chain without returning: `goto CHAIN`."""
    return _verdict(-4, chain)


# Matches and statements without parameters are constants, named after their nft(8) syntax.
ACCEPT: Final = _verdict(1)
DROP: Final = _verdict(0)
RETURN: Final = _verdict(-5)
COUNTER: Final[Part] = (Expression("counter"),)
NOTRACK: Final[Part] = (Expression("notrack"),)
CT_STATE_UNTRACKED: Final = (
    expr.load("ct", 0),
    expr.masked(expr.number(64)),
    expr.compare(expr.number(0), expr.NOT_EQUAL),
)
CT_DIRECTION_REPLY: Final = (expr.load("ct", 1), expr.compare(b"\1"))
CT_STATE_INVALID_OR_UNTRACKED: Final = (
    expr.load("ct", 0),
    expr.masked(expr.number(1 | 64)),
    expr.compare(expr.number(0), expr.NOT_EQUAL),
)
CT_STATE_INVALID: Final = (
    expr.load("ct", 0),
    expr.masked(expr.number(1)),
    expr.compare(expr.number(0), expr.NOT_EQUAL),
)
CT_STATE_RELATED: Final = (
    expr.load("ct", 0),
    expr.masked(expr.number(4)),
    expr.compare(expr.number(0), expr.NOT_EQUAL),
)
CT_STATE_NEW: Final = (expr.load("ct", 0), expr.masked(expr.number(8)), expr.compare(expr.number(0), expr.NOT_EQUAL))
CT_FROM_CLIENT: Final = (
    *(expr.load("ct", 0), expr.masked(expr.number(2 | 8)), expr.compare(expr.number(0), expr.NOT_EQUAL)),
    *(expr.load("ct", 1), expr.compare(b"\0")),
)
"""Matches client-to-server packets: `ct state established,new ct direction original`.

Unlike a match on `new` alone, this lets a rule cut off connections that are already open.
"""
CT_STATUS_DNAT: Final = (
    expr.load("ct", 2),
    expr.masked(expr.number(0x20)),
    expr.compare(expr.number(0), expr.NOT_EQUAL),
)
CT_STATUS_SNAT: Final = (
    expr.load("ct", 2),
    expr.masked(expr.number(0x10)),
    expr.compare(expr.number(0), expr.NOT_EQUAL),
)
FIB_DADDR_TYPE_LOCAL: Final = (
    Expression("fib", {"DREG": expr.REGISTER, "RESULT": 3, "FLAGS": 2}),
    expr.compare(expr.number(2)),
)
FIB_DADDR_TYPE_UNREACHABLE: Final = (FIB_DADDR_TYPE_LOCAL[0], expr.compare(expr.number(7)))
"""Matches IPv6 packets whose destination has no route. The kernel never gives an IPv4 address this type."""
FIB_SADDR_TYPE_LOCAL: Final = (
    Expression("fib", {"DREG": expr.REGISTER, "RESULT": 3, "FLAGS": 1}),
    expr.compare(expr.number(2)),
)
FIB_DADDR_OIF_MISSING: Final = (
    Expression("fib", {"DREG": expr.REGISTER, "RESULT": 1, "FLAGS": 2 | 32}),
    expr.compare(expr.number(0)),
)
"""Matches packets whose destination has no route, or is a local address."""
FIB_SADDR_IIF_OIF_MISSING: Final = (
    Expression("fib", {"DREG": expr.REGISTER, "RESULT": 1, "FLAGS": 1 | 8 | 32}),
    expr.compare(expr.number(0)),
)
"""Matches packets that fail the reverse path check: a reply would not leave through their input interface."""
FROM_OWN_SOCKET: Final = (expr.load("meta", Meta.NFT_META_SKUID), expr.compare(b"\xff" * 4, expr.NOT_EQUAL))
"""Matches packets sent by a local socket: `meta skuid != -1`. No user has UID -1, and forwarded packets have no UID."""
HAS_LINK_HEADER: Final = (
    Expression("payload", {"DREG": expr.REGISTER, "BASE": 0, "OFFSET": 12, "LEN": 2}),
    expr.compare(bytes(2), expr.NOT_EQUAL),
)
"""Matches packets that have arrived in a frame: `@ll,96,16 != 0`."""
IIFKIND_BRIDGE: Final = iifkind("bridge")
"""In the postrouting hook, this matches packets that are routed from a bridge, and only since Linux 5.5."""
MASQUERADE: Final[Part] = (Expression("masq"),)
MASQUERADE_FULLY_RANDOM: Final[Part] = (Expression("masq", {"FLAGS": ["NF_NAT_RANGE_PROTO_RANDOM_FULLY"]}),)
MAXSEG_SIZE_SET_RT_MTU: Final = (
    expr.load("rt", 3),
    Expression("byteorder", {"SREG": expr.REGISTER, "DREG": expr.REGISTER, "OP": 1, "LEN": 2, "SIZE": 2}),
    Expression("exthdr", {"SREG": expr.REGISTER, "TYPE": 2, "OFFSET": 2, "LEN": 2, "OP": 1}),
)
META_MARK_0: Final = (expr.load("meta", Meta.NFT_META_MARK), expr.compare(expr.number(0)))
NOT_FORWARDED: Final = (expr.load("meta", Meta.NFT_META_IIF), expr.compare(expr.number(0)))
"""Matches packets without an input interface: `iif 0`. In the postrouting hook, it is reliable only since Linux 5.5."""
OIFKIND_BRIDGE: Final = (expr.load("meta", 27), expr.compare(packed_ifname("bridge")))
BRIDGED: Final = (*OIFKIND_BRIDGE, *NOT_FORWARDED, *no(FIB_SADDR_TYPE_LOCAL))
"""In the postrouting hook, this matches the frames that a bridge passes between its ports.

With `net.bridge.bridge-nf-call-iptables`, these frames traverse the IP hooks as if the host routed them.
"""
OIFKIND_VRF: Final = (expr.load("meta", 27), expr.compare(packed_ifname("vrf")))
OIFTYPE_ETHER: Final = (expr.load("meta", Meta.NFT_META_OIFTYPE), expr.compare((1).to_bytes(2, sys.byteorder)))
REJECT_ADMIN_PROHIBITED: Final[Part] = (Expression("reject", {"TYPE": 2, "ICMP_CODE": 3}),)
REJECT_WITH_TCP_RESET: Final[Part] = (Expression("reject", {"TYPE": 1, "ICMP_CODE": 0}),)
SOCKET_TRANSPARENT_0: Final = (expr.load("socket", 0), expr.compare(b"\0"))
"""Matches packets that a non-transparent local socket would receive."""
TCP_FLAGS_ACK: Final = match("tcp flags", 0x10, mask=0x10)
TCP_FLAGS_SYN: Final = match("tcp flags", 0x02, mask=0x02 | 0x04)
"""Matches TCP segments that have SYN set and RST clear."""
