"""Finds the connections whose verdict differs between two versions of the policies. This module does no I/O.

Even between groups, there are too many pairs and ports to evaluate each. But a verdict depends only on which rules
match, so the rules of a group divide its peers and ports into a few sets, and the evaluator sees one sample of each.
Sets of groups and of ports are integers, as in `bits`.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address
from math import inf
from typing import Final, NamedTuple, TypeVar

from msgspec.structs import replace

from gossip import PeerName
from weavemesh.mesh.directory.model import INTERNET_LABEL
from weavemesh.policy import model
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.preview import bits
from weavemesh.policy.preview.groups import VERSIONS, Group, Groups
from weavemesh.policy.preview.traffic import PortRanges

T = TypeVar("T")

STEPS_MAX: Final = 3_000_000
"""Maximum number of operations on sets, which take about a second. 600 usual policies need less than a third."""
_TAGS_PER_STEP: Final = 32
_ELSEWHERE: Final = IPv4Address("0.0.0.1")

Traffic = tuple[int, int]
"""The ports that are allowed over IPv4, and over IPv6."""
_Allowed = dict[Traffic, int]
"""The peers of a group in one direction, by what the group's policies allow for them."""
_Both = dict[tuple[Traffic, Traffic], int]
"""The same, by what is allowed before and after the change."""
_Matching = tuple[tuple[model.Rule, tuple[int, ...]], ...]
"""The rules that match some peers, each with the IP versions in which it does."""


class Difference(NamedTuple):
    """Some ports that open or close between all of some clients and all of some servers."""

    is_opened: bool
    servers: int
    traffic: int
    version: int | None
    """The IP version, or None for all that a client and a server share."""
    clients: int


class _TooManySteps(Exception):
    """Ends the search for differences."""


