"""Builds the nftables table for network policies, and updates it as policies and pods change. This module does no I/O.

`compiler` generates the chains, and `members` computes the set elements. Unchanged parts keep their object identity, so
that `weavemesh.linux.nftables.ruleset` can compute the difference quickly.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, ip_address
from math import inf
from typing import Final, assert_never

from msgspec.structs import replace

from gossip import PeerName
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.nftables.counters import CounterNames
from weavemesh.linux.nftables.rules import INET_SERVICE, Chain, Count, Map, Set, Table, set_of
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy.domains.set_names import USED_SETS
from weavemesh.policy.enforce import gate, own_host
from weavemesh.policy.enforce.compiler import EGRESS, Compiler, Family, HostChains, PodChains
from weavemesh.policy.enforce.denial_counters import DenialCounters
from weavemesh.policy.enforce.members import Members, MemberSets, PortMembers, Progress
from weavemesh.policy.enforce.names import Addresses, address_set, describe
from weavemesh.policy.memo import memoized
from weavemesh.policy.model import Nodes, Policies, Resolvers

_GENERATIONS: Final = 2 ** claims.GENERATION_MARK.mask.bit_count()
"""Number of versions of the firewall rules that the conntrack mark can tell apart, using six bits.

The mark records which version allowed a connection, so that the connection is checked again under stricter rules.
"""
_USED_S: Final = 86400
"""How long the kernel remembers that a pod has connected to an IP address of an allowed domain.

