"""Computes the addresses that each selector in a policy matches. This module does no I/O.

The pods of each host become one `Group` of set elements, with a hash of each pod's profile. Only new or changed pods
are matched, and only against selectors that could match. A new selector is matched against the distinct profiles.

*Work* is measured in comparisons of a pod with a selector, plus elements added.
"""

from array import array
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from itertools import chain
from math import inf
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from gossip import PeerName
from weavemesh.linux.nftables.elements import Group, at_addresses, element, set_of, with_changes, without_sets
from weavemesh.mesh.directory.model import Entry, Labels
from weavemesh.policy.enforce.profiles import Profiles, hashed_profiles
from weavemesh.policy.model import Hosts, Pods, Protocol, has_known_namespace, namespace_labels
from weavemesh.policy.selector_index import SelectorIndex

USUAL_WORK: Final = 16
"""Upper bound on the work needed to add an ordinary pod to the nftables sets of the selectors that match it.

Work is the number of selectors tested plus set elements added. With 1,000 typical policies, a pod needs about 8.
"""
USUAL_SETS_MAX: Final = 32
"""Maximum number of selectors and named ports that may be candidates to match a pod before the pod counts as *costly*.

Each match adds the pod to another nftables set, which needs a separate netlink message and is slow.
"""
USUAL_HOST_ELEMENTS: Final = 256 * USUAL_WORK
"""Upper bound on the set elements of an ordinary host. Copying this many costs about as much as receiving a change."""
GROWTH_MAX: Final = 250_000
"""Maximum number of set elements that a change of the policies adds at once: two for each pod of 1,100 full hosts.

Further pods are added by `set_pods`, whose caller limits the share of each host.
"""
_COPIES_PER_WORK: Final = 8
"""Copying this many set elements costs as much as adding one."""
_NUMBERS_MAX: Final = 1 << 16
"""Number of sets whose elements can be stored compactly. The sets are numbered anew when these numbers run out."""
_PREFIX_SHIFT: Final = 8
"""Number of low bits to drop from a pod's address to get its key in the index that finds hosts claiming the same
address.
"""


class PortMembers(Struct, frozen=True):
    """The set of (address, port) pairs of all pods that define this named port."""

    name: str
    protocol: Protocol


class Known(Struct, frozen=True):
    """Stands for the nftables set that holds the addresses of all pods whose labels have been published."""


Members = Pods | Hosts | PortMembers | Known
"""Specifies what an nftables set contains: the pods that match a selector, the hosts that a rule names, the pods with a
named port, or all pods whose labels are known.
"""

Left = Literal["nothing", "costly", "any"]


class Progress(Struct, frozen=True):
    """The outcome of adding one host's pods to the nftables sets: the work done, and which pods remain to be added."""

    work: int = 0
    costly_work: int = 0
    """The part of the total work that was spent on costly pods, meaning pods that unusually many selectors could match.
    """
    left: Left = "nothing"
    """Which of the host's pods have yet to be added to the nftables sets.

    "costly" means only pods that unusually many selectors could match. Until a pod is added, the firewall treats its
    labels as unknown.
    """
    elements: int = 0
    """Total number of elements that the host's pods now have in all nftables sets of pod addresses."""


class _Match(Struct, frozen=True):
    elements: set[int] | None
    """One packed element for each nftables set that the pod belongs to. The caller must fill in the pod's address.

    None if the pod was skipped because too many selectors could match it.
    """
    work: int
    is_costly: bool


class _Matched(Struct):
    """The pods that are about to be added to the nftables sets. The last three fields are those of `Progress`."""

    hashes: dict[int, int] = {}
    """Maps each pod's address to its hash."""
    namespaces: list[int] = []
    """A hash of each pod's namespace, in the order of `hashes`."""
    elements: list[int] = []
    work: int = 0
    costly_work: int = 0
    left: Left = "nothing"


