"""Groups the ends of connections by what some policies can tell apart. This module does no I/O.

Many containers have a label of their own, so equal labels would group few of them. Only the keys and values that a
selector mentions count. Sets of groups are integers, as in `bits`.
"""

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address, ip_network
from itertools import accumulate, chain
from operator import itemgetter, or_
from typing import Final, Literal, NamedTuple, assert_never

from msgspec import Struct
from msgspec.structs import replace

from gossip import PeerName
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.mesh.directory.model import DEVICE_LABEL, INTERNET_LABEL, Description, Entry, Ports
from weavemesh.policy import model
from weavemesh.policy.domains.patterns import patterns_of
from weavemesh.policy.endpoint import Endpoint
from weavemesh.policy.evaluation import is_peer
from weavemesh.policy.formats.short_form import HOST
from weavemesh.policy.preview import bits, outside
from weavemesh.policy.preview.requests import Member
from weavemesh.policy.selector import Requirement
from weavemesh.policy.twins import MeshNetworks, in_family

Kind = Literal["container", "device", "host", "outside"]
KINDS: Final[tuple[Kind, ...]] = ("container", "device", "host", "outside")
VERSIONS: Final = (4, 6)
_UNMENTIONED: Final = "\0"
_NO_POLICIES: Final = model.Policies()


class Host(Struct, frozen=True, kw_only=True):
    """A host with all that runs on it."""

    peer: str
    members: Sequence[Member]
    local: tuple[model.Policy, ...] = ()
    is_node: bool = False
    follows_file: bool = True
    """False if the host ignores the policies of the mesh file."""
    is_protectable: bool = True
    """While 0.7.0 is adjacent, a host may ignore the policies for hosts."""


class Group(NamedTuple):
    """Ends that the policies treat alike. Each host is a group of its own."""

    kind: Kind
    members: list[tuple[str, str]]
    """The name of each member, and the ID of its host."""
    addresses: list[int]
    """The IPv4 address of each member in the mesh."""
    samples: Mapping[int, Endpoint]
    """One endpoint for each IP version that the members have."""
    local: tuple[model.Policy, ...] = ()
    """The local policies that select the members."""
    follows_file: bool = False

    def sample(self, version: int = 4) -> Endpoint:
        """Return the endpoint for an IP version, or the only one."""
        return self.samples.get(version) or next(iter(self.samples.values()))

    @property
    def ports(self) -> Ports:
        entry = self.sample().entry
        return entry.ports if entry else ()


class Found(NamedTuple):
    """The end that has an address."""

    group: int
    name: str
    host: str


