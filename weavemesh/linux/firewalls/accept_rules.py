"""Reads the nftables chains of other programs: does one drop by default, and has it an accept rule for a packet?

This is a search, not an evaluation. It ignores the order of rules, and rules that drop only certain packets. A rule
matches by interface name, address, protocol, port and connection state; a rule with any other condition does not match.
All calls block. The numbers are those of linux/netfilter/nf_tables.h.
"""

import errno
import socket
import sys
from collections.abc import Iterator, Mapping
from itertools import takewhile
from typing import Final

from msgspec import Struct
from pyroute2.netlink.nfnetlink import NFNL_SUBSYS_NFTABLES
from pyroute2.netlink.nfnetlink import nftsocket as nft

from weavemesh.linux.firewalls.needed_packets import Packet
from weavemesh.linux.netlink.sockets import KernelError, NetlinkSocket, pack_attribute, raw_attributes, request

_DROP, _ACCEPT, _RETURN = 0, 1, -5
_ESTABLISHED, _NEW = 2, 8
_HEADER_BYTES: Final = 4
"""struct nfgenmsg"""
_WITHOUT_EFFECT: Final = ("counter", "log", "comment")


class _Verdict(Struct, frozen=True):
    code: int
    chain: str = ""
    """The target of `jump` and `goto`."""


class _Expression(Struct, frozen=True):
    name: str
    attributes: Mapping[int, bytes]

    def number(self, kind: int) -> int:
        return int.from_bytes(self.attributes.get(kind, b""))

    def data(self, kind: int) -> bytes:
        return _nested(self.attributes.get(kind, b"")).get(1, b"")


class Rule(Struct, frozen=True):
    """A rule as the kernel lists it."""

    conditions: tuple[_Expression, ...]
    verdict: _Verdict | None
    userdata: bytes
    """Contains the comment."""
    is_of_iptables: bool
    """Whether it has an expression that only iptables writes."""

    def compared_values(self) -> set[bytes]:
        """The constants in its comparisons."""
        return {expression.data(3) for expression in self.conditions if expression.name == "cmp"}


class Table:
    """A table of another program. Its methods raise OSError."""

    def __init__(self, kernel: NetlinkSocket, family: int, name: str) -> None:
        self._kernel, self._family, self._name = kernel, family, name
        self._rules: dict[str | None, list[Rule]] = {}

    def is_dormant(self) -> bool:
        """Whether its chains see no packets."""
        return bool(int.from_bytes(self._get(nft.NFT_MSG_GETTABLE).get(2, b"")) & 1)

    def rules(self, chain: str | None = None) -> list[Rule]:
        """The rules of one chain, or of all chains."""
        if chain not in self._rules:
            message = nft.nft_rule_msg()
            message["nfgen_family"] = self._family
            message["attrs"] = [("NFTA_RULE_TABLE", self._name), *([("NFTA_RULE_CHAIN", chain)] if chain else [])]
            replies = self._kernel.dump_raw(request("list", message, NFNL_SUBSYS_NFTABLES << 8 | nft.NFT_MSG_GETRULE))
            self._rules[chain] = [_rule(_nested(reply.content[_HEADER_BYTES:])) for reply in replies]
        return self._rules[chain]

    def has_final_drop(self, chain: str) -> bool:
        """Whether a rule without conditions drops packets, here or in a chain to which such a rule jumps."""
        rules = takewhile(lambda rule: rule.verdict != _Verdict(_RETURN), self.rules(chain))
        verdicts = (rule.verdict for rule in rules if rule.verdict and not rule.conditions)
        return any(
            self.has_final_drop(verdict.chain) if verdict.chain else verdict.code == _DROP for verdict in verdicts
        )

    def has_accept_rule(self, chain: str, packet: Packet) -> bool:
        """Whether a rule accepts the packet, here or in a chain to which a matching rule jumps."""
        pending, seen = [chain], {chain}
        while pending:
            for rule in self.rules(pending.pop()):
                verdict = self._verdict_for(rule, packet)
                if verdict == _Verdict(_ACCEPT):
                    return True
                if verdict and verdict.chain and verdict.chain not in seen:
                    seen.add(verdict.chain)
                    pending.append(verdict.chain)
        return False

    def _verdict_for(self, rule: Rule, packet: Packet) -> _Verdict | None:
        """None if the rule does not match. A condition is one expression that loads a field and one that tests it."""
        value: bytes | None = None
        for expression in rule.conditions:
            match expression.name:
                case "meta" | "ct" | "payload" if expression.number(1) == 1:
                    value = _field(expression, packet)
                case "meta" | "ct" | "payload":
                    value = _concatenate(value, _field(expression, packet))
                case "bitwise" if value is not None:
                    value = bytes(byte & mask for byte, mask in zip(value, expression.data(4), strict=False))
                case "cmp" | "range" if value is not None and _compare(expression, value):
                    pass
                case "lookup" if value is not None:
                    element = self._element(expression.attributes[1], value)
                    if (element is None) != bool(expression.number(5)):  # the flag of `!=`
                        return None
                    if element and expression.attributes.get(3) == bytes(4):  # a verdict map
                        return _verdict(element)
                case "limit" | "objref":  # objref: a named counter or limit
                    pass
                case _:
                    return None
        return rule.verdict

    def _element(self, set_name: bytes, key: bytes) -> bytes | None:
        """The data of an element of a set or map. None if there is no such element."""
        elements = pack_attribute(1, pack_attribute(1, pack_attribute(1, key)))
        try:
            reply = self._get(nft.NFT_MSG_GETSETELEM, pack_attribute(2, set_name) + pack_attribute(3, elements))
        except KernelError as error:
            if error.errno != errno.ENOENT:
                raise
            return None
        return _nested(_nested(reply[3])[1]).get(2, b"")

    def _get(self, kind: int, attributes: bytes = b"") -> dict[int, bytes]:
        table = pack_attribute(1, self._name.encode(errors="surrogateescape") + b"\0")
        reply = self._kernel.ask_raw(
            NFNL_SUBSYS_NFTABLES << 8 | kind, bytes([self._family, 0, 0, 0]) + table + attributes
        )
        return _nested(reply.content[_HEADER_BYTES:])


