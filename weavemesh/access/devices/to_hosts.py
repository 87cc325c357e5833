"""Builds the chain that lets devices reach hosts, as far as the policies for those hosts allow it.

The device's own host applies these rules too, and does not leave them to the other end. That host may run an older
release, may have lost the mesh file, or may only observe. It is then open to the mesh, but must stay closed to devices.
"""

from collections.abc import Iterator
from ipaddress import IPv4Address, ip_address, ip_network
from itertools import product
from typing import Final

from gossip import PeerName
from weavemesh.base.types import DEVICE_IDENT
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.names import hashed
from weavemesh.mesh.directory.model import UsersChange
from weavemesh.mesh.directory.service import Directory
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.enforce.compiler import INGRESS, Family, port_match
from weavemesh.policy.evaluation import rules_for
from weavemesh.policy.model import HostPolicy, Hosts, Policies, PortRange

_CHAIN: Final = "to-hosts"


class ToHosts:
    """Follows the mesh addresses of the plain hosts, and builds the rules for this host's devices."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._addresses: dict[PeerName, list[IPv4Address]] = {}
        """A cache of the directory, in which finding a host's own entry takes a pass over its containers."""
        directory.users_changed.watch(self._on_users_changed)

    def _on_users_changed(self, peer: PeerName, change: UsersChange | None) -> None:
        if change is None or any(entry.kind == "host" for entry in (*change.added, *change.removed)):
            self._addresses.pop(peer, None)

    def build(self, policies: Policies, families: tuple[Family, ...]) -> tuple[nft.Chain, tuple[nft.Map, ...]]:
        """Return the chain, which accepts or returns, and the sets that it uses."""
        rules: dict[nft.Rule, None] = {}
        sets: dict[str, nft.Map] = {}
        devices = {family: self._devices(family) for family in families if policies.for_hosts}
        for policy, family in product(policies.for_hosts, families):
            name = hashed(f"protected{family.version}", policy.hosts)
            if not (
                matches := [(source, *ports) for device, source in devices[family] for ports in _ports(policy, device)]
            ):
                continue
            if name not in sets:
                sets[name] = nft.set_of(name, family.type, map(family.address, self._selected(policy.hosts)))
            to_host = nft.is_in(nft.DADDR[family.version], name)
            rules |= dict.fromkeys((to_host, *match, nft.ACCEPT) for match in ((nft.CT_STATE_RELATED,), *matches))
        return nft.Chain(_CHAIN, tuple(rules)), tuple(sets.values())

    def _devices(self, family: Family) -> list[tuple[Endpoint, nft.Part]]:
        """Return each of this host's devices, with the match for its packets."""
        entries = (entry for ident, entry in self._directory.pods().items() if ident.startswith(DEVICE_IDENT))
        devices = (Endpoint(ip_address(family.address(entry.address)), entry, is_mesh=True) for entry in entries)
        return [(device, nft.saddr(ip_network(device.address))) for device in devices]

    def _selected(self, hosts: Hosts) -> Iterator[IPv4Address]:
        directory = self._directory
        for peer in directory.hosts():
            if hosts.includes(peer) and directory.clusters.of(peer) is None:
                if peer not in self._addresses:
                    self._addresses[peer] = [user.address for user in directory.users(peer) if user.kind == "host"]
                yield from self._addresses[peer]


def _ports(policy: HostPolicy, device: Endpoint) -> Iterator[tuple[nft.Part, ...]]:
    """Yield a match for each range of ports that the policy opens to the device."""
    for rule in rules_for(device, [policy]):
        if rule.ports is None:
            yield ()
        yield from (port_match(port, INGRESS) for port in rule.ports or () if isinstance(port, PortRange))
