"""Evaluates third-party nftables chains against sample packets, to predict whether they accept or drop them.

Matches on interface name, address, protocol, port and connection state are evaluated, and for the host's own packets
also the mark and the address type. The result of any other condition is unknown.
`Table.outcomes` evaluates the rules in order and follows both outcomes of an unknown condition.
`Table.has_accept_rule` ignores drop rules and only searches for an accept rule that is certain to match, because
administrators may drop some pod traffic on purpose.

All calls block. The numeric constants come from linux/netfilter/nf_tables.h.
"""

import errno
import socket
import struct
import sys
from collections.abc import Iterator, Mapping
from itertools import pairwise, takewhile
from typing import Final

from msgspec import Struct
from pyroute2.netlink.nfnetlink import NFNL_SUBSYS_NFTABLES
from pyroute2.netlink.nfnetlink import nftsocket as nft

from weavemesh.linux import claims
from weavemesh.linux.firewalls import rule_comments
from weavemesh.linux.firewalls.needed_packets import Packet
from weavemesh.linux.netlink.sockets import (
    NFGENMSG_BYTES,
    KernelError,
    NetlinkSocket,
    pack_attribute,
    raw_attributes,
    request,
)
from weavemesh.linux.nftables.expressions import NOT_EQUAL

_DROP, _ACCEPT, _GOTO, _RETURN = 0, 1, -4, -5
_ESTABLISHED, _NEW = 2, 8
_WITHOUT_EFFECT: Final = ("counter", "log", "comment")
_XT_CONNTRACK: Final = struct.Struct("=146xHHH")
"""Layout of the end of struct xt_conntrack_mtinfo3: match flags, invert flags and state mask."""
_XT_MARK: Final = struct.Struct("=II?")
"""Layout of struct xt_mark_mtinfo1: value, mask and whether the match is inverted."""
_XT_UNPUBLISHED: Final = _XT_MARK.pack(claims.PUBLISHED, claims.RELAYED_MARK.mask, True)
_XT_CONNMARK: Final = {1: struct.Struct("=4xI4xB"), 2: struct.Struct("=4xI6xB")}
"""Layout of each revision of struct xt_connmark_tginfo: the mask for the conntrack mark, and the mode."""
_RESTORE, _MARK = 2, 3  # XT_CONNMARK_RESTORE; NFT_CT_MARK and NFT_META_MARK
_XT_ADDRTYPE: Final = struct.Struct("=HHI")
"""Layout of struct xt_addrtype_info_v1: masks of source and destination types, and flags."""
_INVERT_DESTINATION: Final = 2
_UNICAST, _MULTICAST = 1, 5  # RTN_* (linux/rtnetlink.h)


class _Verdict(Struct, frozen=True):
    code: int
    chain: str = ""
    """The target chain of a `jump` or `goto` verdict. Empty for other verdicts."""


class _Expression(Struct, frozen=True):
    name: str
    attributes: Mapping[int, bytes]

    def number(self, kind: int) -> int:
        return int.from_bytes(self.attributes.get(kind, b""))

    @property
    def is_verdict_map(self) -> bool:
        return self.name == "lookup" and self.attributes.get(3) == bytes(4)

    def data(self, kind: int) -> bytes:
        return _nested(self.attributes.get(kind, b"")).get(1, b"")


class Rule(Struct, frozen=True):
    """An nftables rule as read from the kernel."""

    conditions: tuple[_Expression, ...]
    verdict: _Verdict | None
    userdata: bytes
    """The rule's user data, which contains its comment."""
    is_iptables: bool
    """True if the rule has an xtables match or target, which only iptables generates, or if it is one of ours that
    `rule_comments` has converted.
    """

    def compared_values(self) -> set[bytes]:
        """Return the constants that the rule compares against."""
        return {expression.data(3) for expression in self.conditions if expression.name == "cmp"}

    def range_limits(self) -> set[bytes]:
        """Return the first and last values of the ranges that the rule matches with a `range` expression."""
        return {expression.data(end) for expression in self.conditions if expression.name == "range" for end in (3, 4)}

    def restores_mark(self, bits: int) -> bool:
        """Return whether the rule copies some of these bits from the conntrack mark to the packet mark."""
        for target in self.conditions:
            if target.name == "target" and _text(target.attributes[1]) == "CONNMARK":
                mask, mode = _XT_CONNMARK[target.number(2)].unpack_from(target.attributes[3])
                return bool(mode == _RESTORE and mask & bits)
        # Only an expression that loads a value has the attribute 1, which is its destination register.
        keys = ((expression.name, expression.number(2), 1 in expression.attributes) for expression in self.conditions)
        return (("ct", _MARK, True), ("meta", _MARK, False)) in pairwise(keys)


