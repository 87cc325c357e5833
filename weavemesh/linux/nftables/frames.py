"""Matches and statements for tables of the `netdev` family. This module does no I/O.

Rules in this family see Ethernet frames before connection tracking and defragmentation. They determine the IP version
from the EtherType, so the address matches in `weavemesh.linux.nftables.rules` do not work in them.
"""

from collections.abc import Mapping
from typing import Final, Literal

from pyroute2.netlink.nfnetlink.nftsocket import Meta

from weavemesh.base.types import IPNetwork
from weavemesh.linux.nftables import expressions as expr
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.expressions import Expression
from weavemesh.linux.nftables.rules import Part

End = Literal["saddr", "daddr"]

ETHER_TYPES: Final = {4: b"\x08\x00", 6: b"\x86\xdd"}
"""The EtherType for each IP version."""
ADDRESS_TYPES: Final = {4: nft.IPV4_ADDR, 6: nft.IPV6_ADDR}
_FRAME, _PACKET, _TRANSPORT = 0, 1, 2
_OFFSETS: Final[Mapping[End, Mapping[int, int]]] = {"saddr": {4: 12, 6: 8}, "daddr": {4: 16, 6: 24}}
_FRAGMENT_HEADER: Final = 44
_FRAGMENT_OFFSET: Final = {4: b"\x1f\xff", 6: b"\xff\xf8"}
_MORE_FRAGMENTS: Final = {4: b"\x20\x00", 6: b"\x00\x01"}
_DATAGRAM_S: Final = 2
"""How long an nftables set remembers a fragmented datagram, so that its later fragments can be matched. It can be
short, because fragments arrive back to back.
"""
_BROADCAST, _MULTICAST = 1, 2  # linux/if_packet.h


def _read(base: int, offset: int, size: int, register: int = expr.REGISTER) -> Expression:
    return Expression("payload", {"DREG": register, "BASE": base, "OFFSET": offset, "LEN": size})


def _write_frame(offset: int, size: int) -> Expression:
    return Expression("payload", {"SREG": expr.REGISTER, "BASE": _FRAME, "OFFSET": offset, "LEN": size})


def _read_address(end: End, version: int, register: int = expr.REGISTER) -> Expression:
    return _read(_PACKET, _OFFSETS[end][version], ADDRESS_TYPES[version].size, register)


def _read_fragment_header(offset: int, size: int, register: int = expr.REGISTER) -> Expression:
    return Expression("exthdr", {"DREG": register, "TYPE": _FRAGMENT_HEADER, "OFFSET": offset, "LEN": size})


def is_version(version: int) -> Part:
    """Match IPv4 or IPv6 frames: `meta protocol ip`."""
    return nft.ethertype(int.from_bytes(ETHER_TYPES[version]))


def address(end: End, network: IPNetwork) -> Part:
    """Match packets whose source or destination address is in `network`: `ip saddr NETWORK`."""
    masks = (expr.masked(network.netmask.packed),) if network.num_addresses > 1 else ()
    return *is_version(network.version), _read_address(end, network.version), *masks, expr.compare(network[0].packed)


def address_in(end: End, version: int, name: str) -> Part:
    """Match packets whose source or destination address is in a set: `ip saddr @NAME`."""
    return *is_version(version), _read_address(end, version), expr.lookup(name, is_map=False)


