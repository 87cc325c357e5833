"""Handles allowed domain names that resolve to the address of a pod.

When that address is reassigned to another pod, the firewall stops allowing it for the domain name.
"""

from collections.abc import Iterator
from ipaddress import IPv4Address, ip_address

from gossip import PeerName
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory.model import UsersChange
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.peers.ipv6 import embedded_address
from weavemesh.policy.domains.sets import DomainSets


class AddressReuse:
    """Revokes a mesh address that an allowed domain name resolved to, once a different pod has that address.

    While no pod has the address, it stays allowed, because a stopped container may come back with the same address.
    """

    def __init__(self, directory: Directory, pool: AddressPool, sets: DomainSets) -> None:
        self._directory, self._pool, self._sets = directory, pool, sets
        self._display_names: dict[bytes, str | None] = {}
        """Maps each mesh address returned for an allowed domain name to the display name of the pod with that address.

        The value is None until such a pod is known.
        """
        sets.allowed.watch(self._note)
        directory.users_changed.watch(self._review)

    def _note(self, packed: bytes) -> None:
        address = ip_address(packed)
        if packed not in self._display_names and any(address in network for network in self._pool.networks()):
            self._display_names[packed] = self._display_name(packed)

    def _review(self, host: PeerName, change: UsersChange | None) -> None:
        if not self._display_names:
            return
        if change is None:
            affected = {packed for packed in self._display_names if self._owner(packed) == host}
        else:
            affected = self._display_names.keys() & self._changed_addresses(change)
        for packed in affected:
            before = self._display_names[packed]
            if packed not in self._sets.learned:
                del self._display_names[packed]
            elif before is None:
                self._display_names[packed] = self._display_name(packed)
            elif self._display_name(packed) not in (None, before):
                del self._display_names[packed]
                self._sets.revoke(packed)

    def _changed_addresses(self, change: UsersChange) -> Iterator[bytes]:
        prefix = self._pool.ula
        for pod in (*change.added, *change.removed):
            yield pod.address.packed
            if prefix is not None:
                yield embedded_address(prefix, pod.address).packed

    def _owner(self, packed: bytes) -> PeerName | None:
        return self._directory.owner(IPv4Address(packed[-4:]))

    def _display_name(self, packed: bytes) -> str | None:
        user = self._directory.user(ip_address(packed))
        return None if user is None else user[1].display_name
