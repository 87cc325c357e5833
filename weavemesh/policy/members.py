"""The addresses that each selector of a policy selects. Pure.

Many pods differ in nothing but their name and address. Selectors are matched once for all of them.
"""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Address
from typing import Any

from msgspec import Struct

from gossip import PeerName
from weavemesh.directory.model import Entry, Labels
from weavemesh.policy.model import Pods, Protocol, has_known_namespace


class PortMembers(Struct, frozen=True):
    """The ports of this name, with the addresses that have them."""

    name: str
    protocol: Protocol


class Known(Struct, frozen=True):
    """Everything in the mesh that is described."""


Members = Pods | PortMembers | Known
"""What a set has."""


class Profile(Struct, frozen=True, eq=False):
    """What pods have in common that no selector can tell apart."""

    sample: Entry


Groups = Mapping[Profile, frozenset[bytes]]
"""The elements of a set, by profile."""


class MemberSets:
    """The elements of all sets in use."""

    def __init__(self) -> None:
        self._entries: dict[IPv4Address, tuple[PeerName, Entry, Profile]] = {}
        self._hosts: dict[PeerName, set[IPv4Address]] = {}
        self._profiles: dict[Any, Profile] = {}
        self._addresses: dict[str, dict[Profile, frozenset[bytes]]] = {}
        """By namespace and profile."""
        self._changed: set[Profile] = set()
        """Profiles whose addresses have changed since the last `update`."""
        self._new: set[Profile] = set()
        """Those of them that did not exist before."""
        self._shrunk: set[Profile] = set()
        """Those of them that have lost an address."""
        self._namespaces: Mapping[str, Labels] = {}
        self._sets: dict[str, Groups] = {}

    def set_pods(self, peer: PeerName, pods: Sequence[Entry]) -> None:
        """Set all that a host describes. If two hosts describe an address, the later one counts."""
        described = {pod.address: pod for pod in pods if pod.is_described}
        added: dict[Profile, list[bytes]] = {}
        removed: dict[Profile, list[bytes]] = {}
        for address in self._hosts.get(peer, set()) - described.keys():
            if address in self._entries and self._entries[address][0] == peer:
                removed.setdefault(self._entries.pop(address)[2], []).append(address.packed)
        for address, entry in described.items():
            before = self._entries.get(address)
            if before is not None and before[:2] == (peer, entry):
                continue
            profile = self._profile(entry)
            self._entries[address] = peer, entry, profile
            if before is None or before[2] is not profile:
                added.setdefault(profile, []).append(address.packed)
                if before is not None:
                    removed.setdefault(before[2], []).append(address.packed)
        self._hosts[peer] = set(described)
        for profile in added.keys() | removed.keys():
            self._change(profile, added.get(profile, ()), removed.get(profile, ()))

    def reset(self, namespaces: Mapping[str, Labels]) -> None:
        """The next sets may mean something else. `namespaces`: the labels of the namespaces."""
        self._namespaces = namespaces
        self._sets = {}

    def update(self, wanted: Mapping[str, Members]) -> tuple[dict[str, Groups], bool]:
        """The elements of these sets by name, and whether one of them has lost an element since the last call."""
        has_lost = any(profile in groups for groups in self._sets.values() for profile in self._shrunk)
        self._sets = {name: self._groups(name, members) for name, members in wanted.items()}
        self._changed, self._new, self._shrunk = set(), set(), set()
        return self._sets, has_lost

    def _profile(self, entry: Entry) -> Profile:
        key = _key(entry)
        if key not in self._profiles:
            self._profiles[key] = profile = Profile(entry)
            self._new.add(profile)
        return self._profiles[key]

    def _change(self, profile: Profile, added: Iterable[bytes], removed: Sequence[bytes]) -> None:
        there = self._addresses.setdefault(profile.sample.namespace, {})
        there[profile] = there.get(profile, frozenset()).difference(removed).union(added)
        if not there[profile]:
            del there[profile], self._profiles[_key(profile.sample)]
        self._changed.add(profile)
        if removed:
            self._shrunk.add(profile)

    def _groups(self, name: str, members: Members) -> Groups:
        groups = self._sets.get(name)
        if groups is None:
            one = members.namespace if isinstance(members, Pods) else None
            there = self._addresses.values() if one is None else [self._addresses.get(one, {})]
            found = ((profile, self._elements(members, profile)) for profiles in there for profile in profiles)
        else:
            changed = {profile: self._elements(members, profile) for profile in self._changed if profile in groups}
            changed |= {profile: elements for profile in self._new if (elements := self._elements(members, profile))}
            if not changed:
                return groups
            found = ((profile, elements) for profile, elements in {**groups, **changed}.items())
        return {profile: elements for profile, elements in found if elements}

    def _elements(self, members: Members, profile: Profile) -> frozenset[bytes]:
        """What this profile adds to a set."""
        if isinstance(members, Pods) and not members.matches(profile.sample, self._namespaces):
            return frozenset()
        if isinstance(members, Known) and not has_known_namespace(profile.sample, self._namespaces):
            return frozenset()
        addresses = self._addresses[profile.sample.namespace].get(profile, frozenset())
        if not isinstance(members, PortMembers):
            return addresses
        ports = [
            one.number.to_bytes(2) + bytes(2)
            for one in profile.sample.ports
            if (one.name, one.protocol.lower()) == (members.name, members.protocol)
        ]
        return frozenset(address + port for address in addresses for port in ports)


def _key(entry: Entry) -> Any:
    return entry.kind, entry.namespace, tuple(sorted(entry.labels.items())), entry.ports
