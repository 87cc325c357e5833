"""Finds out whether a chain of another program drops a certain packet, by evaluating its rules. Blocking.

Not all conditions can be decided here, such as rate limits and most matches of iptables. A rule with such a condition
counts if it accepts the packet, and not if it drops it. So a packet is only reported as dropped if that is certain.
The numbers are those of linux/netfilter/nf_tables.h.
"""

import errno
import socket
import struct
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final, Literal

from msgspec import Struct
from pyroute2.netlink.nfnetlink import NFNL_SUBSYS_NFTABLES
from pyroute2.netlink.nfnetlink import nftsocket as nft

from weavemesh.base.types import IPAddress
from weavemesh.linux.netlink.sockets import KernelError, NetlinkSocket, pack_attribute, raw_attributes, request

Drop = Literal["all", "some"]
"""all: by the policy of the chain, or by a rule without conditions. some: by a rule with conditions."""

_DROP, _ACCEPT, _JUMP, _GOTO, _RETURN = 0, 1, -3, -4, -5
_ESTABLISHED, _NEW = 2, 8
_WRITTEN_AS_STATE: Final = 1 << 13
"""XT_CONNTRACK_STATE_ALIAS: iptables has made this match from `-m state`."""
_HEADER_BYTES: Final = 4
"""struct nfgenmsg"""
_CATCH_ALL: Final = pack_attribute(3, (2).to_bytes(4))
"""The element `*`, since Linux 5.13."""
_WITHOUT_EFFECT: Final = frozenset({"counter", "log", "notrack", "flow_offload", "last"})


class Packet(Struct, frozen=True, kw_only=True):
    """A packet as a chain sees it."""

    source: IPAddress
    destination: IPAddress
    protocol: int = socket.IPPROTO_UDP
    ports: tuple[int, int]
    """Of source and destination."""
    interfaces: tuple[str | None, str | None]
    """Where it comes from and where it goes. Empty for this host itself, None if that is unknown."""
    is_answer: bool = False


class _Expression(Struct, frozen=True):
    name: str
    attributes: Mapping[int, bytes]

    def number(self, kind: int) -> int:
        return int.from_bytes(self.attributes.get(kind, b""))

    def value(self, kind: int) -> bytes:
        """The content of an attribute of the type nft_data. Empty for a verdict."""
        return _nested(self.attributes.get(kind, b"")).get(1, b"")


class Rule(Struct, frozen=True):
    """A rule as the kernel has it."""

    expressions: tuple[_Expression, ...]
    userdata: bytes
    """Contains its comment."""

    @property
    def is_of_iptables(self) -> bool:
        """Whether it has a part that only iptables writes."""
        return any(expression.name in ("match", "target") for expression in self.expressions)


class _Verdict(Struct, frozen=True):
    code: int
    chain: str = ""


class Table:
    """Reads as much of a table as the packets need. Its methods raise OSError."""

    def __init__(self, kernel: NetlinkSocket, family: int, name: str) -> None:
        self._kernel, self._family, self._name = kernel, family, name
        self._rules: dict[str, list[Rule]] = {}

    def is_dormant(self) -> bool:
        """Whether its chains see no packets."""
        flags = self._ask(nft.NFT_MSG_GETTABLE, pack_attribute(1, _text(self._name))).get(2, b"")
        return bool(int.from_bytes(flags) & 1)

    def rules(self, chain: str) -> list[Rule]:
        """The rules of a chain."""
        if chain not in self._rules:
            message = nft.nft_rule_msg()
            message["nfgen_family"] = self._family
            message["attrs"] = [("NFTA_RULE_TABLE", self._name), ("NFTA_RULE_CHAIN", chain)]
            answers = self._kernel.dump_raw(request("list", message, NFNL_SUBSYS_NFTABLES << 8 | nft.NFT_MSG_GETRULE))
            self._rules[chain] = [_rule(_nested(answer.content[_HEADER_BYTES:])) for answer in answers]
        return self._rules[chain]

    def drops(self, chain: str, packet: Packet, *, policy_drops: bool) -> Drop | None:
        """How this base chain drops the packet. None if it does not."""
        result = self._run(chain, packet, {})
        return None if result == "accept" else result or ("all" if policy_drops else None)

    def element(self, name: str, registers: bytes) -> bytes | None:
        """The data of the element of a set or map whose key is in these registers. None if there is no such element."""
        which = pack_attribute(1, _text(self._name)) + pack_attribute(2, _text(name))
        key = pack_attribute(1, pack_attribute(1, registers[: self.key_bytes(name)]))
        for element in (key, _CATCH_ALL):
            try:
                answer = self._ask(nft.NFT_MSG_GETSETELEM, which + pack_attribute(3, pack_attribute(1, element)))
            except KernelError as error:
                if error.errno != errno.ENOENT and element is key:
                    raise
            else:
                return _nested(_nested(answer[3])[1]).get(2, b"")
        return None

    def key_bytes(self, name: str) -> int:
        """The length of the keys of a set or map."""
        which = pack_attribute(1, _text(self._name)) + pack_attribute(2, _text(name))
        return int.from_bytes(self._ask(nft.NFT_MSG_GETSET, which)[5])

    def _ask(self, kind: int, attributes: bytes) -> dict[int, bytes]:
        answer = self._kernel.ask_raw(NFNL_SUBSYS_NFTABLES << 8 | kind, bytes([self._family, 0, 0, 0]) + attributes)
        return _nested(answer.content[_HEADER_BYTES:])

    def _run(self, chain: str, packet: Packet, results: dict[str, "_Result"]) -> "_Result":
        """`results` has those of the chains that were evaluated before. The kernel allows no loops."""
        if chain not in results:
            results[chain] = None
            results[chain] = next(self._results(chain, packet, results), None)
        return results[chain]

    def _results(self, chain: str, packet: Packet, results: dict[str, "_Result"]) -> Iterator["_Result"]:
        for rule in self.rules(chain):
            match = _Match(self, packet)
            verdict = match.verdict(rule)
            if verdict is None:
                continue
            result: _Result = "accept" if verdict.code == _ACCEPT else "all" if verdict.code == _DROP else None
            if verdict.code in (_JUMP, _GOTO):
                result = self._run(verdict.chain, packet, results)
            if result == "accept" or verdict.code == _RETURN:
                yield result
            elif match.is_certain and (result or verdict.code == _GOTO):
                yield "some" if result and match.has_conditions else result