RuleCache = dict[str | None, list[Rule]]
"""The rules of one table, by chain. None stands for all chains."""


class Table:
    """A read-only view of a third-party nftables table. Methods raise OSError if a netlink request fails."""

    def __init__(self, kernel: NetlinkSocket, family: int, name: str, *, cache: RuleCache | None = None) -> None:
        """Create the view. Views of the same table can share a `cache`, so that its rules are read only once."""
        self._kernel, self._family, self._name = kernel, family, name
        self._rules: RuleCache = {} if cache is None else cache

    def is_dormant(self) -> bool:
        """Return whether the table is dormant, in which case its chains see no packets."""
        return bool(int.from_bytes(self._get(nft.NFT_MSG_GETTABLE).get(2, b"")) & 1)

    def rules(self, chain: str | None = None) -> list[Rule]:
        """Return the rules of `chain`, or of all chains if it is None. The result is cached."""
        if chain not in self._rules:
            message = nft.nft_rule_msg()
            message["nfgen_family"] = self._family
            message["attrs"] = [("NFTA_RULE_TABLE", self._name), *([("NFTA_RULE_CHAIN", chain)] if chain else [])]
            replies = self._kernel.dump_raw(request("list", message, NFNL_SUBSYS_NFTABLES << 8 | nft.NFT_MSG_GETRULE))
            self._rules[chain] = [
                _rule(_nested(reply.content[NFGENMSG_BYTES:]), family=self._family) for reply in replies
            ]
        return self._rules[chain]

    def has_final_drop(self, chain: str) -> bool:
        """Return whether `chain`, or a chain that it jumps to unconditionally, has an unconditional drop rule."""
        rules = takewhile(lambda rule: rule.verdict != _Verdict(_RETURN), self.rules(chain))
        verdicts = (rule.verdict for rule in rules if rule.verdict and not rule.conditions)
        return any(
            self.has_final_drop(verdict.chain) if verdict.chain else verdict.code == _DROP for verdict in verdicts
        )

    def has_accept_rule(self, chain: str, packet: Packet) -> bool:
        """Return whether `chain`, or a chain that the packet is certain to jump to, has a rule that accepts it."""
        pending, seen = [chain], {chain}
        while pending:
            for rule in self.rules(pending.pop()):
                verdict, is_certain = self._verdict_for(rule, packet, passes=("limit", "objref"))
                if not is_certain:
                    continue
                if verdict == _Verdict(_ACCEPT):
                    return True
                if verdict and verdict.chain and verdict.chain not in seen:
                    seen.add(verdict.chain)
                    pending.append(verdict.chain)
        return False

    def accepts_port(self, port: int) -> bool:
        """Return whether an accept rule in any chain mentions `port`."""
        accepting = (rule for rule in self.rules() if rule.verdict == _Verdict(_ACCEPT))
        return any(port.to_bytes(2) in rule.compared_values() for rule in accepting)

    def jumps(self, chain: str, packet: Packet) -> Iterator[str]:
        """Yield the jump and goto targets of the rules in `chain` that are certain to match the packet."""
        for rule in self.rules(chain):
            verdict, is_certain = self._verdict_for(rule, packet)
            if verdict and verdict.chain and is_certain:
                yield verdict.chain

    def chain_for(self, verdict_map: str, key: bytes) -> str:
        """Return the chain that a verdict map selects for `key`, or an empty string if there is none."""
        element = self._element(verdict_map.encode() + b"\0", key)
        return _verdict(element).chain if element else ""

    def dropped_keys(self, verdict_map: str) -> Iterator[bytes]:
        """Yield the keys that a verdict map maps to `drop`."""
        message = nft.nft_set_elem_list_msg()
        message["nfgen_family"] = self._family
        message["attrs"] = [("NFTA_SET_ELEM_LIST_TABLE", self._name), ("NFTA_SET_ELEM_LIST_SET", verdict_map)]
        for reply in self._kernel.dump_raw(
            request("list", message, NFNL_SUBSYS_NFTABLES << 8 | nft.NFT_MSG_GETSETELEM)
        ):
            for _, content in raw_attributes(_nested(reply.content[NFGENMSG_BYTES:]).get(3, b"")):
                element = _nested(content)
                if _verdict(element[2]) == _Verdict(_DROP):
                    yield _nested(element[1])[1]

    def outcomes(self, chain: str, packet: Packet, *, policy_drops: bool) -> set[bool]:
        """Return the possible outcomes for a packet in a base chain: True for accepted, False for dropped."""
        codes = self._codes(chain, packet, {})
        return {not policy_drops if code == _RETURN else code == _ACCEPT for code in codes}

    def _codes(self, chain: str, packet: Packet, known: dict[str, set[int]]) -> set[int]:
        """Return the verdict codes with which the packet can leave `chain`. `known` caches results by chain."""
        if chain not in known:
            codes = known[chain] = set()
            for rule in self.rules(chain):
                verdict, is_certain = self._verdict_for(rule, packet)
                if verdict is None:
                    continue
                reached = self._codes(verdict.chain, packet, known) if verdict.chain else {verdict.code}
                continuing = {_RETURN} if verdict.chain and verdict.code != _GOTO else set()
                continuing |= reached - {_DROP, _ACCEPT, _RETURN}
                codes |= reached - continuing
                if is_certain and not reached & continuing:
                    break
            else:
                codes.add(_RETURN)
        return known[chain]

    def _verdict_for(self, rule: Rule, packet: Packet, *, passes: tuple[str, ...] = ()) -> tuple[_Verdict | None, bool]:
        """Return the rule's verdict for the packet (None if it does not match), and whether that result is certain.

        The result is uncertain if the rule has a condition that cannot be evaluated here. Each condition consists of an
        expression that loads a field and an expression that tests it. Expression types listed in `passes` are assumed
        to match.
        """
        value: bytes | None = None
        verdict, is_certain = rule.verdict, True
        for expression in rule.conditions:
            holds: bool | None = True
            match expression.name:
                case "meta" | "ct" | "payload" | "fib":
                    field = _field(expression, packet)
                    value = field if expression.number(1) == 1 else _concatenate(value, field)
                case "bitwise" if value is not None:
                    value = bytes(byte & mask for byte, mask in zip(value, expression.data(4), strict=False))
                case "cmp" | "range" if value is not None:
                    holds = _compare(expression, value)
                case "lookup" if value is not None:
                    element = self._element(expression.attributes[1], value)
                    # Netlink attribute 5 of a set lookup (NFTA_LOOKUP_FLAGS) holds the flag that inverts it (`!=`).
                    holds = (element is None) == bool(expression.number(5))
                    verdict = _verdict(element) if element and expression.is_verdict_map else verdict
                case "match":
                    holds = _iptables_match(expression, packet)
                case name if name not in passes:
                    value, holds = None, None
                    verdict = _Verdict(_ACCEPT) if expression.is_verdict_map else verdict
            if holds is False:
                return None, True
            is_certain &= bool(holds)
        return verdict, is_certain

    def _element(self, set_name: bytes, key: bytes) -> bytes | None:
        """Return the data of the set or map element with the given key, or None if there is no such element."""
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
        return _nested(reply.content[NFGENMSG_BYTES:])


