"""Finds rules that close addresses in one address family, but leave them open in the other. This module does no I/O.

A rule that merely admits one family is sound, because it closes nothing. A public network or a single machine outside
the mesh has no counterpart that could be known here.
"""

import json
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from ipaddress import ip_network
from itertools import product
from typing import Final, NamedTuple

from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.policy.model import DIRECTIONS, Network, Policy, Rule, ShortFormPolicy
from weavemesh.policy.networks import NetworkIndex, is_within
from weavemesh.policy.twins import MeshNetworks, in_family, networks_of, policy_with_twins

_RFC_1918: Final = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))
_PRIVATE_IPV4: Final = (*_RFC_1918, ip_network("100.64.0.0/10"))
_PRIVATE_IPV6, _ASSIGNED_PRIVATE_IPV6 = ip_network("fc00::/7"), ip_network("fd00::/8")
_LINK_LOCAL_IPV6: Final = ip_network("fe80::/10")
_HOST_IPV4, _HOST_IPV6 = ip_network("169.254.1.1"), ip_network("fe80::1")
"""The addresses at which a container reaches every port of its own host."""
_METADATA_IPV4: Final = ip_network("169.254.169.254")
_METADATA_IPV6: Final = (ip_network("fd00:ec2::254"), ip_network("fd20:ce::254"))
"""The IPv6 addresses of the metadata services of AWS and Google Cloud."""


class Gap(NamedTuple):
    effect: str
    """What the rule does wrong."""
    remedy: str
    is_open: bool = True
    """False if the rule merely closes more than its author may think, or if a correct rule can look the same."""


class _Matcher:
    """Finds those of many networks that match an address."""

    def __init__(self, networks: Sequence[Network]) -> None:
        texts = dict.fromkeys(text for network in networks for text in network.excepted)
        self.exceptions = {ip_network(text): text for text in texts}
        self.blocks: dict[IPNetwork, list[frozenset[str]]] = defaultdict(list)
        """The exceptions of each network that has this block."""
        for network in dict.fromkeys(networks):
            self.blocks[ip_network(network.block)].append(frozenset(network.excepted))
        self._block_index, self._exception_index = NetworkIndex(self.blocks), NetworkIndex(self.exceptions)

    def blocks_of(self, address: IPAddress) -> list[IPNetwork]:
        single = ip_network(address)
        excepting = [self.exceptions[exception] for exception in self._exception_index.around(single)]
        blocks = self._block_index.around(single)
        return [block for block in blocks if any(excepted.isdisjoint(excepting) for excepted in self.blocks[block])]


def family_gaps(policy: Policy, mesh: MeshNetworks) -> list[Gap]:
    """Return what is wrong with each rule of a policy, as written, whose author has overlooked one family."""
    enforced, is_short = policy_with_twins(policy, mesh), isinstance(policy, ShortFormPolicy)
    gaps: list[Gap | None] = []
    for direction in DIRECTIONS:
        rules, is_egress = policy.rules(direction) or (), direction == "egress"
        other_halves = _ipv6_halves((rule for rule in rules if rule.action == "accept"), mesh)
        for written, rule in zip(rules, enforced.rules(direction) or (), strict=True):
            if rule.action == "accept" and any(network.excepted for network in networks_of(written)):
                gaps.append(_gap_in_mesh(networks_of(written), networks_of(rule), mesh, is_short=is_short))
                other_half = [*other_halves[written.ports].values()]
                gaps.append(
                    _outside_gap(networks_of(written), other_half, mesh, is_short=is_short, is_egress=is_egress)
                )
        denied = [network for rule in rules if rule.action == "deny" for network in networks_of(rule)]
        gaps += _outside_denial_gap(denied, mesh), _denial_gap(denied, mesh)
    return [*dict.fromkeys(filter(None, gaps))]


def _gap_in_mesh(
    written: Sequence[Network], enforced: Sequence[Network], mesh: MeshNetworks, *, is_short: bool
) -> Gap | None:
    """Find an exception whose containers one of the rule's blocks admits in only one family."""
    matcher, harmless = _Matcher(written), None
    exceptions: dict[IPNetwork, IPNetwork] = {}
    for exception, version in product(matcher.exceptions, (4, 6)):
        # The formats of Kubernetes have no twins, so there an exception closes nothing in the other family.
        if (is_short or exception.version != version) and (part := in_family(exception, version, mesh)):
            exceptions.setdefault(part, exception)
    parts = NetworkIndex(exceptions)
    for address in _one_sided(enforced, mesh):
        for block, part in product(matcher.blocks_of(address), parts.around(ip_network(address))):
            exception = exceptions[part]
            effect = f"excepts {exception}, but {block} admits containers in it over IPv{address.version} only"
            if not is_within(block, part):
                return Gap(effect, _except([part], block, is_short=is_short))
            counterpart = _counterpart(block, mesh)
            remedy = f'add "{counterpart}" to that rule to allow both families, or remove {block} to allow neither'
            harmless = harmless or Gap(effect, remedy, is_open=False)
    return harmless