def _field(load: _Expression, packet: Packet) -> bytes | None:
    """The field of the packet that the expression loads. None for other fields."""
    is_ipv4, protocol = packet.source.version == 4, bytes([packet.protocol])
    if load.name == "ct":
        state = _ESTABLISHED if packet.is_reply else _NEW
        return state.to_bytes(4, sys.byteorder) if load.number(2) == 0 else None
    if load.name == "meta":
        return {
            4: _index(packet.in_interface),
            5: _index(packet.out_interface),
            6: packet.in_interface.encode().ljust(16, b"\0"),
            7: packet.out_interface.encode().ljust(16, b"\0"),
            15: bytes([nft.NFPROTO_IPV4 if is_ipv4 else nft.NFPROTO_IPV6]),
            16: protocol,
        }.get(load.number(2))
    # By header (network or transport) and offset. nft loads adjacent fields together.
    addresses, ports = (
        packet.source.packed + packet.destination.packed,
        b"".join(port.to_bytes(2) for port in packet.ports),
    )
    field = {
        (1, 9 if is_ipv4 else 6): protocol,
        (1, 12 if is_ipv4 else 8): addresses,
        (1, 16 if is_ipv4 else 24): packet.destination.packed,
        (2, 0): ports,
        (2, 2): ports[2:],
    }.get((load.number(2), load.number(3)), b"")
    return field[: load.number(4)] if len(field) >= load.number(4) else None


def _index(interface: str) -> bytes:
    try:
        return socket.if_nametoindex(interface).to_bytes(4, sys.byteorder)
    except OSError:
        return bytes(4)


def _concatenate(first: bytes | None, second: bytes | None) -> bytes | None:
    """As in `ip saddr . udp dport`: each field is padded to four bytes."""
    if first is None or second is None:
        return None
    return b"".join(field + bytes(-len(field) % 4) for field in (first, second))


def _compare(test: _Expression, value: bytes) -> bool:
    operator, wanted = test.number(2), test.data(3)
    value = value[: len(wanted)]  # a prefix, as in `iifname "wm*"`
    if test.name == "range":
        return (wanted <= value <= test.data(4)) != bool(operator)
    return (value == wanted, value != wanted, value < wanted, value <= wanted, value > wanted, value >= wanted)[
        operator
    ]


def _rule(attributes: Mapping[int, bytes]) -> Rule:
    expressions = list(_expressions(attributes.get(4, b"")))
    conditions: list[_Expression] = []
    verdict = None
    for expression in expressions:
        # The matches and targets of iptables have their names in the first attribute.
        name = _text(expression.attributes[1]) if expression.name in ("match", "target") else expression.name
        if name == "immediate" and expression.number(1) == 0:
            verdict = _verdict(expression.attributes[2])
        elif name in ("reject", "REJECT"):
            verdict = _Verdict(_DROP)
        elif name not in _WITHOUT_EFFECT:
            conditions.append(expression)
    is_of_iptables = any(expression.name in ("match", "target") for expression in expressions)
    return Rule(tuple(conditions), verdict, attributes.get(7, b""), is_of_iptables)


def _expressions(content: bytes) -> Iterator[_Expression]:
    for _, element in raw_attributes(content):
        attributes = _nested(element)
        yield _Expression(_text(attributes[1]), _nested(attributes.get(2, b"")))


def _verdict(data: bytes) -> _Verdict:
    verdict = _nested(_nested(data)[2])
    return _Verdict(int.from_bytes(verdict[1], signed=True), _text(verdict.get(2, b"")))


def _nested(content: bytes | memoryview) -> dict[int, bytes]:
    return dict(raw_attributes(content))


def _text(content: bytes) -> str:
    return content.rstrip(b"\0").decode(errors="surrogateescape")