class _Selectors:
    """Finds the selectors and named ports that match a pod."""

    def __init__(
        self, numbers: Mapping[Members, int], namespaces: Mapping[str, Labels], *, earlier: "_Selectors | None" = None
    ) -> None:
        self.numbers = numbers
        self.namespaces = namespaces
        self._known = self.numbers.get(Known())
        self._ports = {
            (member.name, str(member.protocol)): number
            for member, number in self.numbers.items()
            if isinstance(member, PortMembers)
        }
        self._hosts = [(member, number) for member, number in self.numbers.items() if isinstance(member, Hosts)]
        of_pods = {pods: number for pods, number in numbers.items() if isinstance(pods, Pods)}
        self._index: SelectorIndex[Pods, int] = SelectorIndex(of_pods, earlier=earlier._index if earlier else None)

    def match(self, pod: Entry, *, owner: PeerName, with_costly: bool) -> _Match:
        """Find the nftables sets that a pod belongs to, according to its labels and named ports.

        `owner` is the host that has published the pod. A pod that unusually many selectors could match is skipped
        unless `with_costly` is True.
        """
        of_namespace = namespace_labels(pod, self.namespaces)
        candidates = self._index.candidates(pod.labels, namespace=pod.namespace, namespace_labels=of_namespace)
        elements = {
            element(number, port=port.number)
            for port in (pod.ports if self._ports else ())
            if (number := self._ports.get((port.name, port.protocol.lower()))) is not None
        }
        is_costly, work = len(candidates) + len(elements) > USUAL_SETS_MAX, 1 + (len(pod.labels) + len(pod.ports)) // 8
        if is_costly and not with_costly:
            return _Match(None, work, is_costly)
        elements.update(element(number) for pods, number in candidates if pods.matches(pod, self.namespaces))
        if pod.kind == "host":
            elements.update(element(number) for hosts, number in self._hosts if hosts.matches(pod, owner=owner))
            work += len(self._hosts) // 8
        if self._known is not None and has_known_namespace(pod, self.namespaces):
            elements.add(element(self._known))
        return _Match(elements, work + len(candidates), is_costly)


class _Difference(Struct, frozen=True):
    """The set elements that each pod of a profile gains and loses. The caller must fill in the pod's address."""

    gained: Set[int] = frozenset()
    lost: Set[int] = frozenset()


_NO_DIFFERENCE: Final = _Difference()


class _Transition:
    """Finds out what other selectors, or other labels of namespaces, mean for each profile."""

    def __init__(self, before: _Selectors, after: _Selectors, profiles: Profiles) -> None:
        self._before, self._after, self._profiles = before, after, profiles
        added = {member: number for member, number in after.numbers.items() if member not in before.numbers}
        self._added = _Selectors(added, after.namespaces)
        self.removed = {number for member, number in before.numbers.items() if member not in after.numbers}
        """The numbers of the sets that are no longer needed."""
        names = before.namespaces.keys() | after.namespaces.keys()
        self._relabelled = {name for name in names if before.namespaces.get(name) != after.namespaces.get(name)}
        self._differences: dict[int, _Difference | None] = {}

    def concerned(self, in_use: Set[int]) -> Set[int]:
        """Return those hashes of namespaces in `in_use` that have other labels, or that a new member may reach."""
        selectors = [member for member in self._added.numbers if isinstance(member, Pods)]
        if len(selectors) < len(self._added.numbers):
            return in_use
        namespaces = self._after.namespaces
        names = self._relabelled.union(pods.namespace for pods in selectors if pods.namespace is not None)
        by_labels = {pods.namespaces for pods in selectors if pods.namespace is None}
        names.update(name for name, labels in namespaces.items() if any(part.matches(labels) for part in by_labels))
        # Other clusters have namespaces that this one lacks, and a selector can match them by name.
        foreign = in_use - set(map(hash, namespaces)) if by_labels else set()
        return in_use & set(map(hash, names)) | foreign

    def difference(self, hashed: int, *, owner: PeerName) -> _Difference | None:
        """Return what changes for a profile, or None if the profile was not kept or is costly."""
        if hashed not in self._differences:
            pod = self._profiles.sample(hashed)
            self._differences[hashed] = None if pod is None else self._compare(pod, owner)
        return self._differences[hashed]

    def _compare(self, pod: Entry, owner: PeerName) -> _Difference | None:
        def elements(selectors: _Selectors) -> set[int] | None:
            return selectors.match(pod, owner=owner, with_costly=False).elements

        if pod.namespace in self._relabelled:
            old, new = elements(self._before), elements(self._after)
            if old is None or new is None:
                return None
            return _NO_DIFFERENCE if old == new else _Difference(new - old, old - new)
        if (gained := elements(self._added)) == set():
            return _NO_DIFFERENCE
        return None if gained is None or elements(self._after) is None else _Difference(gained)