def addresses_in(pairs: nft.Map) -> Part:
    """Match packets whose (source, destination) address pair is in a set: `ip saddr . ip daddr @NAME`."""
    version = 4 if pairs.key[0] == nft.IPV4_ADDR else 6
    both = _read_address("saddr", version), _read_address("daddr", version, expr.REGISTER + pairs.key[0].size // 4)
    return *is_version(version), *both, expr.lookup(pairs.name, is_map=False)


def dport(ports: range) -> Part:
    """Match a range of destination ports: `udp dport 80-89`. Must follow `l4proto`."""
    return nft.match("th dport", ports if len(ports) > 1 else ports[0])


def icmpv6_type(kind: int) -> Part:
    """Match an ICMPv6 message type: `icmpv6 type KIND`."""
    return *is_version(6), *nft.l4proto("icmpv6"), _read(_TRANSPORT, 0, 1), expr.compare(bytes([kind]))


def is_longer(size_bytes: int) -> Part:
    """Match IP packets longer than `size_bytes`, excluding the Ethernet header: `meta length > SIZE`."""
    to_network = {"SREG": expr.REGISTER, "DREG": expr.REGISTER, "OP": 1, "LEN": 4, "SIZE": 4}
    length = expr.load("meta", Meta.NFT_META_LEN), Expression("byteorder", to_network)
    return *length, expr.compare(size_bytes.to_bytes(4), expr.GREATER)


def has_ether_saddr_bits(bits: bytes) -> Part:
    """Match frames whose source MAC address has all of `bits` set: `ether saddr & BITS == BITS`."""
    # Some versions of `nft` list this mask in a form that they cannot load.
    return nft.unsaved((_read(_FRAME, 6, 6), expr.masked(bits), expr.compare(bits)))


def set_ether(*, daddr: bytes, saddr: bytes) -> Part:
    """Overwrite both MAC addresses of the frame: `ether daddr set … ether saddr set …`."""
    return expr.constant(daddr), _write_frame(0, 6), expr.constant(saddr), _write_frame(6, 6)


def set_ether_of_group(version: int) -> Part:
    """Set the destination MAC address to that of the packet's multicast group (RFC 1112 §6.4, RFC 2464 §7)."""
    start, mask = (b"\x01\x00\x5e", b"\x7f\xff\xff") if version == 4 else (b"\x33\x33", b"\xff\xff\xff\xff")
    last = _OFFSETS["daddr"][version] + ADDRESS_TYPES[version].size - len(mask)
    rest = _read(_PACKET, last, len(mask)), expr.masked(mask), _write_frame(len(start), len(mask))
    return *is_version(version), expr.constant(start), _write_frame(0, len(start)), *rest


def set_mark(value: int) -> Part:
    """Set the packet mark: `meta mark set VALUE`."""
    return expr.constant(expr.number(value)), Expression("meta", {"KEY": Meta.NFT_META_MARK, "SREG": expr.REGISTER})


def has_mark(value: int) -> Part:
    """Match the packet mark: `meta mark VALUE`."""
    return expr.load("meta", Meta.NFT_META_MARK), expr.compare(expr.number(value))


def mark_vmap(name: str) -> Part:
    """Look up the packet mark in a verdict map: `meta mark vmap @NAME`."""
    return expr.load("meta", Meta.NFT_META_MARK), expr.lookup(name, register=0)


def mark_and_dport_in(name: str) -> Part:
    """Match the mark and destination port against a set: `meta mark . udp dport @NAME`. Must follow `l4proto`."""
    port = _read(_TRANSPORT, 2, 2, expr.REGISTER + 1)
    return expr.load("meta", Meta.NFT_META_MARK), port, expr.lookup(name, is_map=False)


IS_MULTICAST: Final[Part] = expr.load("meta", Meta.NFT_META_PKTTYPE), expr.compare(bytes([_MULTICAST]))
"""Matches multicast frames: `meta pkttype multicast`."""
SET_BROADCAST: Final[Part] = (
    expr.constant(bytes([_BROADCAST])),
    Expression("meta", {"KEY": Meta.NFT_META_PKTTYPE, "SREG": expr.REGISTER}),
)
"""The statement `meta pkttype set broadcast`. The next interface to receive the frame recomputes its packet type."""


# -- fragments: only the first fragment of a datagram contains the ports --------------------------------


def is_later_fragment(version: int) -> Part:
    """Match all fragments of a datagram except the first: `ip frag-off & 0x1fff != 0`."""
    return _has_fragment_bits(version, _FRAGMENT_OFFSET[version])


def is_whole_ipv6() -> Part:
    """Match unfragmented IPv6 packets: `exthdr frag missing`."""
    is_present = {**_read_fragment_header(0, 1).attributes, "FLAGS": ["NFT_EXTHDR_F_PRESENT"]}
    return *is_version(6), Expression("exthdr", is_present), expr.compare(bytes(1))


def datagrams(name: str, version: int) -> nft.Map:
    """Return the dynamic set in which `note_datagram` records fragmented datagrams."""
    # The set's key includes the IP identification field, declared here with an unrelated nftables type of the same
    # size. IPv4 identification values are unique only per protocol (RFC 791), so the IPv4 key also includes the
    # protocol.
    identification = (nft.INET_SERVICE, nft.INET_PROTO) if version == 4 else (nft.MARK,)
    key = nft.MARK, ADDRESS_TYPES[version], ADDRESS_TYPES[version], *identification
    return nft.Map(name, key, None, timeout_s=_DATAGRAM_S)


def note_datagram(version: int, name: str) -> Part:
    """If a packet has the "more fragments" flag, record its datagram and its mark in the set `name`.

    This lets `datagram_in` recognise the later fragments, which carry no ports.
    """
    update = Expression("dynset", {"SET_NAME": name, "OP": 1, "SREG_KEY": expr.REGISTER})
    return *_has_fragment_bits(version, _MORE_FRAGMENTS[version]), *_read_datagram(version), update


def datagram_in(version: int, name: str) -> Part:
    """Match fragments of a datagram that `note_datagram` has recorded in the set `name`.

    In a rule, place this after `is_later_fragment`, because it does not check the IP version itself.
    """
    return *_read_datagram(version), expr.lookup(name, is_map=False)


def _has_fragment_bits(version: int, bits: bytes) -> Part:
    field = _read(_PACKET, 6, 2) if version == 4 else _read_fragment_header(2, 2)
    return *is_version(version), field, expr.masked(bits), expr.compare(bytes(2), expr.NOT_EQUAL)


def _read_datagram(version: int) -> Part:
    source, words = expr.REGISTER + 1, ADDRESS_TYPES[version].size // 4
    last = source + 2 * words
    of_ipv4 = _read(_PACKET, 4, 2, last), _read(_PACKET, 9, 1, last + 1)
    key = (
        expr.load("meta", Meta.NFT_META_MARK),
        _read_address("saddr", version, source),
        _read_address("daddr", version, source + words),
        *(of_ipv4 if version == 4 else (_read_fragment_header(4, 4, last),)),
    )
    # `nft` has no type for the identification field, so it cannot load a rule that uses this key.
    return nft.unsaved(key)
