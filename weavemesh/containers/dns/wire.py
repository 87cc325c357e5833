"""Parses DNS messages leniently, without validating their records.

dnspython rejects a whole message if it considers a single record or EDNS option invalid, whereas resolvers pass such
messages on.
"""

import asyncio
import re
import socket
from contextlib import suppress
from typing import Final, NamedTuple

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.rdata
import dns.rrset
import dns.wire
from dns.message import Message
from dns.rdataclass import RdataClass
from dns.rdatatype import RdataType

_HEADER: Final = "!4x4H"
_ERRORS: Final = (dns.exception.DNSException, ValueError)

# Load all record types now. dnspython would import each one on first use, by which time an upgrade may have replaced
# the installed files.
dns.rdata.load_all_types()  # type: ignore[no-untyped-call]


class Question(NamedTuple):
    """What a query asks for. The name has the form of `text_of`."""

    name: str
    kind: int
    has_edns: bool

    @classmethod
    def of(cls, query: Message) -> "Question":
        return cls(text_of(query.question[0].name), query.question[0].rdtype, query.edns >= 0)


def text_of(name: dns.name.Name) -> str:
    """Return a DNS name as lower-case text without the trailing dot. A dot within a label becomes a numeric escape."""
    return re.sub(r"\\([.\\])", lambda match: f"\\{ord(match[1]):03}", name.to_text(omit_final_dot=True).lower())


def read_message(wire: bytes) -> Message | None:
    """Parse a DNS message, discarding its EDNS options and TSIG record. Return None if it cannot be split into records.

    If the message is marked as truncated, its complete records are kept.
    """
    try:
        message = dns.message.from_wire(wire, question_only=True)
    except _ERRORS:
        return None
    parser = dns.wire.Parser(wire)
    questions, *counts = parser.get_struct(_HEADER)
    try:
        for _ in range(questions):
            _read_name(parser)
            parser.get_bytes(4)
        for section, count in enumerate(counts, start=1):
            for _ in range(count):
                _read_record(parser, message, section)
    except _ERRORS:
        return message if message.flags & dns.flags.TC else None
    return message


def _read_name(parser: dns.wire.Parser) -> dns.name.Name:
    name, size = dns.name.from_wire(parser.wire, parser.current)
    parser.get_bytes(size)
    return name


def _read_record(parser: dns.wire.Parser, message: Message, section: int) -> None:
    name = _read_name(parser)
    kind, network, ttl_s, size = parser.get_struct("!HHIH")
    start, content = parser.current, parser.get_bytes(size)
    if kind == RdataType.OPT:
        message.use_edns(ttl_s >> 16 & 0xFF, ttl_s, payload=network)
    elif kind != RdataType.TSIG:
        rdclass, rdtype = RdataClass.make(network), RdataType.make(kind)
        record: dns.rdata.Rdata = dns.rdata.GenericRdata(rdclass, rdtype, content)
        with suppress(*_ERRORS):
            record = dns.rdata.from_wire(rdclass, rdtype, parser.wire, start, size)
        rrset = message.find_rrset(section, name, rdclass, rdtype, record.covers(), create=True)
        # A TTL with the most significant bit set is treated as 0 (RFC 2181 §8).
        rrset.add(record, 0 if ttl_s >> 31 else ttl_s)


def encode_truncated(response: Message, size_bytes: int) -> bytes:
    """Encode a response with as many records as fit, because some clients (musl before 1.2.4) never retry over TCP.

    The order of the records is preserved, because the upstream resolver may have put the nearest address first.
    """
    with suppress(dns.exception.TooBig):
        return response.to_wire(max_size=size_bytes, want_shuffle=False)
    # dnspython truncates only at RRset boundaries, so give each record its own RRset.
    response.answer = [
        dns.rrset.from_rdata(rrset.name, rrset.ttl, record) for rrset in response.answer for record in rrset
    ]
    return response.to_wire(max_size=size_bytes, prefer_truncation=True)


async def receive_message(connection: socket.socket, *, size_max: int = 65535) -> bytes:
    """Read the next length-prefixed DNS message from a TCP connection. Raises EOFError if the connection is closed
    first, or if the message is too long.
    """
    if (size := int.from_bytes(await _receive(connection, 2))) > size_max:
        raise EOFError
    return await _receive(connection, size)


async def _receive(connection: socket.socket, size: int) -> bytes:
    received = b""
    while len(received) < size:
        chunk = await asyncio.get_running_loop().sock_recv(connection, size - len(received))
        if not chunk:
            raise EOFError
        received += chunk
    return received