class _Host(Struct, frozen=True):
    """The pods of one host that have been added to the nftables sets.

    They are stored as arrays, because a mesh may have 100,000 pods.
    """

    addresses: Sequence[int] = ()
    hashes: Sequence[int] = ()
    """A hash of each pod's profile, in the order of `addresses`."""
    namespaces: Sequence[int] = ()
    """A hash of each pod's namespace, in the order of `addresses`."""
    elements: Group = ()


_NO_PODS: Final = _Host()


class MemberSets:
    """Computes the contents of the nftables sets that hold the pod addresses for each selector and named port in
    policies.
    """

    def __init__(self) -> None:
        self._selectors = _Selectors({}, {})
        self._next_number = 0
        self._profiles = Profiles()
        self._outdated_hosts: set[PeerName] = set()
        self._resized_hosts: set[PeerName] = set()
        self._hosts: dict[PeerName, _Host] = {}
        self._hosts_by_prefix: dict[int, set[PeerName]] = {}
        """The hosts that have pods in each address prefix, used to find conflicting claims to an address."""
        self._shrunk: set[int] = set()
        """The IDs of the nftables sets that may have lost an element since the last `update`, because a pod left or
        changed.
        """

    @property
    def numbers(self) -> Mapping[Members, int]:
        """Maps each pod selector or named port to the number that identifies its nftables set in packed elements."""
        return self._selectors.numbers

    def set_members(self, members: Collection[Members], namespaces: Mapping[str, Labels]) -> bool:
        """Set the selectors and named ports that need an nftables set of pod addresses, and the labels of each
        namespace.

        Return True if this emptied the sets. The caller must then call `set_pods` again for every host, and otherwise
        for those of `pop_outdated_hosts`.

        Matching all pods of a large cluster again takes seconds, and its policies and namespaces change often. So the
        sets keep their numbers, and only the profiles of the concerned namespaces are matched again.
        """
        before = self._selectors
        added = [member for member in members if member not in before.numbers]
        lacks_numbers = self._next_number + len(added) > _NUMBERS_MAX
        if not members or not before.numbers or bool(namespaces) != bool(before.namespaces) or lacks_numbers:
            self._selectors = _Selectors({member: number for number, member in enumerate(members)}, namespaces)
            self._next_number = len(members)
            self._profiles = Profiles()
            self._hosts = {}
            self._hosts_by_prefix = {}
            self._shrunk = set()
            self._outdated_hosts = set()
            self._resized_hosts = set()
            return True
        if not added and len(members) == len(before.numbers) and namespaces == before.namespaces:
            return False
        numbers = {member: before.numbers[member] for member in members if member in before.numbers}
        numbers.update((member, number) for number, member in enumerate(added, start=self._next_number))
        self._next_number += len(added)
        self._selectors = _Selectors(numbers, namespaces, earlier=before)
        transition = _Transition(before, self._selectors, self._profiles)
        concerned = transition.concerned(set(chain.from_iterable(host.namespaces for host in self._hosts.values())))
        room = GROWTH_MAX
        for peer in [*self._hosts]:
            room -= self._follow(peer, transition, namespaces=concerned, room=room)
        return False

    def _follow(self, peer: PeerName, transition: _Transition, *, namespaces: Set[int], room: int) -> int:
        """Update a host's pods in these namespaces, and return the number of new elements, which is at most `room`.

        A pod that cannot be updated is removed from every set, so that its labels count as unknown.
        """
        host = self._hosts[peer]
        gained: list[int] = []
        lost: set[int] = set()
        outdated: set[int] = set()
        for address, hashed, namespace in zip(host.addresses, host.hashes, host.namespaces, strict=True):
            if namespace not in namespaces:
                continue
            difference = transition.difference(hashed, owner=peer)
            if difference is None or len(gained) + len(difference.gained) > room:
                outdated.add(address)
            elif difference is not _NO_DIFFERENCE:
                at_address = element(0, address).__or__
                gained += map(at_address, difference.gained)
                lost.update(map(at_address, difference.lost))
        elements = with_changes(without_sets(host.elements, transition.removed), removed=lost, added=gained)
        if elements is not host.elements:
            self._shrunk.update(map(set_of, lost))
            self._hosts[peer] = replace(host, elements=elements)
            self._resized_hosts.add(peer)
        if outdated:
            self._change(peer, outdated, _Matched())
            self._outdated_hosts.add(peer)
        return len(gained)

    def pop_outdated_hosts(self) -> set[PeerName]:
        """Return the hosts of which `set_members` has removed some pods since the last call."""
        hosts = self._outdated_hosts
        self._outdated_hosts = set()
        return hosts

    def pop_resized_hosts(self) -> dict[PeerName, int]:
        """Return the hosts whose elements `set_members` has changed since the last call, with their number."""
        hosts = self._resized_hosts
        self._resized_hosts = set()
        return {peer: len(self._hosts.get(peer, _NO_PODS).elements) for peer in hosts}

    def set_pods(
        self, peer: PeerName, pods: Sequence[Entry], *, work_max: float = inf, with_costly: bool = True
    ) -> Progress:
        """Replace a host's pods in the nftables sets of pod addresses. If two hosts publish one address, the later call
        wins.

        A pod that is gone or has changed is always removed. Pods are added only until the work done, counted in
        selectors tested plus elements added, reaches `work_max`.
        """
        return self._replace(
            peer,
            self._hosts.get(peer, _NO_PODS).addresses,
            pods,
            usual_elements=USUAL_WORK * len(pods),
            work_max=work_max,
            with_costly=with_costly,
        )

    def change_pods(
        self, peer: PeerName, changed: Mapping[int, Entry | None], *, work_max: float = inf, with_costly: bool = True
    ) -> Progress:
        """Replace a host's pods at some addresses, as `set_pods` does for all. None in `changed` removes a pod.

        `Progress.left` does not cover the pods that earlier calls have left out.
        """
        return self._replace(
            peer,
            changed.keys(),
            [pod for pod in changed.values() if pod is not None],
            usual_elements=USUAL_HOST_ELEMENTS,
            work_max=work_max,
            with_costly=with_costly,
        )

    def _replace(
        self,
        peer: PeerName,
        addresses: Iterable[int],
        pods: Sequence[Entry],
        *,
        usual_elements: int,
        work_max: float,
        with_costly: bool,
    ) -> Progress:
        """Replace a host's pods at `addresses` with `pods`.

        Any change copies all of the host's set elements, so a host with many could make small changes expensive. The
        elements beyond `usual_elements` therefore count as work.
        """
        before = self._hosts.get(peer, _NO_PODS)
        unusual_elements = max(0, len(before.elements) - usual_elements)
        if unusual_elements and work_max <= 0:
            # No work is left for picking out the changed pods, so all are removed.
            self._clear(peer)
            return Progress(unusual_elements // _COPIES_PER_WORK, left="any")
        described, samples = hashed_profiles(pods, owner=peer)
        present = dict(zip(before.addresses, before.hashes, strict=True))
        outdated = {address for address in present.keys() & addresses if described.get(address) != present[address]}
        new = {address: hashed for address, hashed in described.items() if present.get(address) != hashed}
        matched = self._match(new, samples, owner=peer, work_max=work_max, with_costly=with_costly)
        work = matched.work
        if outdated or matched.hashes:
            self._remove_from_others(peer, matched.hashes.keys())
            self._change(peer, outdated, matched)
            for hashed in matched.hashes.values():
                self._profiles.add(hashed, samples[hashed], owner=peer)
            work += unusual_elements // _COPIES_PER_WORK
        return Progress(work, matched.costly_work, matched.left, len(self._hosts.get(peer, _NO_PODS).elements))

    def _match(
        self,
        hashes: Mapping[int, int],
        samples: Mapping[int, Entry],
        *,
        owner: PeerName,
        work_max: float,
        with_costly: bool,
    ) -> _Matched:
        """Find the set elements of pods until the work reaches `work_max`. See `hashed_profiles`."""
        matched = _Matched()
        matches: dict[int, _Match] = {}
        for address, hashed in hashes.items():
            if matched.work >= work_max:
                matched.left = "any"
                break
            cost = 0
            if (match := matches.get(hashed)) is None:
                match = matches[hashed] = self._selectors.match(samples[hashed], owner=owner, with_costly=with_costly)
                cost = match.work
            if match.elements is None:
                matched.left = "costly"
            else:
                matched.hashes[address] = hashed
                matched.namespaces.append(hash(samples[hashed].namespace))
                matched.elements += map(element(0, address).__or__, match.elements)
                cost += len(match.elements)
                matched.costly_work += cost if match.is_costly else 0
            matched.work += cost
        return matched

    def update(self) -> tuple[dict[PeerName, Group], set[int]]:
        """Return the current contents of the nftables sets of pod addresses, as packed elements grouped by host.

        Also return the IDs of the sets that may have lost an element since the last call.
        """
        shrunk, self._shrunk = self._shrunk, set()
        return {peer: host.elements for peer, host in self._hosts.items()}, shrunk

    def _remove_from_others(self, peer: PeerName, addresses: Set[int]) -> None:
        """Remove the pods that other hosts have at these addresses, which `peer` has taken over."""
        neighbours = {host for prefix in _prefixes(addresses) for host in self._hosts_by_prefix.get(prefix, ())}
        for neighbour in neighbours - {peer}:
            if taken := addresses & set(self._hosts[neighbour].addresses):
                self._change(neighbour, taken, _Matched())

    def _change(self, peer: PeerName, removed: Set[int], added: _Matched) -> None:
        """Remove a host's pods at the addresses `removed` from every nftables set, and add others."""
        host = self._hosts.get(peer, _NO_PODS)
        hashes = dict(zip(host.addresses, host.hashes, strict=True))
        namespaces = dict(zip(host.addresses, host.namespaces, strict=True))
        self._profiles.remove(hashes[address] for address in removed)
        for address in removed:
            del hashes[address]
            del namespaces[address]
        hashes.update(added.hashes)
        namespaces.update(zip(added.hashes, added.namespaces, strict=True))
        lost = at_addresses(host.elements, removed)
        self._shrunk.update(map(set_of, lost))
        elements = with_changes(host.elements, removed=lost, added=added.elements)
        addresses = array("I", hashes)
        self._store(peer, _Host(addresses, array("q", hashes.values()), array("q", namespaces.values()), elements))

    def _clear(self, peer: PeerName) -> None:
        self._shrunk.update(map(set_of, self._hosts[peer].elements))
        self._profiles.remove(self._hosts[peer].hashes)
        self._store(peer, _NO_PODS)

    def _store(self, peer: PeerName, host: _Host) -> None:
        old_prefixes = _prefixes(self._hosts.pop(peer, _NO_PODS).addresses)
        new_prefixes = _prefixes(host.addresses)
        for prefix in old_prefixes - new_prefixes:
            self._hosts_by_prefix[prefix].remove(peer)
            if not self._hosts_by_prefix[prefix]:
                del self._hosts_by_prefix[prefix]
        for prefix in new_prefixes - old_prefixes:
            self._hosts_by_prefix.setdefault(prefix, set()).add(peer)
        if host.addresses:
            self._hosts[peer] = host


def _prefixes(addresses: Collection[int]) -> set[int]:
    return {address >> _PREFIX_SHIFT for address in addresses}