A running agent collects and clears this information much sooner, so the timeout matters only while no agent runs.
"""
_SetKey = tuple[str, Members, int]
"""The name of an IPv4 set of pod addresses, what it contains, and its number."""


class PolicyRules:
    """Computes the desired nftables table from the policies and the pods of the mesh."""

    def __init__(
        self, *, is_enforced: bool, has_fib: bool = True, has_log: bool = True, has_counters: bool = False
    ) -> None:
        """Start without policies. If `is_enforced` is False, denied packets are counted and logged but not dropped.

        `has_fib` is True if the kernel supports the nftables `fib` expression, and `has_log` if it supports both `log`
        and `limit`. With `has_counters`, denied packets are also counted by namespace and policy.
        """
        self._denial_counters = DenialCounters() if has_counters else None
        self._counters: Mapping[str, Count] = {}
        self._has_fib, self._has_log = has_fib, has_log
        self.is_enforced = is_enforced
        self._compiler = Compiler(Policies(), (), is_enforced=is_enforced)
        self._own: Mapping[IPv4Address, Entry | None] = {}
        self._lost: Collection[IPv4Address] = frozenset()
        self._pods: dict[IPv4Address, PodChains] = {}
        self._host = HostChains()
        self.gated: Mapping[IPv4Address, gate.GatedPod] = {}
        """The local pods that the latest table restricts, and whose packets it marks for the gate."""
        self._own_host: own_host.OwnHost | None = None
        self._host_chains: PodChains | None = None
        """The chains that protect the host itself, if a policy selects it."""
        self.gated_host: gate.GatedHost | None = None
        """What the gate must block for the host itself, if the latest table restricts it."""
        self._is_compiled = True
        """True if the compiled nftables chains are up to date with the local pods and the policies."""
        self._members = MemberSets()
        self._sets: dict[_SetKey, tuple[Set, ...]] = {}
        """The nftables sets of pod addresses that the rules use, in each address family."""
        self._policies = Policies()
        """The latest policies.

        Their list of Kubernetes nodes may be newer than the compiler's, because a change of nodes needs no
        recompilation.
        """
        self._resolvers: frozenset[IPAddress] = frozenset()
        self._address_sets: dict[str, Map] = {}
        """The most recently built nftables sets for the IP addresses of domains, nodes and DNS resolvers, keyed by set
        name.
        """
        self._maps: tuple[Map, ...] = ()
        """The cached nftables verdict maps and sets, except the sets of pod addresses. Empty if they must be rebuilt.
        """
        self._epoch = 0
        """Number of times that the mesh's networks have changed."""
        self._noisy: tuple[IPv4Network, ...] = ()
        self._is_stricter = False
        """True if the rules may have become stricter since the last table was built."""
        self._generation = 0
        """Generation of the rules, incremented whenever they may have become stricter."""
        self._chains: tuple[Chain, ...] = ()
        """The cached nftables chains that enforce the policies. Empty if they must be rebuilt."""

    @property
    def needs_pods(self) -> bool:
        """Whether any rule uses a pod selector or a named port, and therefore needs the pods of all hosts."""
        return bool(self._members.numbers)

    @property
    def numbers(self) -> Mapping[Members, int]:
        """Maps each pod selector or named port to the number that identifies its nftables set in packed elements."""
        return self._members.numbers

    def set_policies(self, policies: Policies) -> bool:
        """Set the policies of this host.

        Return True if this emptied the nftables sets of pod addresses. The caller must then call `set_pods` for every
        host, and otherwise for those of `pop_outdated_hosts`.
        """
        if policies.nodes != self._policies.nodes:
            self._maps = ()
        self._policies = policies
        if policies.has_rules_of(self._compiler.policies):
            return False
        pods = self._pods
        self._compile(policies, self._compiler.families, earlier=self._compiler)
        self._pods = {address: pod for address, pod in pods.items() if self._compiler.is_current(pod)}
        return self._members.set_members(self._compiler.members, policies.namespaces)

    def pop_outdated_hosts(self) -> set[PeerName]:
        """Return the hosts with pods that must be matched again, because the policies have changed."""
        return self._members.pop_outdated_hosts()

    def pop_resized_hosts(self) -> dict[PeerName, int]:
        """Return the hosts whose set elements have changed with the policies, and how many each has now."""
        return self._members.pop_resized_hosts()

    def set_mesh(self, networks: tuple[IPNetwork, ...]) -> None:
        """Set the mesh's IPv4 network and, if IPv6 is enabled, its IPv6 network."""
        families = tuple(map(Family, networks))
        if families != self._compiler.families:
            self._epoch += 1
            self._compile(self._compiler.policies, families, earlier=None)
            self._sets = {}

    def set_pods(
        self, peer: PeerName, pods: Sequence[Entry], *, work_max: float = inf, with_costly: bool = True
    ) -> Progress:
        """Replace a local or remote host's pods in the nftables sets of pod addresses. See `MemberSets.set_pods`."""
        return self._members.set_pods(peer, pods, work_max=work_max, with_costly=with_costly)

    def change_pods(
        self, peer: PeerName, changed: Mapping[int, Entry | None], *, work_max: float = inf, with_costly: bool = True
    ) -> Progress:
        """Replace a host's pods at some addresses. See `MemberSets.change_pods`."""
        return self._members.change_pods(peer, changed, work_max=work_max, with_costly=with_costly)

    def set_own(self, own: Mapping[IPv4Address, Entry | None], *, lost: Collection[IPv4Address] = frozenset()) -> None:
        """Set the local pods. `own` maps each pod's address to its directory entry.

        The entry is None if nothing is known about the pod, which is then isolated. The addresses in `lost` now belong
        to other hosts, so the rules of their pods apply only on Docker's bridges.
        """
        if own != self._own or lost != self._lost:
            # A new pod that reuses the address of a removed pod must not inherit its connections.
            self._is_stricter |= not self._own.items() <= own.items() or lost != self._lost
            self._own, self._lost = dict(own), lost
            self._is_compiled = False

    def set_own_host(self, host: own_host.OwnHost | None) -> None:
        """Describe this host, so that the policies for hosts can apply. None if they cannot, as on a node."""
        if host != self._own_host:
            self._own_host, self._is_compiled = host, False

    def set_resolvers(self, resolvers: frozenset[IPAddress]) -> None:
        """Set the addresses that a `model.Resolvers` peer matches."""
        if resolvers != self._resolvers:
            self._resolvers, self._maps = resolvers, ()

    def set_noisy(self, blocks: tuple[IPv4Network, ...]) -> None:
        """Set the blocks whose denied packets get a separate log rate limit, so that they cannot crowd out others."""
        if blocks != self._noisy:
            self._noisy, self._chains = blocks, ()

    def table(self, counters: Collection[str] = ()) -> Table | None:
        """Return the desired table, or None if no policy applies on this host. `counters` are those that exist."""
        if not self._is_compiled:
            self._pods = {address: self._pod(address, entry) for address, entry in self._own.items()}
            pods = [replace(pod, verdicts={}) if address in self._lost else pod for address, pod in self._pods.items()]
            self._host = self._with_own_host(pods)
            if self._denial_counters is not None:
                names, compiler = CounterNames(counters), self._compiler
                self._host = self._denial_counters.added_to(
                    self._host,
                    pods,
                    policies=compiler.policies,
                    families=compiler.families,
                    names=names,
                    own=self._host_chains,
                )
                self._counters = names.used
            restricted = (address for address, pod in self._pods.items() if pod.chains and self.is_enforced)
            self.gated = {address: self._gated(address) for address in restricted}
            self._is_compiled = True
            self._chains, self._maps = (), ()
            keys = ((name, members, self.numbers[members]) for name, members in self._host.sets.items())
            self._sets = memoized(self._sets_of, keys, before=self._sets)
        groups, shrunk = self._members.update()
        if not self._host.chains:
            return None
        if not self._maps:
            marked = [address for pod in self.gated.values() for address in (*pod.addresses, *pod.bridged)]
            self._maps = (*self._host.maps, *gate.gate_maps(marked), *self._update_address_sets())
        sets = tuple(set_ for both in self._sets.values() for set_ in both)
        if self._is_stricter or (shrunk and any(set_.number in shrunk for set_ in sets)):
            self._generation += 1
            self._is_stricter = False
            self._chains = ()
        marks_epoch, number = divmod(self._generation, _GENERATIONS)
        name, mark = claims.POLICY.name, claims.GENERATION_MARK.holding(number)
        self._chains = self._chains or (
            *self._compiler.common(mark, self._noisy),
            *self._compiler.bridged(mark, self._host.bridges),
            *(own_host.stages(self._compiler, self._own_host, mark) if self._own_host and self._host_chains else ()),
            *gate.gate_chains(claims.GATE, claims.GATE_MARK),
            *self._host.chains,
        )
        return Table(
            name,
            self._chains,
            self._maps,
            sets,
            self._epoch,
            groups=groups,
            marks_epoch=marks_epoch,
            counters=self._counters,
        )

    def _with_own_host(self, pods: Sequence[PodChains]) -> HostChains:
        """Merge the pods' chains with those that protect the host itself."""
        host, entries = self._own_host, [entry for entry in self._own.values() if entry]
        compiled = own_host.compile_host(self._compiler, host, entries) if host and self._compiler.families else None
        self._host_chains, self.gated_host = compiled[0] if compiled else None, None
        if host is None or compiled is None:
            return self._compiler.host(pods)
        if self.is_enforced:
            self.gated_host = own_host.gated(self._compiler, host, entries)
        chains, maps = compiled
        merged = self._compiler.host([*pods, chains])
        return replace(merged, maps=(*merged.maps, *maps))

    def _compile(self, policies: Policies, families: tuple[Family, ...], *, earlier: Compiler | None) -> None:
        self._compiler = Compiler(
            policies,
            families,
            is_enforced=self.is_enforced,
            has_fib=self._has_fib,
            has_log=self._has_log,
            earlier=earlier,
        )
        self._pods = {}
        self._is_compiled = False
        self._is_stricter = True

    def _pod(self, address: IPv4Address, entry: Entry | None) -> PodChains:
        pod = self._pods.get(address)
        return pod if pod is not None and pod.entry == entry else self._compiler.pod(address, entry)

    def _gated(self, address: IPv4Address) -> gate.GatedPod:
        pod, families = self._pods[address], () if address in self._lost else self._compiler.families
        return gate.GatedPod(
            addresses=tuple(ip_address(family.address(address)) for family in families),
            bridged=tuple(interface.ip for interface in pod.entry.bridged) if pod.entry else (),
            has_egress_rules=f"{EGRESS.pods}-pods" in pod.verdicts,
        )

    def _update_address_sets(self) -> Iterator[Map]:
        before, self._address_sets = self._address_sets, {}
        denying = {
            peer
            for policy in self._policies.policies
            for rule in (*(policy.ingress or ()), *(policy.egress or ()))
            if rule.action != "accept"
            for peer in rule.peers or ()
        }
        for addresses in self._host.addresses:
            for new in self._address_sets_of(addresses):
                old = before.get(new.name, new)
                self._address_sets[new.name] = old if old == new else new
                # Open connections must be checked again if the rules have become stricter. That is so if an address has
                # left this nftables set, or if one was added and a `deny` or `pass` rule uses the set.
                has_lost = not old.elements.keys() <= new.elements.keys()
                self._is_stricter |= has_lost or (old != new and addresses in denying)
        return iter(self._address_sets.values())

    def _address_sets_of(self, addresses: Addresses) -> Iterator[Map]:
        for family in self._compiler.families:
            name = address_set(addresses, family.version)
            match addresses:
                case str():
                    yield Map(name, (family.type,), None, is_live=True)
                    yield Map(USED_SETS[family.version], (family.type,), None, timeout_s=_USED_S, is_live=True)
                    continue
                case Nodes():
                    every = frozenset(map(ip_address, self._policies.addresses_of(addresses)))
                case Resolvers():
                    every = self._resolvers
                case _:
                    assert_never(addresses)
            yield set_of(name, family.type, (address.packed for address in every if address.version == family.version))

    def _sets_of(self, key: _SetKey) -> tuple[Set, ...]:
        name, members, number = key
        ports = (INET_SERVICE,) if isinstance(members, PortMembers) else ()
        return tuple(
            Set(name + family.suffix, (family.type, *ports), number, family.prefix, describe(members))
            for family in self._compiler.families
        )
