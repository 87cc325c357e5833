"""Builds the nftables table that counts the bytes in the tunnels, by namespace and place. This module does no I/O.

Its stages lie after destination NAT and before source NAT. So they see the addresses of the real pods, in both
directions of a connection through a Service. A packet costs two lookups: the far address leads to the chain of its
place, and there the local address selects a counter. Both are hash tables of a fixed size, because an interval map
would double the cost of a packet.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import Struct

from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.counters import CounterNames, Labels, name_of
from weavemesh.linux.nftables.rules import Chain, Map, Rule, Table, Value
from weavemesh.mesh.directory.places import OTHER
from weavemesh.policy.enforce.denial_counters import HOST

_CAPACITY_MIN: Final = 256

_Key = tuple[Value, ...]


class _Way(Struct, frozen=True):
    direction: str
    near: Mapping[int, nft.Field]
    far: Mapping[int, nft.Field]

    def chain(self, place: str, version: int) -> str:
        return name_of(Labels(self.direction, f"ipv{version}", place))


_SENT: Final = _Way("sent", nft.SADDR, nft.DADDR)
_RECEIVED: Final = _Way("received", nft.DADDR, nft.SADDR)


class FarSide:
    """The part of the table that depends on the other hosts. It is large, and changes less often than the pods."""

    def __init__(self, blocks: Mapping[IPNetwork, str], *, outside: Mapping[IPNetwork, str]) -> None:
        """`blocks` has the place of each peer's block, and `outside` that of the other networks behind the tunnel."""
        self.inputs = blocks, outside
        self.places = sorted({OTHER, *blocks.values(), *outside.values()})
        self.maps: list[Map] = []
        self.rules: dict[str, list[Rule]] = {}
        """The rules that lead to the chain of a place, by direction."""
        lookups = [*_of_blocks(blocks), *_of_networks(outside)]
        for way in (_SENT, _RECEIVED):
            rules: list[Rule] = []
            for kind, version, length, places in lookups:
                verdicts = {place: nft.goto(way.chain(place, version)) for place in self.places}
                elements = {key: verdicts[place] for key, place in places.items()}
                self.maps.append(_map(f"{way.direction}/{kind}{version}_{length}", version, nft.VERDICT, elements))
                rules.append((nft.prefix_vmap(way.far[version], length, self.maps[-1].name),))
            rules += ((nft.nfproto(version), nft.goto(way.chain(OTHER, version))) for version in nft.ADDRESS_TYPES)
            self.rules[way.direction] = rules


def table(far: FarSide, namespaces: Mapping[IPAddress, str], *, tunnel: str, names: CounterNames) -> Table:
    """Build the table. `namespaces` has the namespace at each address of a local pod."""
    received = (nft.no(nft.iifname(tunnel)), nft.ACCEPT), *far.rules[_RECEIVED.direction]
    sent = (nft.no(nft.oifname(tunnel)), nft.ACCEPT), *far.rules[_SENT.direction]
    chains = [
        nft.base_chain(claims.TRAFFIC_INPUT, received),
        nft.base_chain(claims.TRAFFIC_FORWARD, received),
        nft.base_chain(claims.TRAFFIC_LEAVING, sent),
    ]
    maps = list(far.maps)
    pods: dict[int, dict[_Key, str]] = {version: {} for version in nft.ADDRESS_TYPES}
    for address, namespace in namespaces.items():
        pods[address.version][address.packed,] = namespace
    for place in far.places:
        for way in (_SENT, _RECEIVED):
            counters = {
                namespace: names.of(way.direction, namespace=namespace, subject=place)
                for namespace in dict.fromkeys((HOST, *namespaces.values()))
            }
            for version, of_version in pods.items():
                name = way.chain(place, version)
                elements = {key: counters[namespace] for key, namespace in of_version.items()}
                maps.append(_map(name, version, nft.COUNTER_NAME, elements))
                for_pod = nft.count_by(way.near[version], maps[-1].name), nft.ACCEPT
                chains.append(Chain(name, (for_pod, (nft.count(counters[HOST]),))))
    return Table(claims.TRAFFIC.name, tuple(chains), tuple(maps), counters=names.used)


def _map(name: str, version: int, value: nft.DataType, elements: Mapping[_Key, Value]) -> Map:
    capacity = max(_CAPACITY_MIN, 1 << len(elements).bit_length())
    return Map(f"{name}/{capacity}", (nft.ADDRESS_TYPES[version],), value, elements, capacity=capacity)


_Lookup = tuple[str, int, int, dict[_Key, str]]
"""A name, an IP version, a prefix length, and the place of each prefix."""


def _of_blocks(blocks: Mapping[IPNetwork, str]) -> Iterator[_Lookup]:
    """Yield one lookup for each address family, in which all blocks are cut to the size of the smallest one.

    The ring halves its range only so often that there are at most 4,096 pieces.
    """
    for version, kind in nft.ADDRESS_TYPES.items():
        if own := {block: place for block, place in blocks.items() if block.version == version}:
            length = max(block.prefixlen for block in own)
            step = 1 << 8 * kind.size - length
            pieces: dict[_Key, str] = {
                (start.to_bytes(kind.size),): place
                for block, place in own.items()
                for start in range(int(block[0]), int(block[-1]) + 1, step)
            }
            yield "blocks", version, length, pieces


def _of_networks(networks: Mapping[IPNetwork, str]) -> Iterator[_Lookup]:
    """Yield a lookup for each address family and prefix length, the longest first."""
    by_size: dict[tuple[int, int], dict[_Key, str]] = defaultdict(dict)
    for network, place in networks.items():
        by_size[network.version, network.prefixlen][network.network_address.packed,] = place
    for version, length in sorted(by_size, reverse=True):
        yield "networks", version, length, by_size[version, length]
