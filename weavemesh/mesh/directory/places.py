"""Defines a host's place, for `status`, the map and the metrics. This module does no I/O.

A place is what a peer says of itself, so no access may depend on it. A region or zone has no spaces, and
all other places do, so a peer cannot pass one off as the other.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from functools import cached_property, lru_cache
from ipaddress import ip_network
from typing import Final

from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.finding.networks import PRIVATE_RANGES, SITE_PREFIX_LENGTHS
from weavemesh.mesh.directory.place_names import NAT_PREFIX, NETWORK_PREFIX, UNKNOWN
from weavemesh.mesh.peers.summary import Summary

__all__ = ["LABELS_MAX", "OTHER", "OWN_NAT", "PUBLIC", "UNKNOWN", "Places"]

OWN_NAT: Final = "behind NAT"
"""The place of all hosts that share neither their NAT nor their network. It must read well for one and for many."""
PUBLIC: Final = "on the internet"
OTHER: Final = "other places"
LABELS_MAX: Final = 16
"""Maximum number of places that are values of a metric's label, besides OTHER."""
_CACHED_MAX: Final = 5000
"""Number of endpoints whose network is cached, because each status report needs that of every peer."""


class Places:
    """Determines the place of each peer: its cloud region and zone, or else the NAT or network that it is in.

    Hosts do not publish their prefix lengths, so hosts whose private addresses share a fixed-length prefix are grouped
    together.
    """

    def __init__(self, proven: Mapping[str, Summary]) -> None:
        """Count the peers behind each NAT. Only `proven` peers are counted, because the others may be Sybil hosts."""
        self._proven = proven
        self._hosts_behind = Counter(map(_nat_address, proven.values()))

    def of(self, name: str, summary: Summary) -> str | None:
        """Return the peer's place, or None if nothing is known about it."""
        if summary.place:
            # The pattern that validates the field also admits a final newline.
            return summary.place.rstrip()
        nat = _nat_address(summary)
        if nat is None:
            return _network(summary.endpoints[0]) if summary.endpoints else None
        if self._hosts_behind[nat] > (name in self._proven):
            return NAT_PREFIX + nat
        return _cloud_network(summary) or OWN_NAT

    def label(self, name: str) -> str:
        """Return the peer's place as the value of a metric's label.

        Only the LABELS_MAX places with the most hosts have a value of their own. The others, and the places of unproven
        and unknown peers, are OTHER.
        """
        return self._labels.get(name, OTHER)

    @cached_property
    def _labels(self) -> Mapping[str, str]:
        places = {name: self.of(name, summary) or UNKNOWN for name, summary in self._proven.items()}
        largest = dict(Counter(sorted(places.values())).most_common(LABELS_MAX))
        return {name: place for name, place in places.items() if place in largest}


def _nat_address(summary: Summary) -> str | None:
    """Return the address at which other peers see a host, or None if they see only the host's own addresses."""
    return min(_addresses(summary.seen_as) - _addresses(summary.endpoints), default=None)


def _cloud_network(summary: Summary) -> str | None:
    """Return the private network of a host with a 1:1 NAT, or None if the host may as well be a laptop.

    Two homes often use the same subnet. So a private address counts only if a peer sees the host there, or if the host
    is a Kubernetes node with a public address of its own.
    """
    own = _addresses(summary.endpoints) - _addresses(summary.on_vpns or ())
    shared = own if summary.node and summary.advertised else own & _addresses(summary.seen_as)
    networks = (_network(text) for text in summary.endpoints if _address(text) in shared)
    return next((network for network in networks if network != PUBLIC), None)


def _addresses(endpoints: Iterable[str]) -> set[str]:
    return set(map(_address, endpoints))


def _address(endpoint: str) -> str:
    """Return the IP address of an "address:port" string.

    The results can be compared as strings, because all agents format addresses in the same way.
    """
    return endpoint.rpartition(":")[0].strip("[]")


@lru_cache(maxsize=_CACHED_MAX)
def _network(endpoint: str) -> str:
    address = Endpoint.parse(endpoint).address
    if not any(address in private for private in PRIVATE_RANGES):
        return PUBLIC
    return NETWORK_PREFIX + str(ip_network((address, SITE_PREFIX_LENGTHS[address.version]), strict=False))