class Groups:
    """All clients and servers, in and outside the mesh."""

    def __init__(
        self,
        hosts: Sequence[Host],
        policies: Iterable[model.Policy],
        *,
        mesh: MeshNetworks,
        routes: Collection[IPNetwork] = (),
    ) -> None:
        """`policies` are all versions of those in the mesh file, with their twins."""
        self._hosts, self.mesh = hosts, mesh
        every = {id(policy): policy for policy in (*policies, *(one for host in hosts for one in host.local))}.values()
        self.rules = [rule for policy in every for rule in (*(policy.ingress or ()), *(policy.egress or ()))]
        peers = {peer for rule in self.rules for peer in rule.peers or ()} | {policy.subject for policy in every}
        self._mentioned: dict[str, set[str]] = {DEVICE_LABEL: set(), INTERNET_LABEL: set()}
        for required in (one for peer in peers if isinstance(peer, model.Pods) for one in peer.pods.requirements):
            self._mentioned.setdefault(required.key, set()).update(required.values)
        self._has_port_names = any(isinstance(port, model.PortName) for one in self.rules for port in one.ports or ())
        texts = {text for peer in peers if isinstance(peer, model.Network) for text in (peer.block, *peer.excepted)}
        self._networks = {text: ip_network(text) for text in texts}
        inside = [part for network in self._networks.values() if (part := in_family(network, 4, mesh))]
        self._borders = sorted({int(part[0]) + size for part in inside for size in (0, part.num_addresses)})
        domains = {name for peer in peers if isinstance(peer, model.Domains) for name in peer.names}
        self.parts = outside.parts(self._networks.values(), domains, routes=routes, mesh=mesh)
        inner = self._of_mesh()
        self.groups = [*inner, *(Group("outside", [(part.name, "")], [], part.samples) for part in self.parts)]
        self.all = (1 << len(self.groups)) - 1
        self.of_kind = dict.fromkeys(KINDS, 0)
        self.of_version = dict.fromkeys(VERSIONS, 0)
        self._of_namespace: dict[str, int] = defaultdict(int)
        self._of_label: dict[tuple[str, str | None], int] = defaultdict(int)
        self._of_pattern: dict[str, int] = defaultdict(int)
        self._with_label_sets = self.dns = 0
        for number, group in enumerate(self.groups):
            self._index(group, 1 << number)
        self._matching: dict[model.Peer, tuple[int, int]] = {}

    def _of_mesh(self) -> list[Group]:
        groups: dict[Hashable, Group] = {}
        keys = frozenset(self._mentioned)
        pairs = frozenset((key, value) for key, values in self._mentioned.items() for value in values)
        for name, host, member in _named(self._hosts):
            labels = member.labels
            local = self._selecting_locally(host, member) if host.local else ()
            key = (
                keys.intersection(labels),
                pairs.intersection(labels.items()),
                member.kind,
                member.namespace,
                member.has_ipv6,
                member.ports if self._has_port_names else (),
                member.address if member.kind == "host" or member.label_sets else None,
                bisect_right(self._borders, member.address),
                host.follows_file,
                tuple(map(id, local)) if local else (),
            )
            if (group := groups.get(key)) is None:
                kind: Kind = "host" if member.kind == "host" else "device" if DEVICE_LABEL in labels else "container"
                follows_file = host.follows_file and (kind != "host" or host.is_protectable)
                group = groups[key] = Group(kind, [], [], self._samples(host, member), local, follows_file)
            group.members.append((name, host.peer))
            group.addresses.append(member.address)
        return [*groups.values()]

    def _selecting_locally(self, host: Host, member: Member) -> tuple[model.Policy, ...]:
        entry = self._entry(member)
        return tuple(policy for policy in host.local if _NO_POLICIES.selects(policy, entry))

    def _entry(self, member: Member) -> Entry:
        ports = member.ports if self._has_port_names else ()
        entry = Entry(IPv4Address(member.address), member.name, member.kind, member.namespace, member.labels, ports)
        return replace(entry, description=Description("", label_sets=member.label_sets)) if member.label_sets else entry

    def _samples(self, host: Host, member: Member) -> dict[int, Endpoint]:
        entry = self._entry(member)
        samples = {4: Endpoint(entry.address, entry, is_mesh=True, owner=PeerName(host.peer), is_node=host.is_node)}
        for network in self.mesh[1:] if member.has_ipv6 else ():
            samples[6] = replace(samples[4], address=IPv6Address(int(network[0]) | member.address))
        return samples

    def _index(self, group: Group, bit: int) -> None:
        sample = group.sample()
        self.of_kind[group.kind] |= bit
        for version in group.samples:
            self.of_version[version] |= bit
        for pattern in (pattern for name in sample.names for pattern in patterns_of(name)):
            self._of_pattern[pattern] |= bit
        if sample.is_resolver:
            self.dns |= bit
        if sample.entry and group.kind != "host":
            self._of_namespace[sample.entry.namespace] |= bit
            for key in sample.entry.labels.keys() & self._mentioned.keys():
                self._of_label[key, None] |= bit
                self._of_label[key, sample.entry.labels[key]] |= bit
            if sample.entry.description:
                self._with_label_sets |= bit

    def of_parts(self, is_included: Callable[[outside.Part], bool]) -> int:
        """Return some of the groups outside the mesh."""
        first = len(self.groups) - len(self.parts)
        return bits.union(1 << number for number, part in enumerate(self.parts, start=first) if is_included(part))

    def selected_by(self, policy: model.Policy) -> int:
        """Return the groups that a policy selects, if their hosts follow it."""
        if isinstance(policy, model.HostPolicy):
            return self.matching(policy.hosts)[0]
        selected = self.matching(policy.subject)[0] & ~self._with_label_sets
        for number in bits.each(self._with_label_sets):
            entry = self.groups[number].sample().entry
            selected |= (entry is not None and _NO_POLICIES.selects(policy, entry)) << number
        return selected

    def matching(self, peer: model.Peer) -> tuple[int, int]:
        """Return the groups that a rule's peer matches over IPv4 and over IPv6. A group with one family is in both."""
        if (found := self._matching.get(peer)) is None:
            found = self._matching[peer] = self._match(peer)
        return found

    def _match(self, peer: model.Peer) -> tuple[int, int]:
        match peer:
            case model.Network():
                ipv4, ipv6 = (self._in_network(peer, version) for version in VERSIONS)
                return ipv4 | ipv6 & ~self.of_version[4], ipv6 | ipv4 & ~self.of_version[6]
            case model.Pods():
                labelled = self.all
                for required in peer.pods.requirements:
                    labelled &= self._satisfying(required)
                namespaces = (
                    self._of_namespace.values() if peer.namespace is None else [self._of_namespace[peer.namespace]]
                )
                found = self._confirmed(peer, (labelled & groups for groups in namespaces))
            case model.Hosts():
                named = self.of_kind["host"] if peer.name == model.ALL_HOSTS else self.of_host.get(peer.peer or "", 0)
                found = self._confirmed(peer, [named])
            case model.Domains():
                found = bits.union(self._of_pattern[name] for name in peer.names)
            case model.Resolvers():
                found = self.dns
            case model.Nodes():
                found = 0
            case _:
                assert_never(peer)
        return found, found

    def _confirmed(self, peer: model.Peer, candidates: Iterable[int]) -> int:
        """Return those sets of groups whose first member the evaluator accepts as this peer."""
        samples = ((groups, self.groups[bits.lowest(groups)].sample()) for groups in candidates if groups)
        return bits.union(groups for groups, sample in samples if is_peer(peer, sample, _NO_POLICIES))

    def _satisfying(self, required: Requirement) -> int:
        key = required.key
        with_key = self._of_label[key, None]
        with_value = bits.union(self._of_label[key, value] for value in required.values)
        cases: tuple[tuple[dict[str, str], int], ...] = (
            ({}, self.all & ~with_key),
            ({key: _UNMENTIONED}, with_key & ~with_value),
            ({key: next(iter(required.values), "")}, with_value),
        )
        return bits.union(groups for labels, groups in cases if required.matches(labels))

    def _in_network(self, network: model.Network, version: int) -> int:
        addresses, below = self._by_address[version]
        block, *excepted = (
            below[bisect_left(addresses, int(part[0]))] ^ below[bisect_right(addresses, int(part[-1]))]
            if part.version == version
            else 0
            for part in map(self._networks.__getitem__, (network.block, *network.excepted))
        )
        return block & ~bits.union(excepted)

    @cached_property
    def _by_address(self) -> dict[int, tuple[list[int], list[int]]]:
        """For each IP version, the sorted addresses of the samples, and the groups before each position."""
        index = {}
        for version in VERSIONS:
            numbers = bits.each(self.of_version[version])
            pairs = sorted((int(self.groups[number].samples[version].address), number) for number in numbers)
            below = accumulate((1 << number for _, number in pairs), or_, initial=0)
            index[version] = [address for address, _ in pairs], [*below]
        return index

    @cached_property
    def of_host(self) -> dict[str, int]:
        """The group of each host itself, by the host's ID."""
        return {self.groups[number].members[0][1]: 1 << number for number in bits.each(self.of_kind["host"])}

    def at(self, address: IPAddress) -> Found | None:
        """Return the end with this address, or None if it is in the mesh and unused."""
        if not any(address in network for network in self.mesh):
            # Each stretch of addresses ends where the next one begins.
            first = len(self.groups) - len(self.parts)
            starts = ((start, number) for number, part in enumerate(self.parts, first) for start in part.starts)
            below = [pair for pair in starts if pair[0].version == address.version and int(pair[0]) <= int(address)]
            return Found(max(below)[1], str(address), "") if below else None
        for number, group in enumerate(self.groups):
            if (ipv4 := int(address) & 0xFFFFFFFF) in group.addresses:
                return Found(number, *group.members[group.addresses.index(ipv4)])
        return None

    def is_single(self, groups: int) -> bool:
        """Return whether there is exactly one member."""
        return groups > 0 and not groups & (groups - 1) and len(self.groups[groups.bit_length() - 1].members) == 1

    def count(self, groups: int) -> int:
        """Return the number of members."""
        return sum((groups & having).bit_count() << digit for digit, having in enumerate(self._size_digits))

    @cached_property
    def _size_digits(self) -> list[int]:
        """For each binary digit, the groups whose size has it."""
        digits = [0] * max(len(group.members) for group in self.groups).bit_length()
        for number, group in enumerate(self.groups):
            for digit in bits.each(len(group.members)):
                digits[digit] |= 1 << number
        return digits

    def members(self, groups: int) -> Iterator[tuple[str, str]]:
        return chain.from_iterable(self.groups[number].members for number in bits.each(groups))


def _named(hosts: Sequence[Host]) -> list[tuple[str, Host, Member]]:
    """Return all members, sorted by their names for messages. Namesakes get the names of their hosts, or their IDs."""
    counts = Counter((member.kind, member.namespace, member.name) for host in hosts for member in host.members)
    named = []
    for host in hosts:
        own = [member.name for member in host.members if member.kind == "host"]
        host_name = own[0] if own and counts["host", "", own[0]] == 1 else host.peer
        for member in host.members:
            name = f"{member.namespace}/{member.name}" if member.namespace else member.name
            if member.kind == "host":
                name = HOST + host_name
            elif counts[member.kind, member.namespace, member.name] > 1:
                name += f".{host_name}"
            named.append((name, host, member))
    return sorted(named, key=itemgetter(0))