def _ipv6_halves(rules: Iterable[Rule], mesh: MeshNetworks) -> dict[Hashable, dict[Hashable, Network]]:
    """Return, by their ports, the wide networks of the rules that can serve as the IPv6 half of another rule.

    Each is compared with all other rules, so it keeps only one exception of each kind, and equivalent ones are merged.
    """
    halves: dict[Hashable, dict[Hashable, Network]] = defaultdict(dict)
    for rule in (rule for rule in rules if all(":" in network.block for network in networks_of(rule))):
        for network in filter(_is_wide, networks_of(rule)):
            kinds = {_kind_of_exception(ip_network(text), mesh): text for text in network.excepted}
            halves[rule.ports][network.block, frozenset(kinds)] = Network(network.block, (*kinds.values(),))
    return halves


def _kind_of_exception(network: IPNetwork, mesh: MeshNetworks) -> Hashable:
    """Return all that `_missing_counterparts` asks about an IPv6 network."""
    covered = is_within(_ASSIGNED_PRIVATE_IPV6, network), is_within(_HOST_IPV6, network)
    return covered, bool(_ipv6_outside([network], mesh)), network.num_addresses > 1, is_within(network, _PRIVATE_IPV6)


def _is_wide(network: Network) -> bool:
    """Return whether a network's block has all private or all link-local IPv6 addresses."""
    return ":" in network.block and any(
        is_within(inner, ip_network(network.block)) for inner in (_PRIVATE_IPV6, _LINK_LOCAL_IPV6)
    )


def _outside_gap(
    networks: Sequence[Network], other_half: Sequence[Network], mesh: MeshNetworks, *, is_short: bool, is_egress: bool
) -> Gap | None:
    """Find IPv4 exceptions outside the mesh whose IPv6 counterparts one of the blocks admits."""
    ipv4 = [ip_network(text) for network in networks for text in network.excepted if ":" not in text]
    if not _missing_counterparts(ipv4, mesh, is_egress=is_egress):
        return None
    for network in dict.fromkeys((*filter(_is_wide, networks), *other_half)):
        block = ip_network(network.block)
        closed = [*ipv4, *map(ip_network, network.excepted)]
        missing = {
            counterpart: cause
            for counterpart, cause in _missing_counterparts(closed, mesh, is_egress=is_egress).items()
            if counterpart != block and is_within(counterpart, block)
        }
        if not missing:
            continue
        remedy = _except([*missing], block, is_short=is_short, is_elsewhere=network not in networks)
        if _PRIVATE_IPV6 in missing and _would_close_mesh(closed, mesh):
            remedy += f', and "{mesh[1]}" to the rule so that the mesh stays open'
        return Gap(f"excepts {next(iter(missing.values()))}, but leaves {_kinds([*missing])} open", remedy)
    return None


def _outside_denial_gap(networks: Sequence[Network], mesh: MeshNetworks) -> Gap | None:
    """Find IPv4 networks outside the mesh that `Deny` rules deny without their IPv6 counterparts."""
    closed = [ip_network(network.block) for network in networks]
    if not (missing := _missing_counterparts(closed, mesh, is_egress=True)):
        return None
    effect = f"denies {next(iter(missing.values()))}, but leaves {_kinds([*missing])} open"
    added: list[IPNetwork] = [*missing]
    if _PRIVATE_IPV6 in missing and _would_close_mesh(closed, mesh):
        # A denial has no exceptions, so it cannot name all private networks and spare the mesh.
        added.remove(_PRIVATE_IPV6)
        added += _METADATA_IPV6 if _covers(closed, _METADATA_IPV4) and not _ipv6_outside(closed, mesh) else ()
    if not added:
        return Gap(effect, "if these networks have IPv6 too, add their prefixes to its `networks`", is_open=False)
    return Gap(effect, f"add {', '.join(json.dumps(str(network)) for network in added)} to its `networks`")


