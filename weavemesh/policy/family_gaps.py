"""Finds rules that close addresses in one address family, but leave them open in the other. This module does no I/O.

A rule that merely admits one family gets no warning, because it closes nothing.
"""

from collections.abc import Iterator, Sequence
from ipaddress import ip_network
from itertools import product
from typing import Final

from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.policy import codes
from weavemesh.policy.model import DIRECTIONS, Network, Policy, Rule, ShortFormPolicy
from weavemesh.policy.twins import MeshNetworks, in_family, is_within, networks_of, policy_with_twins

_PRIVATE_IPV4: Final = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))
_PRIVATE_IPV6: Final = ip_network("fc00::/7")

_Gap = tuple[str, str]
"""What a rule does wrong, and the remedy."""


def family_gaps(policy: Policy, mesh: MeshNetworks) -> Iterator[Problem]:
    """Yield a warning for each rule of a policy, as written, whose author has probably overlooked one family."""
    if len(mesh) < 2:
        return
    enforced, is_short = policy_with_twins(policy, mesh), isinstance(policy, ShortFormPolicy)
    gaps: list[_Gap | None] = []
    for direction in DIRECTIONS:
        rules = policy.rules(direction) or ()
        for written, rule in zip(rules, enforced.rules(direction) or (), strict=True):
            if rule.action == "accept":
                networks = networks_of(rule)
                gaps.append(_gap_in_mesh(networks_of(written), networks, mesh, is_short=is_short))
                gaps.append(_private_gap(networks, mesh, is_short=is_short))
        gaps.append(_denial_gap([rule for rule in rules if rule.action == "deny"], mesh))
    for effect, remedy in dict.fromkeys(filter(None, gaps)):
        yield codes.RULE_INEFFECTIVE(f"{policy.name} {effect}", remedy=remedy, subject=policy.name)


def _gap_in_mesh(
    written: Sequence[Network], enforced: Sequence[Network], mesh: MeshNetworks, *, is_short: bool
) -> _Gap | None:
    """Find an exception whose containers one of the rule's blocks admits in only one family."""
    exceptions = dict.fromkeys(ip_network(text) for network in written for text in network.excepted)
    for address in _one_sided(enforced, mesh):
        blocks = (ip_network(network.block) for network in written if network.contains(address))
        for block, exception in product(blocks, exceptions):
            part = in_family(exception, address.version, mesh)
            # The formats of Kubernetes have no twins, so there an exception closes nothing in the other family.
            if part is None or address not in part or (exception.version == address.version and not is_short):
                continue
            if is_within(block, part):
                counterpart = _counterpart(block, mesh)
                remedy = f'add "{counterpart}" to that rule to allow both families, or remove {block} to allow neither'
            else:
                remedy = _except(part, block, is_short=is_short)
            return f"excepts {exception}, but {block} admits containers in it over IPv{address.version} only", remedy
    return None


def _private_gap(networks: Sequence[Network], mesh: MeshNetworks, *, is_short: bool) -> _Gap | None:
    """Find an exception for a whole private IPv4 range in a rule that admits all private IPv6 networks."""
    exceptions = [ip_network(text) for network in networks for text in network.excepted]
    outside = [exception for exception in exceptions if not any(is_within(exception, own) for own in mesh)]
    private = [exception for exception in outside if any(is_within(whole, exception) for whole in _PRIVATE_IPV4)]
    blocks = (ip_network(network.block) for network in networks)
    block = next((block for block in blocks if block != _PRIVATE_IPV6 and is_within(_PRIVATE_IPV6, block)), None)
    if not private or block is None:
        return None
    if any(is_within(exception, _PRIVATE_IPV6) or is_within(_PRIVATE_IPV6, exception) for exception in outside):
        return None
    remedy = _except(_PRIVATE_IPV6, block, is_short=is_short)
    if is_within(mesh[1], _PRIVATE_IPV6) and not any(is_within(mesh[0], exception) for exception in exceptions):
        remedy += f', and "{mesh[1]}" to the rule so that the mesh stays open'
    return f"excepts {private[0]}, but leaves private IPv6 networks open", remedy


def _denial_gap(rules: Sequence[Rule], mesh: MeshNetworks) -> _Gap | None:
    """Find a network of a ClusterNetworkPolicy's `Deny` rules whose containers they deny in only one family."""
    networks = [network for rule in rules for network in networks_of(rule)]
    for address in _one_sided(networks, mesh):
        block = next(ip_network(network.block) for network in networks if network.contains(address))
        remedy = f'add "{_counterpart(block, mesh)}" to its `networks`'
        return f"denies the containers in {block} over IPv{address.version} only", remedy
    return None


def _one_sided(networks: Sequence[Network], mesh: MeshNetworks) -> Iterator[IPAddress]:
    """Yield sample addresses in the mesh that the networks match, although they miss that container's other address.

    The verdict changes only where a block or an exception begins or ends, so these places are enough as samples.
    """
    texts = (text for network in networks for text in (network.block, *network.excepted))
    parts = [part for text in texts if (part := in_family(ip_network(text), 4, mesh))]
    edges = {edge - int(mesh[0][0]) for part in parts for edge in (int(part[0]), int(part[-1]) + 1)}
    for offset in sorted(edges - {mesh[0].num_addresses}):
        addresses: list[IPAddress] = [mesh_range[offset] for mesh_range in mesh]
        matched = [address for address in addresses if any(network.contains(address) for network in networks)]
        if len(matched) == 1:
            yield matched[0]


def _counterpart(block: IPNetwork, mesh: MeshNetworks) -> IPNetwork | None:
    return in_family(block, 6 if block.version == 4 else 4, mesh)


def _except(part: IPNetwork, block: IPNetwork, *, is_short: bool) -> str:
    return f'add "!{part}" to that list' if is_short else f"add {part} to the `except` of {block}"
