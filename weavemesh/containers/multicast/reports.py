"""Parses membership reports and sends membership queries for all versions of IGMP (RFC 3376) and MLD (RFC 3810).

An nftables rule logs the reports to the agent, so the agent needs neither a packet socket nor one socket per pod.
"""

import socket
import struct
from collections.abc import Iterator
from ipaddress import IPv4Address
from typing import Final, Literal

from weavemesh.base.ip_packet import IpPacket
from weavemesh.containers.multicast.addresses import Group, is_forwarded
from weavemesh.containers.pods.model import GATEWAY_IPV6
from weavemesh.linux import claims
from weavemesh.linux.interface_names import HOST_PREFIX
from weavemesh.linux.nftables import rules as nft

PER_SECOND_MAX, BURST = 50, 500
"""Rate limit for the membership reports of each pod. A report lists up to about 70 groups."""

Change = Literal["is member", "joins", "leaves", "may leave"]
"""The meaning of a record in a membership report. "is member" is a response to a query. "may leave" means that the pod
has blocked some sources, which may have been its last ones.
"""

_MLD_REPORTS: Final = (131, 132, 143)
_OLD_REPORTS: Final[dict[int, Change]] = {
    0x12: "is member",
    0x16: "is member",
    0x17: "leaves",
    131: "is member",
    132: "leaves",
}
_IS_INCLUDE, _TO_INCLUDE = 1, 3
_RECORDS: Final[dict[int, Change]] = {
    1: "is member",
    2: "is member",
    3: "joins",
    4: "joins",
    5: "joins",
    6: "may leave",
}

# IGMP and MLD general queries, with a maximum response time of 0.1 s. The kernel fills in the MLD checksum.
_IGMP_QUERY: Final = bytes.fromhex("1101 ec81 00000000 027d 0000")
_MLD_QUERY: Final = bytes.fromhex("8200 0000 0064 0000") + bytes(16) + bytes.fromhex("027d 0000")
_ROUTER_ALERT: Final = bytes.fromhex("0000 05020000 0100")
_IPV6_FREEBIND: Final = 78


def table() -> nft.Table:
    """Return the table that logs the pods' membership reports. It runs before source addresses are validated, because
    MLD reports may have the unspecified source address.
    """
    report = nft.goto("report")
    rates = nft.Map("rates", (nft.IFNAME,), None, timeout_s=60)
    within = nft.limit_by_iifname(rates.name, PER_SECOND_MAX, burst=BURST)
    log = nft.log(claims.REPORTS_LOG.value, "", packet_bytes=0xFFFF)
    chains = (
        nft.base_chain(claims.GROUP_REPORTS, ((nft.l4proto("igmp"), report), (nft.l4proto("icmpv6"), nft.goto("mld")))),
        nft.Chain("mld", tuple((nft.match("icmpv6 type", kind), report) for kind in _MLD_REPORTS)),
        nft.Chain("report", ((nft.iifname(f"{HOST_PREFIX}*"), within, log),)),
    )
    return nft.Table(claims.REPORTS.name, chains, (rates,))


def changes(packet: bytes) -> list[tuple[Group, Change]]:
    """Return the multicast membership changes in an untrusted IGMP or MLD packet.

    Groups whose packets the mesh never forwards, such as 224.0.0.1, are omitted.
    """
    if (ip := IpPacket.parse(packet)) is None:
        return []
    size, message = len(ip.source), ip.payload
    return [(group, change) for group, change in _records(message, size) if len(group) == size and is_forwarded(group)]


def _records(message: bytes, size: int) -> Iterator[tuple[Group, Change]]:
    """Yield the group records of an IGMP or MLD report. `size` is the length of an address in bytes."""
    if len(message) < 8:
        return
    if message[0] in _OLD_REPORTS:
        yield (message[4:8] if size == 4 else message[8:24]), _OLD_REPORTS[message[0]]
    offset = 8
    for _ in range(int.from_bytes(message[6:8]) if message[0] in (0x22, 143) else 0):
        if offset + 4 > len(message):
            return
        kind, more_words, sources = struct.unpack_from("!BBH", message, offset)
        if kind in _RECORDS:
            has_left = kind in (_IS_INCLUDE, _TO_INCLUDE) and not sources
            yield message[offset + 4 : offset + 4 + size], "leaves" if has_left else _RECORDS[kind]
        offset += 4 + size * (1 + sources) + 4 * more_words


def query(index: int, version: int, *, source: IPv4Address) -> None:
    """Send a general IGMP or MLD query, depending on the IP `version`, to the pod behind interface `index`.

    `source` is this host's mesh address. Raises OSError if the query cannot be sent.
    """
    if version == 4:
        with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_IGMP) as sender:
            through = struct.pack("=4x4si", source.packed, index)  # ip_mreqn
            sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, through)
            sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 0)
            sender.sendto(_IGMP_QUERY, socket.MSG_DONTWAIT, ("224.0.0.1", 0))
        return
    with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as sender:
        # The source address must be link-local, but the host's end of a veth pair has no address.
        sender.setsockopt(socket.IPPROTO_IPV6, _IPV6_FREEBIND, 1)
        sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
        sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_HOPOPTS, _ROUTER_ALERT)
        origin = socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, struct.pack("=16si", GATEWAY_IPV6.packed, index)
        sender.sendmsg([_MLD_QUERY], [origin], socket.MSG_DONTWAIT, ("ff02::1", 0, 0, index))
