"""Describes the location of each peer, to show which hosts are close together. This module does no I/O."""

from collections import Counter
from collections.abc import Iterable, Mapping
from ipaddress import ip_network

from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.mesh.connectivity.finding.networks import PRIVATE_RANGES, SITE_PREFIX_LENGTHS
from weavemesh.mesh.peers.summary import Summary

OWN_NAT = "behind NAT"
"""The place of all hosts that share their NAT with no other. It must read well for one host and for many."""
PUBLIC = "on the internet"


class Places:
    """Determines the location of each peer: its cloud region and zone, or else the NAT or network that it is in.

    Hosts do not publish their prefix lengths, so hosts whose private addresses share a fixed-length prefix are grouped
    together.
    """

    def __init__(self, proven: Mapping[str, Summary]) -> None:
        """Count the peers behind each NAT. Only `proven` peers are counted, because the others may be Sybil hosts."""
        self._proven = proven
        self._hosts_behind = Counter(map(_nat_address, proven.values()))

    def of(self, name: str, summary: Summary) -> str | None:
        """Return a description of the peer's location, or None if nothing is known about it."""
        if summary.place:
            return summary.place
        if (nat := _nat_address(summary)) is not None:
            neighbours = self._hosts_behind[nat] - (name in self._proven)
            return f"behind the NAT {nat}" if neighbours else OWN_NAT
        return _network(Endpoint.parse(summary.endpoints[0]).address) if summary.endpoints else None


def _nat_address(summary: Summary) -> str | None:
    """Return the address at which other peers see a host, or None if they see only the host's own addresses."""
    return min(_addresses(summary.seen_as) - _addresses(summary.endpoints), default=None)


def _addresses(endpoints: Iterable[str]) -> set[str]:
    """Return the IP addresses of these "address:port" strings.

    The results can be compared as strings, because all agents format addresses in the same way.
    """
    return {endpoint.rpartition(":")[0].strip("[]") for endpoint in endpoints}


def _network(address: IPAddress) -> str:
    if not any(address in private for private in PRIVATE_RANGES):
        return PUBLIC
    return f"private network {ip_network((address, SITE_PREFIX_LENGTHS[address.version]), strict=False)}"
