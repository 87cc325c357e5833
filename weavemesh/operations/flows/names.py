"""Finds the names of the addresses in conntrack entries."""

from ipaddress import IPv4Address, IPv6Address
from typing import Final, Self

from msgspec import Struct

from gossip import PeerName
from weavemesh.base.types import IPAddress
from weavemesh.mesh.directory.model import DEVICE_LABEL, Entry
from weavemesh.mesh.directory.service import Directory
from weavemesh.operations.flows.own_pods import OwnPods
from weavemesh.policy.endpoints import Endpoints

SINGLE_LOOKUPS_MAX: Final = 2
"""Number of a host's addresses that are looked up one by one. Each lookup unpacks the host's document, so for more
addresses it is cheaper to read all of its names at once.
"""


class User(Struct, frozen=True, gc=False):
    """What a flow shows of a host, pod, container or device."""

    display_name: str | None = None
    is_device: bool = False

    @classmethod
    def of(cls, entry: Entry | None) -> Self:
        return cls() if entry is None else cls(entry.display_name, DEVICE_LABEL in entry.labels)


class End(Struct, frozen=True, gc=False):
    """An address of a connection, and who has it now."""

    address: IPAddress
    text: str
    user: User


class Names(dict[bytes, End]):
    """A cache by packed address, for one listing or one batch of events. It looks up missing entries on demand."""

    def __init__(self, directory: Directory, pods: OwnPods, endpoints: Endpoints) -> None:
        super().__init__()
        self._directory, self._pods, self._endpoints = directory, pods, endpoints
        self._lookups: dict[PeerName, int] = {}
        self._users: dict[PeerName, dict[bytes, User]] = {}
        """The users of the hosts that were read at once, by packed IPv4 address."""

    def __missing__(self, packed: bytes) -> End:
        address = IPv4Address(packed) if len(packed) == 4 else IPv6Address(packed)
        user = self._user(address)
        if user.display_name is None and self._pods.is_protected_host(packed):
            user = User.of(self._endpoints.own_host_at(address).entry)
        self[packed] = end = End(address, str(address), user)
        return end

    def _user(self, address: IPAddress) -> User:
        host = self._directory.owner_at(address)
        if host is not None and host != self._directory.own_name:
            self._lookups[host] = self._lookups.get(host, 0) + 1
            if self._lookups[host] > SINGLE_LOOKUPS_MAX:
                # A pod's IPv6 address ends with its IPv4 address.
                return self._users_on(host).get(address.packed[-4:]) or User()
        found = self._directory.user(address)
        return User.of(found[1] if found else None)

    def _users_on(self, host: PeerName) -> dict[bytes, User]:
        if host not in self._users:
            # If a host lists an address twice, the first entry counts, as in a single lookup.
            entries = reversed(self._directory.users(host))
            self._users[host] = {entry.address.packed: User.of(entry) for entry in entries}
        return self._users[host]