class Comparison:
    """Evaluates the policies of the mesh file before and after a change, together with those of each host."""

    def __init__(self, groups: Groups, before: Sequence[model.Policy], after: Sequence[model.Policy]) -> None:
        """A policy that has not changed should be the same object in both."""
        self.groups = groups
        self._of_ports: dict[Hashable, int] = defaultdict(int)
        for number, group in enumerate(groups.groups):
            self._of_ports[group.ports] |= 1 << number
        self.ports = PortRanges(groups.rules, {group.ports for group in groups.groups})
        self._bundle_numbers: dict[tuple[int, ...], int] = {}
        self._bundles: dict[int, Sequence[model.Policy]] = {}
        self._selecting = {
            direction: (self._selections(before, direction), self._selections(after, direction))
            for direction in model.DIRECTIONS
        }
        self._allowed: dict[Hashable, _Allowed] = {}
        self._traffic: dict[Hashable, int] = {}
        self._verdicts: dict[Hashable, bool] = {}
        self._steps = 0
        self._steps_max = inf
        self.uncompared = 0
        """The servers that `differences` had to leave out."""

    def _selections(self, policies: Sequence[model.Policy], direction: model.Direction) -> list[tuple[int, ...]]:
        """Return for each group the numbers of the bundles that select it and have rules for this direction."""
        groups = self.groups.groups
        following = bits.union(1 << number for number, group in enumerate(groups) if group.follows_file)
        by_subjects: dict[int, list[model.Policy]] = defaultdict(list)
        for policy in (policy for policy in policies if policy.rules(direction) is not None):
            by_subjects[self.groups.selected_by(policy) & following].append(policy)
        selecting: list[tuple[int, ...]] = [()] * len(groups)
        for number, group in enumerate(groups):
            if group.local and (local := [policy for policy in group.local if policy.rules(direction) is not None]):
                selecting[number] = (self._bundle(local),)
        for subjects, bundle in by_subjects.items():
            added = (self._bundle(bundle),)
            for number in bits.each(subjects):
                selecting[number] += added
        return selecting

    def _bundle(self, policies: Sequence[model.Policy]) -> int:
        """Return a number for some policies that select the same groups."""
        number = self._bundle_numbers.setdefault(tuple(map(id, policies)), len(self._bundle_numbers))
        self._bundles[number] = policies
        return number

    def _count(self, steps: int) -> None:
        self._steps += steps
        if self._steps > self._steps_max:
            raise _TooManySteps

    # One direction of one group

    def allowed(self, number: int, direction: model.Direction, *, is_after: bool) -> _Allowed:
        """Return what a group may send to each group, or receive from it."""
        group = self.groups.groups[number]
        bundles = self._selecting[direction][is_after][number]
        has_internet = group.kind == "device" and INTERNET_LABEL in getattr(group.sample().entry, "labels", ())
        key = direction, group.kind, has_internet, direction == "ingress" and group.ports, bundles
        if (allowed := self._allowed.get(key)) is None:
            allowed = defaultdict(int)
            self._count(300)
            subject = _Subject(group, direction, [policy for bundle in bundles for policy in self._bundles[bundle]])
            fixed = self._beyond_policies(group, direction, has_internet=has_internet)
            for traffic, peers in fixed.items():
                allowed[traffic] |= peers
            for peers, rules in self._peer_sets(subject, self.groups.all & ~bits.union(fixed.values())):
                peer = self.groups.groups[bits.lowest(peers)]
                rules4, rules6 = ([rule for rule, versions in rules if version in versions] for version in VERSIONS)
                ipv4 = self._traffic_of(subject, peer, 4, rules4)
                is_alike = len(rules4) == len(rules6) == len(rules) and not subject.is_special
                ipv6 = ipv4 if is_alike else self._traffic_of(subject, peer, 6, rules6)
                allowed[ipv4, ipv6] |= peers
            self._allowed[key] = allowed
        return allowed

    def _beyond_policies(self, group: Group, direction: model.Direction, *, has_internet: bool) -> _Allowed:
        """Return the peers that the evaluator leaves to its caller, and what is allowed for them."""
        if group.kind == "host" and direction == "ingress":
            return {(self.ports.all, self.ports.all): self.groups.of_kind["outside"]}
        if group.kind == "device" and direction == "egress":
            closed = self.groups.of_parts(lambda part: not (part.is_routed or (part.is_public and has_internet)))
            return {(0, 0): closed & ~self.groups.dns}
        return {}

    def _peer_sets(self, subject: "_Subject", peers: int) -> list[tuple[int, _Matching]]:
        """Divide the peers into sets that the same rules match."""
        groups = self.groups
        apart = [*self._of_ports.values()] if subject.direction == "egress" else []
        apart += (groups.of_kind["host"], groups.of_kind["device"], groups.dns) if subject.is_special else ()
        sets: list[tuple[int, _Matching]] = [(peers, ())]
        for part in apart:
            sets = self._divided(sets, part, ())
        for rule in (rule for policy in subject.policies for rule in policy.rules(subject.direction) or ()):
            matches = [(groups.all, groups.all)] if rule.peers is None else [*map(groups.matching, rule.peers)]
            ipv4, ipv6 = (bits.union(match[index] for match in matches) for index in (0, 1))
            for part, versions in (
                (ipv4 & ipv6, VERSIONS),
                (ipv4 & ~ipv6, (4,)),
                (ipv6 & ~ipv4, (6,)),
            ):
                sets = self._divided(sets, part, ((rule, versions),)) if part else sets
        return sets

    def _divided(
        self, sets: list[tuple[int, tuple[T, ...]]], part: int, tags: tuple[T, ...]
    ) -> list[tuple[int, tuple[T, ...]]]:
        """Divide each set into what is inside `part`, which gets more tags, and the rest."""
        divided, copied = [], 0
        for pair in sets:
            if inside := pair[0] & part:
                divided.append((inside, pair[1] + tags))
                copied += len(pair[1])
                if inside != pair[0]:
                    divided.append((pair[0] ^ inside, pair[1]))
            else:
                divided.append(pair)
        self._count(len(sets) + copied // _TAGS_PER_STEP)
        return divided

    def _traffic_of(self, subject: "_Subject", peer: Group, version: int, rules: Sequence[model.Rule]) -> int:
        """Return the ports that are allowed for a peer which matches these rules of the subject, and no others."""
        self._count(10 + len(rules))
        named = (subject.group if subject.direction == "ingress" else peer).ports
        case = subject.case, subject.is_special and (peer.kind, peer.sample().is_resolver, version)
        key = case, named, *map(id, rules)
        if (traffic := self._traffic.get(key)) is not None:
            return traffic
        sets: list[tuple[int, tuple[int, ...]]] = [(self.ports.all, ())]
        for port in bits.each(self.ports.of_agents) if subject.is_special else ():
            sets = self._divided(sets, 1 << port, (-1 - port,))
        for rule in rules:
            sets = self._divided(sets, self.ports.of_rule(rule, named), (id(rule),))
        traffic = 0
        for ports, matching in sets:
            if (case, matching) not in self._verdicts:
                self._count(100 + 3 * subject.size)
                self._verdicts[case, matching] = subject.allows(peer, version, *self.ports.sample(ports))
            traffic |= ports if self._verdicts[case, matching] else 0
        self._traffic[key] = traffic
        return traffic

    # Whole connections

    def _both(self, number: int, direction: model.Direction) -> _Both:
        before, after = (self.allowed(number, direction, is_after=is_after) for is_after in (False, True))
        if before is after:
            return {(traffic, traffic): peers for traffic, peers in before.items()}
        self._count(len(before) * len(after))
        pairs = (((old, new), some & others) for old, some in before.items() for new, others in after.items())
        return {traffic: peers for traffic, peers in pairs if peers}

    def _egress_by_server(self) -> Iterator[_Both]:
        """Yield for each server what the clients may send to it. Most servers get what is usual for each client."""
        alike: dict[tuple[int, int], int] = defaultdict(int)
        for number in bits.each(self.groups.all & ~self._only_servers):
            before, after = (self.allowed(number, "egress", is_after=is_after) for is_after in (False, True))
            alike[id(before), id(after)] |= 1 << number
        usual: _Both = defaultdict(int)
        unusual: dict[tuple[int, tuple[Traffic, Traffic]], int] = defaultdict(int)
        for clients in alike.values():
            both = self._both(bits.lowest(clients), "egress")
            usual[most := max(both, key=lambda traffic: both[traffic].bit_count())] |= clients
            for traffic in both.keys() - {most}:
                unusual[both[traffic], traffic] |= clients
        self._count(sum(4 * servers.bit_count() for servers, _ in unusual))
        exceptions: dict[int, _Both] = defaultdict(lambda: defaultdict(int))
        for (servers, traffic), clients in unusual.items():
            for server in bits.each(servers):
                exceptions[server][traffic] |= clients
        for server in range(len(self.groups.groups)):
            if server not in exceptions:
                yield usual
                continue
            self._count(len(usual))
            both = exceptions[server]
            others = ~bits.union(both.values())
            for traffic, clients in usual.items():
                both[traffic] |= clients & others
            yield both

    @property
    def _only_servers(self) -> int:
        return self.groups.of_parts(lambda part: not part.starts)

    def differences(self) -> list[Difference]:
        """Return all that opens or closes. A group counts as its own client, even if it has only one member."""
        found: dict[Hashable, dict[tuple[bool, int, int | None], int]] = {}
        alike: dict[Hashable, int] = defaultdict(int)
        self._steps_max = STEPS_MAX
        with suppress(_TooManySteps):
            for server, egress in enumerate(self._egress_by_server()):
                group, is_dns = self.groups.groups[server], self.groups.dns >> server & 1
                bundles = [selecting[server] for selecting in self._selecting["ingress"]]
                if (key := (id(egress), group.kind, group.ports, is_dns, *group.samples, *bundles)) not in found:
                    found[key] = self._differences_at(server, egress)
                    self._count(100 * len(found[key]))
                alike[key] |= 1 << server
        self._steps_max = inf
        self.uncompared = self.groups.all & ~bits.union(alike.values())
        servers: dict[tuple[bool, int, int | None, int], int] = defaultdict(int)
        for case, some in alike.items():
            for kind, clients in found[case].items():
                servers[*kind, clients] |= some
        return [
            Difference(is_opened, group, traffic, version, clients)
            for (is_opened, traffic, version, clients), group in servers.items()
        ]

    def _differences_at(self, server: int, egress: _Both) -> dict[tuple[bool, int, int | None], int]:
        """Return the clients of one server, by the effect, the ports and the IP version."""
        group, of_version = self.groups.groups[server], self.groups.of_version
        served = self.ports.dns if self.groups.dns >> server & 1 else self.ports.all
        ipv4, ipv6 = (of_version[version] if version in group.samples else 0 for version in VERSIONS)
        shown = self.ports.across_agent_ports if group.kind == "host" else int
        changing = {traffic: clients for traffic, clients in egress.items() if clients and traffic[0] != traffic[1]}
        before, after = (selecting[server] for selecting in self._selecting["ingress"])
        ingress = self._both(server, "ingress") if changing or before != after else {}
        found: dict[tuple[bool, int, int | None], int] = defaultdict(int)
        for (old_in, new_in), admitted in ingress.items():
            candidates = changing if old_in == new_in else egress
            self._count(len(candidates))
            for (old_out, new_out), sending in candidates.items():
                if not (clients := admitted & sending):
                    continue
                self._count(20)
                old4, old6 = old_in[0] & old_out[0] & served, old_in[1] & old_out[1] & served
                new4, new6 = new_in[0] & new_out[0] & served, new_in[1] & new_out[1] & served
                for is_opened, in4, in6 in ((True, new4 & ~old4, new6 & ~old6), (False, old4 & ~new4, old6 & ~new6)):
                    for traffic, version, able in _by_family(shown(in4), shown(in6), ipv4, ipv6):
                        if traffic and clients & able:
                            found[is_opened, traffic, version] |= clients & able
        return found

    def at(self, client: int, server: int, *, host: int | None = None, is_after: bool) -> Traffic:
        """Return what one group may send to another. `host` is the group whose ingress rules apply, if it differs."""
        ingress = self.allowed(server if host is None else host, "ingress", is_after=is_after)
        egress = self.allowed(client, "egress", is_after=is_after)
        admitted = next(traffic for traffic, clients in ingress.items() if clients >> client & 1)
        sent = next(traffic for traffic, servers in egress.items() if servers >> server & 1)
        return admitted[0] & sent[0], admitted[1] & sent[1]


def _by_family(ports4: int, ports6: int, clients4: int, clients6: int) -> Sequence[tuple[int, int | None, int]]:
    """Return the ports, the IP version and the clients. A version is named only for clients that could use both."""
    if ports4 == ports6:
        return ((ports4, None, clients4 | clients6),)
    both = clients4 & clients6
    return (
        (ports4, None, clients4 & ~both),
        (ports6, None, clients6 & ~both),
        (ports4 & ports6, None, both),
        (ports4 & ~ports6, 4, both),
        (ports6 & ~ports4, 6, both),
    )


class _Subject:
    """A group, with the policies that select it and have rules for one direction."""

    def __init__(self, group: Group, direction: model.Direction, policies: Sequence[model.Policy]) -> None:
        self.group, self.direction, self.policies = group, direction, policies
        self.size = sum(len(rule.peers or ()) for policy in policies for rule in policy.rules(direction) or ())
        """The number of peers in the rules, all of which the evaluator may try."""
        self.is_special = (group.kind, direction) in (("host", "ingress"), ("device", "egress"))
        """True if the evaluator also looks at the kind of the peer, and at the agents' own ports."""
        self.case = direction, self.is_special, any(policy.tier == "namespace" for policy in policies)
        """All else on which a verdict depends, apart from the rules that match."""

    def allows(self, peer: Group, version: int, protocol: str, port: int | None) -> bool:
        # The subject stands for all groups with these policies, so it must not be taken for the peer itself.
        own = self.group.sample(version)
        entry = own.entry and replace(own.entry, address=_ELSEWHERE)
        address = _ELSEWHERE if version == 4 else IPv6Address(int(_ELSEWHERE))
        own = replace(own, address=address, entry=entry, owner=PeerName(""))
        policies = (
            replace(policy, hosts=model.Hosts()) if isinstance(policy, model.HostPolicy) else policy
            for policy in self.policies
        )
        client, server = (own, peer.sample(version)) if self.direction == "egress" else (peer.sample(version), own)
        return bool(evaluate(model.Policies(tuple(policies)), client, server, protocol, port, self.direction).allowed)