_Result = Drop | Literal["accept"] | None
"""None: the chain does not decide."""


class _Match:
    """Evaluates one rule for one packet."""

    def __init__(self, table: Table, packet: Packet) -> None:
        self._table, self._packet = table, packet
        self._registers = bytearray(80)
        self._unknown: set[int] = set()
        """The offsets of the bytes in the registers whose values are unknown."""
        self.has_conditions = False
        """Other than the state of the connection."""
        self.is_certain = True

    def verdict(self, rule: Rule) -> _Verdict | None:
        """None if a condition is false, or if the rule has no verdict."""
        for expression in rule.expressions:
            if (final := _verdict_of(expression)) is not None:
                return final
            if expression.name == "lookup" and expression.attributes.get(3) == bytes(4):
                return self._look_up_verdict(expression)
            self.has_conditions |= expression.name in ("meta", "payload", "fib")
            if expression.name in ("cmp", "range", "lookup", "match"):
                holds = self._holds(expression)
                self.is_certain &= holds is not None
                if holds is False:
                    return None
            elif not (self._load(expression) or expression.name in _WITHOUT_EFFECT):
                self.is_certain = False
                self._unknown = set(range(len(self._registers)))
        return None

    def _load(self, expression: _Expression) -> bool:
        """Perform an expression that writes a register. False if it is none."""
        match expression.name:
            case "meta" | "ct" | "payload" if 1 not in expression.attributes:
                pass  # it changes the packet or its marks
            case "meta":
                self._write(expression.number(1), _meta(self._packet, expression.number(2)))
            case "ct":
                self._write(expression.number(1), _conntrack(self._packet, expression.number(2)))
            case "payload":
                header = _headers(self._packet).get(expression.number(2))
                size, offset = expression.number(4), expression.number(3)
                self._write(expression.number(1), header and header[offset : offset + size].ljust(size, b"\0"))
            case "fib":
                self._write(
                    expression.number(1),
                    _address_type(self._packet, expression.number(3)) if expression.number(2) == 3 else None,
                )
            case "immediate":
                self._write(expression.number(1), expression.value(2))
            case "bitwise":
                value, mask, flip = (
                    self._read(expression.number(1), expression.number(3)),
                    expression.value(4),
                    expression.value(5),
                )
                result = bytes(a & b ^ c for a, b, c in zip(value, mask, flip, strict=True)) if value and mask else None
                self._write(expression.number(2), result)
            case _:
                return False
        return True

    def _holds(self, expression: _Expression) -> bool | None:
        """None if that is unknown."""
        if expression.name == "match":
            return _iptables_match(expression, self._packet)
        if expression.name == "lookup":
            key = self._key(expression)
            if 3 in expression.attributes:  # a map, whose value goes to a register
                self._write(expression.number(3), None)
                return None
            if key is None:
                return None
            return (self._table.element(_name(expression.attributes[1]), key) is None) == bool(expression.number(5) & 1)
        wanted = expression.value(3)
        value = self._read(expression.number(1), len(wanted))
        if value is None:
            return None
        if expression.name == "range":
            return (wanted <= value <= expression.value(4)) != bool(expression.number(2))
        outcomes = (value == wanted, value != wanted, value < wanted, value <= wanted, value > wanted, value >= wanted)
        return outcomes[expression.number(2)]

    def _look_up_verdict(self, expression: _Expression) -> _Verdict | None:
        key = self._key(expression)
        if key is None:
            return _Verdict(_ACCEPT)
        data = self._table.element(_name(expression.attributes[1]), key)
        return None if data is None else _verdict_in(data)

    def _key(self, lookup: _Expression) -> bytes | None:
        return self._read(lookup.number(2), self._table.key_bytes(_name(lookup.attributes[1])))

    def _write(self, register: int, value: bytes | None) -> None:
        start = _offset(register)
        if value is None:
            self._unknown.update(range(start, start + 16))
        else:
            value += bytes(-len(value) % 4)
            self._registers[start : start + len(value)] = value
            self._unknown.difference_update(range(start, start + len(value)))

    def _read(self, register: int, size: int) -> bytes | None:
        start = _offset(register)
        is_known = self._unknown.isdisjoint(range(start, start + size))
        return bytes(self._registers[start : start + size]) if is_known else None


