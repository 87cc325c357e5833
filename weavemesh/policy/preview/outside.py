"""Divides all that lies outside the mesh into the parts that some policies can tell apart. This module does no I/O."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from weavemesh.base.public_networks import NOT_PUBLIC
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.linux.firewalls.iptables import DNS_SERVER
from weavemesh.policy.endpoint import Endpoint
from weavemesh.policy.formats.short_form import DOMAIN
from weavemesh.policy.twins import MeshNetworks

INTERNET, PRIVATE, DNS = "the internet", "private networks", "DNS"
_EVERYWHERE: Final = (ip_network("0.0.0.0/0"), ip_network("::/0"))


class Part(NamedTuple):
    """Addresses outside the mesh, a domain, or the DNS servers."""

    name: str
    samples: dict[int, Endpoint]
    """One endpoint for each IP version that the part has."""
    is_public: bool = False
    is_routed: bool = False
    starts: Sequence[IPAddress] = ()
    """The first address of each of its stretches. Empty for a domain and for DNS, which are never clients."""


def parts(
    networks: Collection[IPNetwork], domains: Iterable[str], *, routes: Collection[IPNetwork], mesh: MeshNetworks
) -> list[Part]:
    """Return the parts, given the networks and domains that rules name. A domain is taken for a public address."""
    named, private, routed, inside = {*networks, *routes} - {*_EVERYWHERE}, {*NOT_PUBLIC}, {*routes}, {*mesh}
    starts: dict[tuple[str, bool, bool], list[IPAddress]] = {}
    divided: set[str] = set()
    for version in sorted({network.version for network in mesh} | {4}):
        known = (network for network in {*named, *private, *inside, *_EVERYWHERE} if network.version == version)
        for address, around in _stretches(known):
            if inside.isdisjoint(around):
                is_public = private.isdisjoint(around)
                *larger, name = INTERNET if is_public else PRIVATE, *(str(one) for one in around if one in named)
                divided.update(larger)
                starts.setdefault((name, is_public, not routed.isdisjoint(around)), []).append(address)
    regions = []
    for key in sorted(starts, key=lambda key: key[0] not in (INTERNET, PRIVATE)):
        name, is_public, is_routed = key
        shown = f"the rest of {'the ' * (name == PRIVATE)}{name}" if name in divided else name
        samples: dict[int, Endpoint] = {address.version: Endpoint(address) for address in starts[key]}
        regions.append(Part(shown, samples, is_public, is_routed, starts[key]))
    public = {version: end for part in reversed(regions) if part.is_public for version, end in part.samples.items()}
    return [
        *regions,
        *(
            Part(
                DOMAIN + name, {version: Endpoint(end.address, names=(name,)) for version, end in public.items()}, True
            )
            for name in sorted(domains)
        ),
        Part(DNS, {4: Endpoint(ip_address(DNS_SERVER), is_resolver=True)}),
    ]


def _stretches(networks: Iterable[IPNetwork]) -> Iterator[tuple[IPAddress, Sequence[IPNetwork]]]:
    """Yield the first address of each stretch between the networks' borders, with the networks around it.

    The networks have one IP version and include the whole address space. The largest is listed first.
    """
    spans = [(int(network[0]), int(network[0]) + network.num_addresses, network) for network in networks]
    spans.sort(key=lambda span: (span[0], -span[1]), reverse=True)
    _, end, everything = spans[-1]
    around: list[tuple[int, int, IPNetwork]] = []
    for border in sorted({border for span in spans for border in span[:2]} - {end}):
        while around and around[-1][1] <= border:
            around.pop()
        while spans and spans[-1][0] == border:
            around.append(spans.pop())
        yield everything[border], [network for _, _, network in around]
