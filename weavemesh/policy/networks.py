"""Finds the networks that contain another one, without comparing all pairs. This module does no I/O."""

from collections.abc import Collection, Iterable

from weavemesh.base.types import IPNetwork


class NetworkIndex:
    """A set of networks of both address families. A lookup costs one step for each prefix length in the set."""

    def __init__(self, networks: Iterable[IPNetwork]) -> None:
        self._by_host_bits: dict[int, dict[int, dict[int, IPNetwork]]] = {4: {}, 6: {}}
        for network in networks:
            host_bits = network.max_prefixlen - network.prefixlen
            prefixes = self._by_host_bits[network.version].setdefault(host_bits, {})
            prefixes[int(network.network_address) >> host_bits] = network

    def around(self, inner: IPNetwork) -> list[IPNetwork]:
        """Return the networks that contain or equal `inner`.

        >>> from ipaddress import ip_network
        >>> index = NetworkIndex(map(ip_network, ("10.0.0.0/8", "10.1.0.0/16", "10.2.0.0/16", "::/0")))
        >>> [*map(str, index.around(ip_network("10.1.0.0/16")))]
        ['10.0.0.0/8', '10.1.0.0/16']
        """
        first, own_bits = int(inner.network_address), inner.max_prefixlen - inner.prefixlen
        return [
            prefixes[first >> host_bits]
            for host_bits, prefixes in self._by_host_bits[inner.version].items()
            if host_bits >= own_bits and first >> host_bits in prefixes
        ]


def inside_each(blocks: Collection[IPNetwork], parts: Iterable[IPNetwork]) -> dict[IPNetwork, list[str]]:
    """Map each block to the parts that are proper subnets of it, in CIDR notation. Both keep their order."""
    index, inside = NetworkIndex(blocks), {block: list[str]() for block in blocks}
    for part in parts:
        text = str(part)
        for block in index.around(part):
            if block.prefixlen < part.prefixlen:
                inside[block].append(text)
    return inside


def is_within(inner: IPNetwork, outer: IPNetwork) -> bool:
    """Return whether `outer` contains or equals `inner`. Unlike `subnet_of`, this accepts mixed address families."""
    return inner.prefixlen >= outer.prefixlen and inner.network_address in outer
