"""Builds the nftables chains that confine devices, regardless of their own configuration. This module does no I/O.

A device may reach containers, routed networks, Kubernetes Services and this host's DNS server, subject to network
policies. It reaches a host only through a policy for that host, or at an address in a routed network. It can never
reach this host's local networks that are not routed. With `--internet`, it may also reach public addresses that are not
on the host's own links.

Phones may not route the link-local DNS address that pods use, so devices query the host's mesh address instead. The
`queries` chain translates the mesh address to the link-local address before any other chain runs, and the `responses`
chain translates it back after all other chains. Firewalls, policies and `containers.dns.fallback` therefore treat a
device like a container.
"""

from collections.abc import Collection, Iterable, Iterator
from ipaddress import IPv4Address, IPv4Network, ip_network
from typing import Final

from msgspec import Struct

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.types import IPNetwork
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.linux import claims
from weavemesh.linux.interface_names import DEVICES_INTERFACE
from weavemesh.linux.nftables import rules as nft
from weavemesh.mesh.peers.routes import RoutedNetwork
from weavemesh.policy.enforce.compiler import DENIED_IN, INGRESS, log_denial

_FROM_DEVICE: Final = nft.iifname(DEVICES_INTERFACE)
_DNS_PROTOCOLS: Final = (nft.l4proto("udp"), nft.l4proto("tcp"))


class DeviceFilter(Struct, frozen=True, kw_only=True):
    """The inputs from which the chains for devices are built."""

    mesh: tuple[IPNetwork, ...]
    tunnel: str
    address: IPv4Address | None
    """This host's mesh address, or None if it has none yet."""
    is_node: bool
    routes: tuple[RoutedNetwork, ...]
    with_internet: Collection[IPv4Address]
    non_public: Collection[IPNetwork] | None
    """The networks that internet access excludes. If None, they are unknown, and no device reaches the internet."""
    to_hosts: nft.Chain | None = None
    """The chain that accepts what the policies for hosts allow. None if they allow nothing."""
    logs_denials: bool = False
    """Whether to count and log the packets for hosts that are dropped, as the policies' own table does."""

    def chains(self) -> tuple[nft.Chain, ...]:
        """Build the chains. Their table needs the address sets `containers4`, `containers6`, `hosts4` and `hosts6`."""
        internet = () if self.non_public is None else self._internet(self.non_public)
        translation = _dns_translation(self.address) if self.address else ()
        denied = nft.Chain(DENIED_IN, ((nft.COUNTER,), log_denial(INGRESS.word), (nft.DROP,)))
        for_hosts = filter(None, (self.to_hosts, denied if self.logs_denials else None))
        return (*self._filter(has_internet=bool(internet)), *internet, *translation, *for_hosts)

    def _filter(self, *, has_internet: bool) -> Iterator[nft.Chain]:
        anywhere: list[nft.Rule] = [(nft.CT_DIRECTION_REPLY,)]
        anywhere += ((protocol, nft.ct_target(GATEWAY_IPV4, DNS_PORT)) for protocol in _DNS_PROTOCOLS)
        if self.is_node:
            anywhere.append((nft.CT_STATUS_DNAT,))
        forwarded: list[nft.Rule] = []
        for mesh in self.mesh:
            # Accept established connections without checking the set of container addresses, because that set may be
            # incomplete just after the agent starts. A connection to a host began while the table was missing.
            established = nft.no(nft.CT_STATE_NEW), nft.no(nft.CT_STATE_INVALID_OR_UNTRACKED)
            to_host = nft.is_in(nft.DADDR[mesh.version], f"hosts{mesh.version}")
            forwarded.append((nft.daddr(mesh), *established, nft.no(to_host)))
            forwarded.append((nft.is_in(nft.DADDR[mesh.version], f"containers{mesh.version}"),))
        for stage, matches in ((claims.DEVICE_INPUT, anywhere), (claims.DEVICE_FORWARD, forwarded + anywhere)):
            routed = (rule for route in self.routes for rule in _routed(route, hook=stage.hook, tunnel=self.tunnel))
            to_hosts = [(nft.jump(self.to_hosts.name),)] if self.to_hosts else []
            accepting = ((*match, nft.ACCEPT) for match in matches)
            rules = ((nft.no(_FROM_DEVICE), nft.ACCEPT), *accepting, *to_hosts, *self._logging(), *routed)
            last = nft.goto("not-in-mesh") if has_internet and stage.hook == "forward" else nft.DROP
            yield nft.base_chain(stage, (*rules, (last,)))

    def _logging(self) -> Iterator[nft.Rule]:
        for mesh in self.mesh if self.logs_denials else ():
            yield nft.is_in(nft.DADDR[mesh.version], f"hosts{mesh.version}"), INGRESS.deny

    def _internet(self, closed: Iterable[IPNetwork]) -> tuple[nft.Chain, ...]:
        routed = (route.network for route in self.routes)
        refusing = ((nft.daddr(network), nft.DROP) for network in (*closed, *self.mesh, *routed))
        sources = (
            ip_network(network[0].packed[:-4] + device.packed) for device in self.with_internet for network in self.mesh
        )
        allowing = ((nft.saddr(source), nft.ACCEPT) for source in sources)
        # Drop DNAT traffic, which would let a device reach a published port through this host's public address.
        return (nft.Chain("not-in-mesh", ((nft.CT_STATUS_DNAT, nft.DROP), *refusing, *allowing, (nft.DROP,))),)


def _routed(route: RoutedNetwork, *, hook: claims.Hook, tunnel: str) -> Iterator[nft.Rule]:
    """Yield the nftables rules that let connected laptops and phones reach a routed network, except for the parts that
    overlap this host's own local networks.
    """
    to_network = nft.daddr(route.network)
    if route.role == "client" and hook == "forward":
        yield to_network, nft.oifname(tunnel), nft.ACCEPT
    elif route.role in ("gateway", "inside"):
        yield from ((nft.ct_target_in(exception.prefix), nft.DROP) for exception in route.exceptions)
        # If this host has an address in the routed network, allow connections to container ports that are published on
        # that address.
        yield nft.ct_target_in(route.network), nft.CT_STATUS_DNAT, nft.ACCEPT
        if hook == "forward" and route.interfaces:
            yield from ((to_network, nft.oifname(name), nft.ACCEPT) for name in route.interfaces)
        else:
            yield to_network, nft.ACCEPT


def _dns_translation(address: IPv4Address) -> Iterator[nft.Chain]:
    host, server = IPv4Network(address), IPv4Network(GATEWAY_IPV4)
    query = nft.match("th dport", DNS_PORT), nft.move("ip daddr", host, server)
    response = nft.match("th sport", DNS_PORT), nft.move("ip saddr", server, host)
    to_device = nft.oifname(DEVICES_INTERFACE)
    yield nft.base_chain(claims.DEVICE_QUERIES, tuple((_FROM_DEVICE, kind, *query) for kind in _DNS_PROTOCOLS))
    yield nft.base_chain(claims.DEVICE_RESPONSES, tuple((to_device, kind, *response) for kind in _DNS_PROTOCOLS))
