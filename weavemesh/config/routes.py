"""Parses the networks of `--route`, `weavemesh route` and `--node-network`. Invalid input raises UserError."""

from collections.abc import Collection, Iterable, Mapping
from ipaddress import ip_interface, ip_network
from itertools import pairwise, product
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.types import IPNetwork, overlap

ROUTES_MAX: Final = 100
"""Maximum number of routed networks per host. Each adds firewall rules that every forwarded packet traverses."""
GATEWAYS_MAX: Final = 8
"""Maximum number of gateways per route. Each gateway is pinged twice a second."""
_SPECIAL: Final = {
    "unspecified or loopback": ("0.0.0.0/8", "127.0.0.0/8", "::/127"),
    "link-local": ("169.254.0.0/16", "fe80::/10"),
    "multicast or broadcast": ("224.0.0.0/4", "255.255.255.255/32", "ff00::/8"),
    "IPv4-mapped": ("::ffff:0:0/96",),
}


def parse_network(text: str) -> IPNetwork:
    """Parse a network or a single address. Raises UserError if it is malformed, a default route, or not routable."""
    if text == "default" or text.endswith("/0"):
        raise _invalid("default routes are not supported", "name the networks that you need")
    try:
        written = ip_interface(text)
    except ValueError:
        raise _invalid(f"{text!r} is not a network", "write it like 172.20.0.0/24 or 203.0.113.7") from None
    network = ip_network((written.network.network_address.packed, written.network.prefixlen))
    if written.ip != network.network_address:
        raise _invalid(f"{text} has host bits set", f"write {network} for the network, or {written.ip} for one address")
    for kind, blocks in _SPECIAL.items():
        if any(overlap(network, ip_network(block)) for block in blocks):
            raise _invalid(f"{network} contains {kind} addresses, which cannot be routed", "name another network")
    return network


def parse_gateways(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the distinct gateway names in these comma-separated lists."""
    names = tuple(dict.fromkeys(_words(texts)))
    if not 1 <= len(names) <= GATEWAYS_MAX or not all(map(str.isprintable, names)):
        raise _invalid(f"a route needs the names of 1 to {GATEWAYS_MAX} gateways", "write them like host2,host3")
    return names


def parse_routes(texts: Iterable[str], *, mesh: Collection[IPNetwork]) -> Mapping[IPNetwork, tuple[str, ...]]:
    """Parse routes of the form `NETWORK=HOST,HOST`, and return the gateways of each network.

    A route may span several items of `texts`, because environment variables have already been split at commas.
    """
    routes: dict[IPNetwork, list[str]] = {}
    for word in _words(texts):
        text, is_route, gateway = word.partition("=")
        if is_route:
            network = parse_network(text)
            check_addition(network, routes=routes, mesh=mesh)
            routes[network] = [gateway]
        elif routes and "/" not in word:
            routes[network].append(word)
        else:
            raise _invalid(f"{word!r} is not a route", "write it like 172.20.0.0/24=host2,host3")
    return {network: parse_gateways(names) for network, names in routes.items()}


def parse_node_networks(texts: Iterable[str], *, mesh: Collection[IPNetwork]) -> tuple[IPNetwork, ...]:
    """Parse the private networks of a cluster's clouds."""
    networks = tuple(dict.fromkeys(map(parse_network, _words(texts))))
    for network, other in pairwise(sorted(networks, key=lambda network: (network.version, network))):
        if overlap(network, other):
            raise _invalid(f"{network} overlaps {other}", "list each cloud's network once, without a larger one")
    for network, taken in product(networks, mesh):
        if overlap(network, taken):
            raise _invalid(
                f"{network} overlaps the mesh's range {taken}",
                "list only the part that has the nodes, or give a new mesh another --ipalloc-range",
            )
    return networks


def check_addition(network: IPNetwork, *, routes: Collection[IPNetwork], mesh: Collection[IPNetwork]) -> None:
    """Raise UserError if `network` overlaps the mesh's ranges or an existing route, or if there are too many routes."""
    for taken in mesh:
        if overlap(network, taken):
            raise _invalid(f"{network} overlaps the mesh's range {taken}", "name a smaller network")
    for taken in routes:
        if overlap(network, taken):
            raise _invalid(f"{network} overlaps the route to {taken}", "keep only one of them")
    if len(routes) >= ROUTES_MAX:
        raise _invalid(f"a host can have at most {ROUTES_MAX} routes", "combine some into a larger network")


def _words(texts: Iterable[str]) -> list[str]:
    return " ".join(texts).replace(",", " ").split()


def _invalid(sentence: str, remedy: str) -> UserError:
    return UserError(sentence, remedy=remedy, exit_status=2)