def _field(load: _Expression, packet: Packet) -> bytes | None:
    """Return the field of `packet` that an nftables load expression reads, or None if `packet` does not specify it."""
    is_ipv4, protocol = packet.source.version == 4, b"" if packet.protocol is None else bytes([packet.protocol])
    if load.name == "ct":
        # Keys 0, 1 and 2 are the conntrack state, direction and status. A status of 0 means that no NAT applies.
        state = _ESTABLISHED if packet.is_reply else _NEW
        return {0: state.to_bytes(4, sys.byteorder), 1: bytes([packet.is_reply]), 2: bytes(4)}.get(load.number(2))
    if load.name == "fib":
        # Result 3 with flag 2 is `fib daddr type`.
        kind = _destination_type(packet) if (load.number(2), load.number(3)) == (3, 2) else None
        return None if kind is None else kind.to_bytes(4, sys.byteorder)
    if load.name == "meta":
        return {
            3: bytes(4) if packet.hook == "output" else None,
            4: _index(packet.in_interface),
            5: _index(packet.out_interface),
            6: packet.in_interface.encode().ljust(16, b"\0"),
            7: packet.out_interface.encode().ljust(16, b"\0"),
            15: bytes([nft.NFPROTO_IPV4 if is_ipv4 else nft.NFPROTO_IPV6]),
            16: protocol or None,
        }.get(load.number(2))
    # Header fields are keyed by header (1 for network, 2 for transport) and offset. nft merges loads of adjacent
    # fields, so a load at the source address or port may extend into the destination address or port.
    addresses = b"" if packet.has_any_address else packet.source.packed + packet.destination.packed
    ports = b"".join(port.to_bytes(2) for port in packet.ports or ())
    field = {
        (1, 9 if is_ipv4 else 6): protocol,
        (1, 12 if is_ipv4 else 8): addresses,
        (1, 16 if is_ipv4 else 24): addresses[len(addresses) // 2 :],
        (2, 0): ports,
        (2, 2): ports[2:],
    }.get((load.number(2), load.number(3)), b"")
    return field[: load.number(4)] if len(field) >= load.number(4) else None


def _destination_type(packet: Packet) -> int | None:
    """Return the route type of a destination to which the host itself sends, or None for other packets."""
    if packet.hook != "output" or packet.has_any_address:
        return None
    return _MULTICAST if packet.destination.is_multicast else _UNICAST


def _iptables_match(match: _Expression, packet: Packet) -> bool | None:
    """Evaluate the iptables matches `--ctstate`, `--mark` and `--dst-type`. Return None for any other."""
    name, settings = _text(match.attributes[1]), match.attributes.get(3, b"")
    if name == "mark" and match.number(2) == 1 and packet.hook == "output":
        value, _, is_inverted = _XT_MARK.unpack_from(settings)
        return bool((value == 0) != is_inverted)
    if name == "addrtype" and match.number(2) == 1 and (kind := _destination_type(packet)) is not None:
        sources, destinations, flags = _XT_ADDRTYPE.unpack_from(settings)
        return None if sources or flags & ~_INVERT_DESTINATION else bool(destinations & 1 << kind) != bool(flags)
    if name != "conntrack" or len(settings) < _XT_CONNTRACK.size:
        return None
    fields, inverted, states = _XT_CONNTRACK.unpack_from(settings)
    return bool(states & (_ESTABLISHED if packet.is_reply else _NEW)) != bool(inverted) if fields == 1 else None


def _index(interface: str) -> bytes:
    try:
        return socket.if_nametoindex(interface).to_bytes(4, sys.byteorder)
    except OSError:
        return bytes(4)


def _concatenate(first: bytes | None, second: bytes | None) -> bytes | None:
    """Concatenate two fields as in `ip saddr . udp dport`, padding each to four bytes. None if either is unknown."""
    if first is None or second is None:
        return None
    return b"".join(field + bytes(-len(field) % 4) for field in (first, second))


def _compare(test: _Expression, value: bytes) -> bool:
    operator, wanted = test.number(2), test.data(3)
    # If the rule's constant is shorter than the packet's field, only a prefix is compared, as in `iifname "wm*"`.
    value = value[: len(wanted)]
    if test.name == "range":
        return (wanted <= value <= test.data(4)) != bool(operator)
    return (value == wanted, value != wanted, value < wanted, value <= wanted, value > wanted, value >= wanted)[
        operator
    ]


def _rule(attributes: Mapping[int, bytes], *, family: int) -> Rule:
    expressions = list(_expressions(attributes.get(4, b"")))
    conditions: list[_Expression] = []
    verdict = None
    for expression in expressions:
        # An iptables match or target stores its name in attribute 1.
        name = _text(expression.attributes[1]) if expression.name in ("match", "target") else expression.name
        if name == "immediate" and expression.number(1) == 0:
            verdict = _verdict(expression.attributes[2])
        elif name in ("reject", "REJECT"):
            verdict = _Verdict(_DROP)
        elif name not in _WITHOUT_EFFECT:
            conditions.append(expression)
    names, userdata = {expression.name for expression in expressions}, attributes.get(7, b"")
    # iptables gives each rule a counter, which the rules in our remedies for `nft` lack.
    is_converted = userdata == rule_comments.USERDATA and "counter" in names and _text(attributes[1]) == "filter"
    is_converted &= family != nft.NFPROTO_INET
    is_iptables = is_converted or not names.isdisjoint(("match", "target"))
    return Rule(_without_published_mark(conditions), verdict, userdata, is_iptables)


def _without_published_mark(conditions: list[_Expression]) -> tuple[_Expression, ...]:
    """Remove a final test that a packet is not for a published port. Every sample passes it, whatever its mark."""
    match conditions:
        case [*rest, _Expression("match") as test] if test.attributes.get(3, b"").startswith(_XT_UNPUBLISHED):
            return tuple(rest)
        case [*rest, _Expression("meta"), _Expression("bitwise"), _Expression("cmp") as test] if test.number(
            2
        ) == NOT_EQUAL and test.data(3) == claims.PUBLISHED.to_bytes(4, sys.byteorder):
            return tuple(rest)
    return tuple(conditions)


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
