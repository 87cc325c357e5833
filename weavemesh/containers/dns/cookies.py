"""Keeps DNS cookies (RFC 7873) from breaking clients when the agent restarts. This module does no I/O.

At one address, a client talks to the agent, and to the host's resolver while no agent runs. Once c-ares has received a
cookie from an address, it drops all responses without one for 120 s. Cookies from the agent would only move that outage
to the resolvers that have none. So clients are kept from getting any, and one that has one all the same gets it back.
"""

import re
import struct
from collections.abc import Iterator
from typing import Final

from dns.edns import OptionType
from dns.rdatatype import RdataType

from weavemesh.containers.dns.zone import PAYLOAD_BYTES
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.rules import Rule

_CLIENT_BYTES: Final = 8
_OPT_START: Final = struct.Struct("!xHH4x3H")
"""An OPT record up to the content of its first option: type, payload size, length, option code and option length."""
_OPT_OFFSET_MIN: Final = 8 + 12 + 1 + 4
"""Offset of the OPT record in the shortest datagram, after both headers and a question for the root."""
_WITH_SERVER_COOKIE: Final = re.compile(rb"\0\0\x29.{6}\0[\x14-\x2c](\0\x0a\0[\x10-\x28].{16,40})\Z", re.DOTALL)
_EMPTY_OPT: Final = re.compile(rb"\0\0\x29.{6}\0\0", re.DOTALL)
_EMPTY_OPT_BYTES: Final = 11


def hiding_rules(*, datagram_bytes_max: int) -> Iterator[Rule]:
    """Yield the nftables rules that turn a client's request for a cookie into padding, one for each length of a name.

    The payload size drops by as much as the option code rises, so that the UDP checksum stays valid.
    """
    step = OptionType.PADDING - OptionType.COOKIE
    lengths = 4 + _CLIENT_BYTES, _CLIENT_BYTES
    request = _OPT_START.pack(RdataType.OPT, PAYLOAD_BYTES, lengths[0], OptionType.COOKIE, lengths[1])
    padding = _OPT_START.pack(RdataType.OPT, PAYLOAD_BYTES - step, lengths[0], OptionType.PADDING, lengths[1])
    for offset in range(_OPT_OFFSET_MIN, datagram_bytes_max - len(request) - _CLIENT_BYTES + 1):
        yield (nft.rewrite_carried(offset, request, padding),)


def echoed(query: bytes, response: bytes) -> bytes:
    """Return the response with the query's cookie, if the client has got that from a server."""
    if not query[11] or (cookie := _WITH_SERVER_COOKIE.search(query)) is None:
        return response
    if not (response[11] and _EMPTY_OPT.fullmatch(response[-_EMPTY_OPT_BYTES:])):
        return response
    return response[:-2] + len(cookie[1]).to_bytes(2) + cookie[1]
