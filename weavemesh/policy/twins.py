"""Extends the short form's IPv4 networks to the IPv6 addresses of the same containers. This module does no I/O.

Each container has an IPv6 address that embeds its IPv4 address, so a rule about only one of them would give the
container two verdicts. The part of an IPv4 network that lies in the mesh's range therefore also stands for its twin,
which is the network of these IPv6 addresses.

The parser cannot add the twins: it does not know the mesh's IPv6 prefix, and hosts compare hashes of its result.
"""

from collections.abc import Iterable, Sequence
from functools import lru_cache
from ipaddress import ip_network

from msgspec.structs import replace

from weavemesh.base.types import IPNetwork
from weavemesh.policy.model import Network, Policies, Policy, Rule, ShortFormPolicy
from weavemesh.policy.networks import NetworkIndex, inside_each, is_within

MeshNetworks = tuple[IPNetwork, ...]
"""The mesh's IPv4 range and, once its IPv6 prefix is known, the twin of that range."""


def with_twins(policies: Policies, mesh: MeshNetworks) -> Policies:
    """Return the policies as a host enforces them. Policies in the formats of Kubernetes stay as they are."""
    return replace(policies, policies=tuple(policy_with_twins(policy, mesh) for policy in policies.policies))


def policy_with_twins(policy: Policy, mesh: MeshNetworks) -> Policy:
    if not isinstance(policy, ShortFormPolicy):
        return policy
    ingress, egress = (
        rules and tuple(_rule_with_twins(rule, mesh) for rule in rules) for rules in (policy.ingress, policy.egress)
    )
    is_unchanged = (ingress, egress) == (policy.ingress, policy.egress)
    return policy if is_unchanged else replace(policy, ingress=ingress, egress=egress)


def networks_of(rule: Rule) -> tuple[Network, ...]:
    return tuple(peer for peer in rule.peers or () if isinstance(peer, Network))


def in_family(network: IPNetwork, version: int, mesh: MeshNetworks) -> IPNetwork | None:
    """Return the part of a network that lies in the mesh, as a network of the given address family.

    Return None if there is no such part, or if the mesh's IPv6 prefix is needed and unknown.
    """
    ranges: dict[int, IPNetwork] = {mesh_range.version: mesh_range for mesh_range in mesh}
    source, target = ranges.get(network.version), ranges.get(version)
    if source is None or target is None or not (is_within(network, source) or is_within(source, network)):
        return None
    part = network if is_within(network, source) else source
    first = target[0].packed[:-4] + part[0].packed[-4:]
    return ip_network((first, part.prefixlen + target.max_prefixlen - part.max_prefixlen))


def _rule_with_twins(rule: Rule, mesh: MeshNetworks) -> Rule:
    networks = networks_of(rule)
    if not networks or (extended := _networks_with_twins(networks, mesh)) == networks:
        return rule
    return replace(rule, peers=(*(peer for peer in rule.peers or () if not isinstance(peer, Network)), *extended))


@lru_cache(maxsize=4096)
def _networks_with_twins(networks: tuple[Network, ...], mesh: MeshNetworks) -> tuple[Network, ...]:
    """Return the networks of one rule, with the twins of their blocks and exceptions."""
    exceptions = _exceptions(networks)
    if len(mesh) == 1 and any(in_family(exception, 4, mesh) for exception in exceptions):
        # Until the prefix is known, any IPv6 address may belong to an excepted container.
        return tuple(network for network in networks if ip_network(network.block).version == 4)
    blocks = [ip_network(network.block) for network in networks]
    twins_inside = inside_each(blocks, _ipv6_parts((one for one in exceptions if one.version == 4), mesh))
    extended = [_without(network, twins_inside[block]) for network, block in zip(networks, blocks, strict=True)]
    excepted = _ipv6_parts(exceptions, mesh)
    # An exception of either family wins over a twin, and a written block that contains the twin makes it redundant.
    larger = NetworkIndex((*excepted, *blocks))
    twins = [twin for twin in _ipv6_parts((one for one in blocks if one.version == 4), mesh) if not larger.around(twin)]
    extended += (Network(str(twin), tuple(parts)) for twin, parts in inside_each(twins, excepted).items())
    return tuple(extended)


def _without(network: Network, twins: Sequence[str]) -> Network:
    """Return a written network with those of the twins as exceptions that it does not except already."""
    if not twins:
        return network
    written = NetworkIndex(_exceptions([network]))
    return Network(
        network.block, (*network.excepted, *(twin for twin in twins if not written.around(ip_network(twin))))
    )


def _exceptions(networks: Iterable[Network]) -> list[IPNetwork]:
    return [*map(ip_network, dict.fromkeys(text for network in networks for text in network.excepted))]


def _ipv6_parts(networks: Iterable[IPNetwork], mesh: MeshNetworks) -> list[IPNetwork]:
    return list(dict.fromkeys(part for network in networks if (part := in_family(network, 6, mesh))))
