"""Reads and patches ordinary DNS messages as bytes, in a few percent of dnspython's time. This module does no I/O."""

import re
import struct
from typing import Final, NamedTuple

import dns.exception
import dns.name
from dns.rdatatype import RdataType

from weavemesh.containers.dns.wire import Question, text_of
from weavemesh.containers.dns.zone import PAYLOAD_BYTES

HEADER_BYTES: Final = 12
_QUERY: Final = re.compile(
    # The header has no flags but RD, AD and CD, one question, and at most one additional record.
    rb"..[\0\x01][\0\x10\x20\x30]\0\x01\0{5}(?:\0|(\x01))"
    # The question has the class IN and no meta type.
    rb"([^\0]{2,254})\0\0([^\x29\x80-\xff])\0\x01"
    # The additional record is an OPT record of version 0.
    rb"(?(1)\0\0\x29(..)\0\0([\0\x80])\0(..)(.*))",
    re.DOTALL,
)
_LABEL: Final = re.compile(rb"[a-z0-9_-]{1,63}")
_HEADER: Final = struct.Struct("!2x5H")
_RECORD: Final = struct.Struct("!H2xIH")
_OPT: Final = struct.Struct("!xHH2xc3x")


class PlainQuery(NamedTuple):
    """An ordinary query."""

    wire: bytes
    question: Question
    end: int
    """The offset after the question."""
    forwarded: bytes
    """The query to send upstream, without an ID. It has all that affects the response, so it is the cache key."""
    size_max: int


class Layout(NamedTuple):
    """What is needed to cache an ordinary response and to pass it on."""

    ttls: list[tuple[int, int]]
    """The offset and the value of each TTL."""
    end: int
    """The offset of the OPT record, or else the length."""
    aliases: dict[str, str]
    lifetime_s: int
    """How long it may be cached. It is 0 for a negative response without an SOA record (RFC 2308 §5)."""


def read_query(wire: bytes) -> PlainQuery | None:
    """Parse a query. Return None if anything about it is unusual."""
    if (match := _QUERY.fullmatch(wire)) is None:
        return None
    has_edns, name, kind, payload, dnssec_ok, options_size, options = match.groups()
    name, labels, at, end = name.lower(), [], 0, match.end(3) + 2
    while at < len(name):
        labels.append(name[at + 1 : (at := at + 1 + name[at])])
    if at > len(name) or not all(map(_LABEL.fullmatch, labels)):
        return None
    forwarded, size_max = wire[2:HEADER_BYTES] + name + wire[end - 5 : end], 512
    if has_edns:
        if int.from_bytes(options_size) != len(options):
            return None
        forwarded += _OPT.pack(RdataType.OPT, PAYLOAD_BYTES, dnssec_ok)
        size_max = max(size_max, min(int.from_bytes(payload), PAYLOAD_BYTES))
    return PlainQuery(wire, Question(b".".join(labels).decode(), kind[0], bool(has_edns)), end, forwarded, size_max)


def read_layout(query: bytes, wire: bytes) -> Layout | None:
    """Parse a complete NOERROR or NXDOMAIN response with the ID and question of `query`, or else return None."""
    try:
        flags, questions, *counts = _HEADER.unpack_from(wire)
        at = _skip_name(query, HEADER_BYTES) + 4
        is_ours = wire[:2] == query[:2] and questions == 1 and wire[HEADER_BYTES:at] == query[HEADER_BYTES:at]
        return _read_records(wire, at, *counts) if is_ours and flags & 0xFA0F in (0x8000, 0x8003) else None
    except (IndexError, struct.error, dns.exception.DNSException):
        return None


def _read_records(wire: bytes, at: int, answers: int, authorities: int, additionals: int) -> Layout | None:
    asked, count, end = int.from_bytes(wire[at - 4 : at - 2]), answers + authorities + additionals, len(wire)
    ttls, aliases, limits_s = [], {}, []
    for index in range(count):
        owner, data = at, _skip_name(wire, at) + _RECORD.size
        kind, ttl_s, size = _RECORD.unpack_from(wire, data - _RECORD.size)
        at = data + size
        if kind == RdataType.OPT and additionals and index == count - 1 and not ttl_s >> 16:
            end = owner
        elif kind in (RdataType.OPT, RdataType.TSIG) or ttl_s >> 31:
            return None
        else:
            ttls.append((data - 6, ttl_s))
        if index < answers and kind == RdataType.CNAME:
            aliases[text_of(dns.name.from_wire(wire, owner)[0])] = text_of(dns.name.from_wire(wire, data)[0])
        if index < answers and asked in (kind, RdataType.ANY):
            limits_s.append(ttl_s)
        elif answers <= index < answers + authorities and kind == RdataType.SOA:
            limits_s.append(int.from_bytes(wire[at - 4 : at]))
    lifetime_s = min(limits_s + [ttl_s for _, ttl_s in ttls]) if limits_s else 0
    return Layout(ttls, end, aliases, lifetime_s) if at == len(wire) else None


def _skip_name(wire: bytes, at: int) -> int:
    while 0 < wire[at] < 0xC0:
        at += 1 + wire[at]
    return at + (2 if wire[at] else 1)


def passed_on(query: PlainQuery, wire: bytes, layout: Layout, *, age_s: int) -> bytes:
    """Return an upstream response with the client's ID, spelling and EDNS, our flags, and reduced TTLs."""
    additionals = int.from_bytes(wire[10:12]) - (layout.end < len(wire)) + query.question.has_edns
    response = bytearray(query.wire[: query.end] + wire[query.end : layout.end] + query.forwarded[query.end - 2 :])
    # QR and RA are set, RD is the client's, and AD, CD and the response code are the resolver's.
    response[2:12] = bytes((0x80 | query.wire[2], 0x80 | wire[3] & 0x3F)) + wire[4:10] + additionals.to_bytes(2)
    for at, ttl_s in layout.ttls:
        response[at : at + 4] = max(0, ttl_s - age_s).to_bytes(4)
    return bytes(response)