def _offset(register: int) -> int:
    """Registers 1 to 4 have 16 bytes. Those from 8 on have 4 bytes of the same memory."""
    return register * 16 if register < 8 else (register - 4) * 4


def _verdict_of(expression: _Expression) -> _Verdict | None:
    if expression.name == "immediate" and expression.number(1) == 0:
        return _verdict_in(expression.attributes[2])
    if expression.name == "reject" or (expression.name == "target" and expression.attributes.get(1) == _text("REJECT")):
        return _Verdict(_DROP)
    return _Verdict(_ACCEPT) if expression.name == "queue" else None


def _verdict_in(data: bytes) -> _Verdict:
    verdict = _nested(_nested(data)[2])
    return _Verdict(int.from_bytes(verdict[1], signed=True), _name(verdict.get(2, b"")))


def _meta(packet: Packet, key: int) -> bytes | None:
    if key in (4, 5, 6, 7):  # iif, oif, iifname, oifname
        name = packet.interfaces[key % 2]
        return None if name is None else name.encode().ljust(16, b"\0") if key >= 6 else _native(_index(name))
    is_ipv4 = packet.source.version == 4
    return {
        1: (0x0800 if is_ipv4 else 0x86DD).to_bytes(2),  # protocol
        3: _native(0),  # mark
        15: bytes([nft.NFPROTO_IPV4 if is_ipv4 else nft.NFPROTO_IPV6]),
        16: bytes([packet.protocol]),
        19: bytes([socket.PACKET_HOST]),
        21: _native(0),  # iifgroup
    }.get(key)


def _index(interface: str) -> int:
    """Pods' interfaces come and go, so no rule has their index."""
    with suppress(OSError):
        return socket.if_nametoindex(interface) if interface else 0
    return 0x7FFFFFFF


def _conntrack(packet: Packet, key: int) -> bytes | None:
    seen_reply_and_confirmed = 10
    return {
        0: _native(_ESTABLISHED if packet.is_answer else _NEW),
        1: bytes([packet.is_answer]),  # direction
        2: _native(seen_reply_and_confirmed if packet.is_answer else 0),
        3: _native(0),  # mark
    }.get(key)


def _iptables_match(expression: _Expression, packet: Packet) -> bool | None:
    """None if that is unknown."""
    name = _name(expression.attributes[1])
    state = _ESTABLISHED if packet.is_answer else _NEW
    if name == "conntrack" and expression.number(2) >= 2:
        tested, inverted, states = struct.unpack_from(
            "=HHH", expression.attributes[3], 146
        )  # struct xt_conntrack_mtinfo2
        if tested & ~_WRITTEN_AS_STATE == 1:  # only the state
            return bool(states & state) != bool(inverted)
    return name == "comment" or None


def _address_type(packet: Packet, flags: int) -> bytes:
    unicast, local = 1, 2
    is_destination = bool(flags & 2)
    return _native(local if packet.interfaces[is_destination] == "" else unicast)


def _headers(packet: Packet) -> dict[int, bytes]:
    """Those of the link, the network and the transport. A TCP segment has the flag SYN, and ACK in an answer."""
    addresses = packet.source.packed + packet.destination.packed
    if packet.source.version == 4:
        network = struct.pack("!BxH4xBB2x", 0x45, 60, 64, packet.protocol)
    else:
        network = struct.pack("!B3xHBB", 0x60, 40, packet.protocol, 64)
    transport = struct.pack("!HHH6xBB", *packet.ports, 40, 0x50, 0x12 if packet.is_answer else 0x02)
    return {0: bytes(12) + (_meta(packet, 1) or b""), 1: network + addresses, 2: transport}


def _rule(attributes: Mapping[int, bytes]) -> Rule:
    elements = (_nested(content) for _, content in raw_attributes(attributes.get(4, b"")))
    expressions = (_Expression(_name(element[1]), _nested(element.get(2, b""))) for element in elements)
    return Rule(tuple(expressions), attributes.get(7, b""))


def _nested(content: bytes | memoryview) -> dict[int, bytes]:
    return dict(raw_attributes(content))


def _native(number: int) -> bytes:
    return number.to_bytes(4, sys.byteorder)


def _text(name: str) -> bytes:
    return name.encode(errors="surrogateescape") + b"\0"


def _name(content: bytes) -> str:
    return content.rstrip(b"\0").decode(errors="surrogateescape")