def _missing_counterparts(
    closed: Sequence[IPNetwork], mesh: MeshNetworks, *, is_egress: bool
) -> dict[IPNetwork, IPNetwork]:
    """Map each IPv6 network that should be closed too to the closed IPv4 network that calls for it."""
    outside = [network for network in closed if not any(is_within(network, own) for own in mesh)]
    private = [
        network
        for network in outside
        if network.num_addresses > 1 and any(network.overlaps(whole) for whole in _PRIVATE_IPV4)
    ]
    metadata = [network for network in outside if is_egress and is_within(_METADATA_IPV4, network)]
    own_host = [network for network in outside if is_egress and is_within(_HOST_IPV4, network)]
    ipv6 = _ipv6_outside(closed, mesh)
    # Whoever closes only some private networks may know their IPv6 prefixes, which can also be public.
    has_prefixes = any(network.num_addresses > 1 for network in ipv6)
    missing: dict[IPNetwork, IPNetwork] = {}
    if not _covers(closed, _ASSIGNED_PRIVATE_IPV6):
        if all(_covers(closed, whole) for whole in _RFC_1918) or (private and not has_prefixes):
            missing[_PRIVATE_IPV6] = (private or closed)[0]
        elif metadata and not any(is_within(network, _PRIVATE_IPV6) for network in ipv6):
            missing[_PRIVATE_IPV6] = metadata[0]
    if own_host and not _covers(closed, _HOST_IPV6):
        missing[_LINK_LOCAL_IPV6] = own_host[0]
    return missing


def _ipv6_outside(closed: Sequence[IPNetwork], mesh: MeshNetworks) -> list[IPNetwork]:
    """Return the IPv6 networks that are neither in the mesh, link-local nor multicast."""
    ipv6 = (network for network in closed if network.version == 6 and not network.is_multicast)
    return [network for network in ipv6 if not any(is_within(network, other) for other in (*mesh, _LINK_LOCAL_IPV6))]


def _covers(networks: Sequence[IPNetwork], inner: IPNetwork) -> bool:
    return any(is_within(inner, network) for network in networks)


def _would_close_mesh(closed: Sequence[IPNetwork], mesh: MeshNetworks) -> bool:
    """Return whether closing all private IPv6 networks would close the mesh, although it is open over IPv4."""
    return len(mesh) > 1 and is_within(mesh[1], _PRIVATE_IPV6) and not _covers(closed, mesh[0])


def _kinds(counterparts: Sequence[IPNetwork]) -> str:
    kinds = ("private" if network == _PRIVATE_IPV6 else "link-local" for network in counterparts)
    return f"{' and '.join(kinds)} IPv6 networks"


def _denial_gap(networks: Sequence[Network], mesh: MeshNetworks) -> Gap | None:
    """Find a network of a ClusterNetworkPolicy's `Deny` rules whose containers they deny in only one family."""
    for address in _one_sided(networks, mesh):
        block = _Matcher(networks).blocks_of(address)[0]
        remedy = f'add "{_counterpart(block, mesh)}" to its `networks`'
        return Gap(f"denies the containers in {block} over IPv{address.version} only", remedy)
    return None


def _one_sided(networks: Sequence[Network], mesh: MeshNetworks) -> Iterator[IPAddress]:
    """Yield sample addresses in the mesh that the networks match, although they miss that container's other address.

    The verdict changes only where a block or an exception begins or ends, so these places are enough as samples.
    """
    if len(mesh) < 2 or not networks:
        return
    matcher = _Matcher(networks)
    parts = [part for network in (*matcher.blocks, *matcher.exceptions) if (part := in_family(network, 4, mesh))]
    edges = {edge - int(mesh[0][0]) for part in parts for edge in (int(part[0]), int(part[-1]) + 1)}
    for offset in sorted(edges - {mesh[0].num_addresses}):
        addresses: list[IPAddress] = [mesh_range[offset] for mesh_range in mesh]
        matched = [address for address in addresses if matcher.blocks_of(address)]
        if len(matched) == 1:
            yield matched[0]


def _counterpart(block: IPNetwork, mesh: MeshNetworks) -> IPNetwork | None:
    return in_family(block, 6 if block.version == 4 else 4, mesh)


def _except(parts: Sequence[IPNetwork], block: IPNetwork, *, is_short: bool, is_elsewhere: bool = False) -> str:
    if is_short:
        where = f"the list with {block}" if is_elsewhere else "that list"
        return f"add {', '.join(json.dumps(f'!{part}') for part in parts)} to {where}"
    return f"add {', '.join(map(str, parts))} to the `except` of {block}"
