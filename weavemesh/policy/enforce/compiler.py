"""Compiles policies to nftables chains. This module does no I/O.

- The chain `egress` evaluates each connection against the client's rules, and `ingress` against the server's. Both
  record an allow verdict and the generation number of the rules in the conntrack mark, so that later packets skip the
  evaluation. When the rules may have become stricter, the generation changes and each open connection is evaluated
  again.
- Rules compare the client (`ct original … saddr`), the server after destination NAT (`ct reply … saddr`) and the
  server's port (`ct reply proto-src`), so packets in both directions get the same verdict.
- Each policy has a chain for each direction, and each selector in a rule has a set of addresses. Each local pod that a
  policy applies to has the chains `to/ADDRESS` and `from/ADDRESS`, which jump to its policies.
- A pod whose labels are not known yet jumps to a chain `to/case-…` or `from/case-…` for each set of policies that
  could select it. Each of these chains returns if it allows the connection.
- Each domain, each node selector and the resolvers have a set for each address family. A connection that a domain rule
  allows passes through the chain `allowed-domain`, which records that its address is in use.
- A Docker container's bridge addresses also lead to its chain `from/ADDRESS`. The `bridged-…` chains apply it to
  traffic that reaches the host or leaves the bridge. `containers.docker.bridge_ports` prevents spoofing of these
  addresses.
- `own_host` leads the connections to the host itself to the same chains of policies.

`weavemesh.policy.evaluation` makes the same decisions in Python in order to explain them.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network, ip_network
from itertools import product
from typing import Final, assert_never

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.types import IPInterface, IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.firewalls.iptables import DNS_SERVER
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.names import hashed
from weavemesh.linux.nftables.rules import Chain
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy import model, unknown_labels
from weavemesh.policy.domains.set_names import USED_SETS
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.enforce.members import Known, Members, PortMembers
from weavemesh.policy.enforce.names import Addresses, address_set, name_of, readable, unique_names
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.memo import memoized

LOGGED_PER_SECOND_MAX: Final = 100
LOGGED_BYTES: Final = 352
"""Number of bytes logged per denied packet, which is enough for a whole DNS query (`first_queries`)."""
_EGRESS_ALLOWED, _INGRESS_ALLOWED = claims.EGRESS_MARK.mask, claims.INGRESS_MARK.mask
"""The ingress bit is only ever set together with the egress bit."""
_MESH_DNS: Final = IPv4Address(DNS_SERVER)
_DNS_FIELDS: Final[Mapping[str, nft.Field]] = {"udp": "udp dport", "tcp": "tcp dport"}
_NEIGHBOR_DISCOVERY: Final = range(133, 137)
"""ICMPv6 types of neighbor discovery, which conntrack never tracks."""
_UNROUTED: Final = {
    4: (ip_network("224.0.0.0/4"), ip_network("255.255.255.255/32")),
    6: (ip_network("ff00::/8"), ip_network("fe80::/10")),
}
_KNOWN: Final = Known()
DENIED_IN: Final = "denied-in"
_ALLOWED_DOMAIN: Final = "allowed-domain"


class Side(Struct, frozen=True):
    """The chain names and nftables expressions that differ between ingress rules and egress rules."""

    direction: model.Direction
    word: str
    subject: nft.Direction
    """The conntrack direction (original or reply) whose source is the local pod whose policies are being applied."""
    peer: nft.Direction
    """The conntrack direction (original or reply) whose source is the party that the local pod is talking to."""
    pods: str
    """Name prefix of the per-pod chains and their verdict maps."""
    address: Mapping[int, nft.Field]
    """Maps each IP version to the header field that holds the local pod's address in the first packet of a connection.
    """
    stage: claims.Stage
    """Where the rules run, which is after destination NAT. Connections from the host itself bypass it."""
    case: str | None = None
    """The name of the chain, if the rules check one of several sets of policies that must all allow a connection."""

    @property
    def allow(self) -> nft.Part:
        """The nftables verdict for allowed connections: go to `allowed-in` or `allowed-out`, or to the next case."""
        return nft.goto(f"allowed-{self.word}") if self.case is None else nft.RETURN

    @property
    def deny(self) -> nft.Part:
        """The nftables verdict that goes to the chain for denied connections, `denied-in` or `denied-out`."""
        return nft.goto(f"denied-{self.word}")

    def peer_is(self, network: IPNetwork) -> nft.Part:
        """Match connections whose remote endpoint is in the network."""
        return nft.ct_saddr(self.peer, network)

    def peer_in(self, version: int, name: str) -> nft.Part:
        """Match connections whose remote endpoint is in the named set."""
        return nft.ct_saddr_in(self.peer, version, name)

    def by_subject(self, version: int, name: str) -> nft.Part:
        """Return an nftables statement that looks up the local pod's address in the verdict map called `name`."""
        return nft.ct_saddr_vmap(self.subject, version, name)

    def port_is(self, ports: range) -> nft.Part:
        """Match connections whose server port is in the range."""
        return nft.ct_server_port(ports)

    def server_in(self, version: int, name: str) -> nft.Part:
        """Match connections whose server address and port are in the named set."""
        return nft.ct_server_in(version, name)

    def deny_unreadable(self) -> Iterator[nft.Rule]:
        """Yield rules that deny invalid and untracked packets, which conntrack-based deny rules would never match."""
        yield nft.CT_STATE_INVALID_OR_UNTRACKED, self.deny


_LINK_LOCAL: Final = IPv4Network("169.254.0.0/16")
"""The network in which node-local DNS caches usually listen."""
INGRESS: Final = Side("ingress", "in", "reply", "original", "to", nft.DADDR, claims.INGRESS)
EGRESS: Final = Side("egress", "out", "original", "reply", "from", nft.SADDR, claims.EGRESS)


class Family(Struct, frozen=True, dict=True):
    """An address family (IPv4 or IPv6), together with the mesh's network in that family."""

    network: IPNetwork

    @property
    def version(self) -> int:
        return self.network.version

    @property
    def suffix(self) -> str:
        """The suffix of set and map names for this address family."""
        return "" if self.version == 4 else "-6"

    @property
    def type(self) -> nft.DataType:
        return nft.ADDRESS_TYPES[self.version]

    @cached_property
    def prefix(self) -> bytes:
        """The bytes that turn a pod's IPv4 address into its IPv6 address when prepended. Empty for the IPv4 family."""
        return self.network[0].packed[:-4]

    def address(self, address: IPv4Address) -> bytes:
        """Convert an IPv4 mesh address to this address family (IPv4 or IPv6), and return it packed."""
        return self.prefix + address.packed

    def block(self, block: IPv4Network) -> IPNetwork:
        """Convert a block of IPv4 mesh addresses to the equivalent subnet in this address family (IPv4 or IPv6)."""
        return ip_network((self.address(block[0]), 8 * len(self.prefix) + block.prefixlen))


_Parts = tuple[int | None, tuple[nft.Part, ...]]
"""A fragment of an nftables rule, as (IP version, expressions). The version is None if the fragment suits both."""


class SharedChain(Struct, frozen=True, eq=False):
    """A chain to which the chains of several pods can jump."""

    chain: Chain
    others: tuple[Chain, ...]
    """Auxiliary chains to which the rules of `chain` jump."""
    sets: Mapping[str, Members]
    """The sets of pods and named ports that the rules use, by set name."""
    addresses: tuple[Addresses, ...]
    """The sets of domain, node and resolver addresses that the rules use."""


class PolicyChain(SharedChain, frozen=True, eq=False):
    """The compiled rules of one policy for one direction."""

    policy: model.Policy


class PodChains(Struct, frozen=True, eq=False):
    """The compiled chains for one local pod."""

    entry: Entry | None
    chains: tuple[Chain, ...]
    policies: tuple[SharedChain, ...]
    """The chains of policies and cases to which the pod's chains jump."""
    verdicts: Mapping[str, tuple[bytes, nft.Part]]
    """The pod's element (address and verdict) in each verdict map, by map name."""
    bridged: Mapping[IPInterface, Mapping[str, nft.Part]] = {}
    """Maps each of the pod's Docker bridge addresses to its entries in the nftables verdict maps, as {map name:
    verdict}.

    Empty unless the pod has egress rules.
    """
    selecting: Sequence[model.Policy] | None = None
    """The policies that select the pod. None if that is not known for certain."""


class HostChains(Struct, frozen=True, eq=False):
    """The combined chains, maps and sets for all local pods."""

    chains: tuple[Chain, ...] = ()
    maps: tuple[nft.Map, ...] = ()
    sets: Mapping[str, Members] = {}
    """The sets of pods and named ports that the chains use, by set name."""
    addresses: tuple[Addresses, ...] = ()
    """The domain patterns, node selectors and DNS resolvers for which the chains need an nftables set of IP addresses.
    """
    bridges: tuple[IPNetwork, ...] = ()
    """The subnets of the Docker bridges that have containers with egress rules."""


class Compiler:
    """Generates the nftables chains for policies and pods."""

    def __init__(
        self,
        policies: model.Policies,
        families: tuple[Family, ...],
        *,
        is_enforced: bool,
        has_fib: bool = True,
        has_log: bool = True,
        earlier: "Compiler | None" = None,
    ) -> None:
        """Create a compiler.

        `has_fib` is True if the kernel supports the nftables `fib` expression, and `has_log` if it supports both `log`
        and `limit`. What an `earlier` compiler has made of unchanged policies is reused. It must differ only in its
        policies.
        """
        self.policies, self.families, self._is_enforced = policies, families, is_enforced
        self._has_log = has_log
        self._to_this_host = nft.FIB_DADDR_TYPE_LOCAL if has_fib else nft.daddr(_LINK_LOCAL)
        self._members_of: Mapping[model.Policy, tuple[Members, ...]] = memoized(
            lambda policy: tuple(_members_of(policy)), policies.policies, before=earlier._members_of if earlier else {}
        )
        self.members = dict.fromkeys(members for of_policy in self._members_of.values() for members in of_policy).keys()
        """The pod selectors and named ports in all policies. Each needs an nftables set of the matching pods'
        addresses.
        """
        self._readable: Mapping[model.Policy | Members, str] = memoized(
            _readable_name, (*policies.policies, *self.members), before=earlier._readable if earlier else {}
        )
        self._sets = unique_names({members: self._readable[members] for members in self.members}, ipv6_suffix="-6")
        """Maps each pod selector or named port to the name of its nftables set."""
        self._names = unique_names({policy: self._readable[policy] for policy in policies.policies})
        self._chains: dict[str, PolicyChain] = {}
        """Cache of compiled policy chains, by chain name."""
        if earlier:
            self._chains = {name: chain for name, chain in earlier._chains.items() if self._has_same_names(chain)}
        self._unnamed: dict[tuple[model.Rule, ...], SharedChain] = {}
        self._cases: dict[tuple[model.Direction, unknown_labels.Case], SharedChain] = {}
        self._dns_rules: dict[tuple[bool, tuple[PolicyChain, ...] | None], list[nft.Rule]] = {}

    def _has_same_names(self, compiled: PolicyChain) -> bool:
        """Return whether a chain's policy still exists, and no name in the chain has changed through a collision."""
        return self._names.get(compiled.policy) == compiled.chain.name.rpartition("/")[0] and all(
            self._sets[members] == name for name, members in compiled.sets.items()
        )

    def is_current(self, pod: PodChains) -> bool:
        """Return whether the chains that an earlier compiler has made for a pod are those that this one would make."""
        return (
            pod.selecting is not None
            and pod.selecting == self._selecting(pod.entry)
            and all(self._chains.get(shared.chain.name) is shared for shared in pod.policies)
        )

    def _selecting(self, entry: Entry | None) -> list[model.Policy] | None:
        return None if entry is None or self.policies.undecided(entry) else self.policies.selecting(entry)

    def common(self, number: int, noisy: Sequence[IPv4Network] = ()) -> Iterator[Chain]:
        """Yield the nftables chains that all packets traverse, whichever policies apply.

        `number` is the version number of the rules, already shifted to the bits that hold it in the conntrack mark.
        `noisy` lists address blocks whose owners send many denied packets; such packets are logged under a separate
        rate limit.
        """
        allowed_out = _allowed_out(number)
        elsewhere = [(nft.no(nft.saddr(family.network)), nft.no(nft.daddr(family.network))) for family in self.families]
        for side, allowed in ((EGRESS, allowed_out), (INGRESS, allowed_in(number))):
            pods = [(family.version, f"{side.pods}-pods{family.suffix}") for family in self.families]
            rules = (
                (allowed, nft.ACCEPT),
                *((*both, nft.ACCEPT) for both in elsewhere),
                (nft.CT_STATE_INVALID_OR_UNTRACKED, nft.goto(f"untracked-{side.word}")),
                *((side.by_subject(version, name),) for version, name in pods),
                (side.allow,),
            )
            yield nft.base_chain(side.stage, rules, changes_last=True)
            # Pods need neighbor discovery, so it is exempt from policies unless it has crossed a router. Receivers
            # ignore routed neighbor discovery packets, so such packets could only serve as a covert channel.
            verdict = (nft.ACCEPT,) if side is EGRESS else (nft.no(nft.match("ip6 hoplimit", 255)), nft.DROP)
            neighbors = nft.match("icmpv6 type", _NEIGHBOR_DISCOVERY), *verdict
            untracked = neighbors, *((nft.vmap(side.address[version], name),) for version, name in pods)
            yield Chain(f"untracked-{side.word}", untracked)
            # The log prefix is "in" or "out", plus "-reply" for packets to the client.
            log, reply_log = map(log_denial, (side.word, f"{side.word}-reply"))
            last = nft.DROP if self._is_enforced else side.allow
            logging = (
                ((nft.CT_DIRECTION_REPLY, *reply_log), (nft.CT_DIRECTION_REPLY, last), log) if self._has_log else ()
            )
            to_noisy = nft.goto(f"noisy-{side.word}")
            noisy_rules = ((nft.saddr(family.block(block)), to_noisy) for block in noisy for family in self.families)
            yield Chain(f"denied-{side.word}", ((nft.COUNTER,), *noisy_rules, *logging, (last,)))
            if noisy:
                yield Chain(f"noisy-{side.word}", (*logging, (last,)))
        note_out = nft.set_ct_mark(_EGRESS_ALLOWED | number, claims.POLICY_MASK)
        yield Chain("allowed-out", ((note_out,), (nft.ACCEPT,)), changes_last=True)
        # Mark the connection as fully allowed only if the current version of the rules allowed its egress. The rules
        # may have been replaced after this packet passed the egress chain and before it reached the ingress chain.
        note_in = allowed_out, nft.set_ct_mark(_EGRESS_ALLOWED | _INGRESS_ALLOWED | number, claims.POLICY_MASK)
        yield Chain("allowed-in", (note_in, (nft.ACCEPT,)), changes_last=True)

    def bridged(self, number: int, subnets: Sequence[IPNetwork]) -> Iterator[Chain]:
        """Yield the nftables chains that apply egress rules to packets that containers send over Docker bridges.

        `subnets` are the subnets of those bridges. `number` is the version of the rules as stored in the conntrack
        mark.
        """
        if not subnets:
            return
        rules: list[nft.Rule] = [(_allowed_out(number), nft.ACCEPT)]
        on_bridge: list[nft.Rule] = []
        for subnet in subnets:
            version = subnet.version
            pods = f"{EGRESS.pods}-pods{Family(subnet).suffix}"
            rules.append((nft.ct_saddr("original", subnet), EGRESS.by_subject(version, pods)))
            rules.append((nft.CT_STATE_INVALID_OR_UNTRACKED, nft.saddr(subnet), nft.vmap(nft.SADDR[version], pods)))
            # With br_netfilter, frames between ports of the same bridge also traverse the forward hook.
            on_bridge += ((nft.saddr(subnet), nft.daddr(near), nft.ACCEPT) for near in (subnet, *_UNROUTED[version]))
        neighbors, to_egress = (nft.match("icmpv6 type", _NEIGHBOR_DISCOVERY), nft.ACCEPT), (nft.goto("bridged-out"),)
        yield Chain("bridged-out", tuple(rules), changes_last=True)
        yield nft.base_chain(claims.BRIDGED_INPUT, (neighbors, to_egress))
        yield nft.base_chain(claims.BRIDGED_FORWARD, (*on_bridge, to_egress))

    def pod(self, address: IPv4Address, entry: Entry | None, *, sides: Iterable[Side] = (INGRESS, EGRESS)) -> PodChains:
        """Compile the nftables chains for a local pod.

        `sides` selects the ingress rules, the egress rules or both, and must be the same in all calls on one compiler.
        """
        chains: list[Chain] = []
        policies: list[SharedChain] = []
        verdicts: dict[str, tuple[bytes, nft.Part]] = {}
        bridged: dict[IPInterface, dict[str, nft.Part]] = {}
        for side in sides:
            chains_of_side = self._pod_chains(side, address, entry, policies)
            chains += chains_of_side
            for prefix, chain in zip((f"{side.pods}-pods", f"{side.pods}-passed"), chains_of_side, strict=False):
                for family in self.families:
                    verdicts[prefix + family.suffix] = family.address(address), nft.goto(chain.name)
                    for interface in entry.bridged if entry and side is EGRESS else ():
                        if interface.version == family.version:
                            bridged.setdefault(interface, {})[prefix + family.suffix] = nft.goto(chain.name)
        return PodChains(entry, tuple(chains), tuple(policies), verdicts, bridged, self._selecting(entry))

    def host(self, pods: Collection[PodChains]) -> HostChains:
        """Merge the compiled rules of all local pods into the chains, verdict maps and sets for the host's nftables
        table.

        The result is empty if no policy applies to any of the pods.
        """
        chains = [chain for pod in pods for chain in pod.chains]
        if not chains:
            return HostChains()
        elements: dict[str, dict[tuple[nft.Value, ...], nft.Value]] = {
            f"{side.pods}-pods{family.suffix}": {} for side in (INGRESS, EGRESS) for family in self.families
        }
        for pod in pods:
            for name, (address, verdict) in pod.verdicts.items():
                elements.setdefault(name, {})[address,] = verdict
            for interface, verdicts in pod.bridged.items():
                for name, verdict in verdicts.items():
                    elements.setdefault(name, {})[interface.packed,] = verdict
        bridges = tuple(dict.fromkeys(interface.network for pod in pods for interface in pod.bridged))
        maps = (
            nft.Map(name, (nft.IPV6_ADDR if name.endswith("-6") else nft.IPV4_ADDR,), nft.VERDICT, pairs)
            for name, pairs in elements.items()
        )
        policies = {policy.chain.name: policy for pod in pods for policy in pod.policies}
        sets: dict[str, Members] = {}
        for policy in policies.values():
            sets |= policy.sets
        shared = [chain for policy in policies.values() for chain in (policy.chain, *policy.others)]
        addresses = tuple(dict.fromkeys(addresses for policy in policies.values() for addresses in policy.addresses))
        if any(isinstance(domain, str) for domain in addresses):
            notes = ((_note_use(family),) for family in self.families)
            shared.append(Chain(_ALLOWED_DOMAIN, (*notes, (EGRESS.allow,))))
        return HostChains((*shared, *chains), tuple(maps), sets, addresses, bridges)

    def _pod_chains(
        self, side: Side, address: IPv4Address, entry: Entry | None, policies: list[SharedChain]
    ) -> list[Chain]:
        """Return a pod's ingress or egress chains. The policy chains that they use are appended to `policies`.

        The result is empty if no policy applies. If a rule in the `admin` tier has the action `pass`, the `namespace`
        and `baseline` tiers get a second chain, at which that rule continues.
        """
        name = f"{side.pods}/{address}"
        if entry is None:
            is_any = any(policy.rules(side.direction) is not None for policy in self.policies.for_pods)
            return [Chain(name, ((side.deny,),))] if is_any else []
        if any(policy.rules(side.direction) is not None for policy in self.policies.undecided(entry)):
            return self._undecided_chains(side, name, entry, policies)
        selecting = [
            self.policy_chain(policy, side)
            for policy in self.policies.selecting(entry)
            if policy.rules(side.direction) is not None
        ]
        if not selecting:
            return []
        selecting.sort(key=lambda compiled: (compiled.policy.priority, compiled.policy.name))
        admin, isolating, baseline = (
            [compiled for compiled in selecting if compiled.policy.tier == tier]
            for tier in ("admin", "namespace", "baseline")
        )
        later = isolating or baseline
        policies += [*admin, *later]
        rules: list[nft.Rule] = [(nft.jump(compiled.chain.name),) for compiled in later if compiled.chain.rules]
        if isolating:
            itself = (side.peer_is(ip_network(family.address(address))) for family in self.families)
            rules += [(same, side.allow) for same in itself]
        last = side.deny if isolating else side.allow
        rules.append((last, nft.comment(entry.display_name)))
        first = [*self._mesh_dns(side, entry, selecting), *((nft.jump(compiled.chain.name),) for compiled in admin)]
        if not any(rule.action == "pass" for compiled in admin for rule in compiled.policy.rules(side.direction) or ()):
            return [Chain(name, (*first, *rules))]
        following = f"{name}/passed"
        return [Chain(name, (*first, (nft.goto(following),))), Chain(following, tuple(rules))]

    def _undecided_chains(self, side: Side, name: str, entry: Entry, shared: list[SharedChain]) -> list[Chain]:
        """Return the chain of a pod whose labels are not known yet. The chains that it uses are appended to `shared`.

        The usual chains of policies cannot serve here, because the first one that allows a connection ends the
        evaluation. This pod needs the consent of every set of policies that could select it.
        """
        cases = unknown_labels.cases(self.policies, entry, side.direction)
        if cases is None:
            return [Chain(name, ((side.deny,),))]
        if not cases:
            return []
        to_others = [self._case_chain(case, side) for case in cases]
        to_itself = [self._case_chain(_for_itself(case), side) for case in cases if _for_itself(case)]
        itself = Chain(f"{name}/itself", (*((nft.jump(case.chain.name),) for case in to_itself), (side.allow,)))
        shared += [*to_others, *to_itself, SharedChain(itself, (), {}, ())]
        own_addresses = (ip_network(family.address(entry.address)) for family in self.families)
        rules = (
            *self._mesh_dns(side, entry, None),
            *((side.peer_is(address), nft.goto(itself.name)) for address in own_addresses),
            *((nft.jump(case.chain.name),) for case in to_others),
            (side.allow, nft.comment(entry.display_name)),
        )
        return [Chain(name, rules)]

    def _case_chain(self, case: unknown_labels.Case, side: Side) -> SharedChain:
        """Return a chain that returns if these policies together allow a connection, and otherwise denies it."""
        if (side.direction, case) in self._cases:
            return self._cases[side.direction, case]
        name = hashed(f"{side.pods}/case", case)
        side = replace(side, case=name)
        admin, isolating, baseline = (
            [policy for policy in case if policy.tier == tier] for tier in ("admin", "namespace", "baseline")
        )
        first = [rule for policy in admin for rule in self._rules(policy, side, name, {})]
        later = [rule for policy in isolating or baseline for rule in self._rules(policy, side, name, {})]
        later.append((side.deny if isolating else side.allow,))
        chain = Chain(name, tuple(later))
        others: tuple[Chain, ...] = ()
        if admin:
            chain = Chain(name, (*first, (nft.goto(f"{name}/passed"),)))
            others = (Chain(f"{name}/passed", tuple(later)),)
        self._cases[side.direction, case] = SharedChain(chain, others, *self._sets_of(case, side))
        return self._cases[side.direction, case]

    def _mesh_dns(self, side: Side, entry: Entry, selecting: Sequence[PolicyChain] | None) -> list[nft.Rule]:
        """Return rules that keep allowing queries to the mesh's DNS server when destination NAT redirects them.

        Containers' queries are redirected while no agent runs (`weavemesh.containers.dns.fallback`). `selecting` is
        None while the container's labels are not known.
        """
        if side is not EGRESS or entry.kind != "container":
            return []
        pod, server = Endpoint(entry.address, entry, True), Endpoint(_MESH_DNS, is_resolver=True)
        if (key := (pod.is_device, None if selecting is None else tuple(selecting))) not in self._dns_rules:
            self._dns_rules[key] = [
                (nft.l4proto(protocol), nft.ct_target(_MESH_DNS, DNS_PORT), side.allow)
                for protocol in _DNS_FIELDS
                if evaluate(self.policies, pod, server, protocol, DNS_PORT, "egress").allowed
            ]
        return self._dns_rules[key]

    def accepting(self, rules: tuple[model.Rule, ...]) -> SharedChain:
        """Return a chain for ingress rules that belong to no policy. Their peers must be among `members`."""
        if rules not in self._unnamed:
            policy = model.Policy(hashed("host-rules", rules), model.NO_PODS, rules)
            others: dict[str, Chain] = {}
            chain = Chain(policy.name, tuple(self._rules(policy, INGRESS, policy.name, others)))
            self._unnamed[rules] = SharedChain(chain, tuple(others.values()), *self._sets_of([policy], INGRESS))
        return self._unnamed[rules]

    def peer_in(self, members: Members, side: Side, family: Family) -> nft.Part:
        """Match connections whose remote endpoint is in one of `members`."""
        return side.peer_in(family.version, self._sets[members] + family.suffix)

    def policy_chain(self, policy: model.Policy, side: Side) -> PolicyChain:
        """Return the chain with a policy's rules for one direction."""
        name = f"{self._names[policy]}/{side.word}"
        if name not in self._chains:
            others: dict[str, Chain] = {}
            rules = tuple(dict.fromkeys(self._rules(policy, side, name, others)))
            sets, addresses = self._sets_of([policy], side)
            self._chains[name] = PolicyChain(Chain(name, rules), tuple(others.values()), sets, addresses, policy)
        return self._chains[name]

    def _sets_of(
        self, policies: Sequence[model.Policy], side: Side
    ) -> tuple[dict[str, Members], tuple[Addresses, ...]]:
        """Return the sets that the rules of these policies use, as `SharedChain.sets` and `SharedChain.addresses`."""
        sets = {self._sets[members]: members for policy in policies for members in _members_of(policy, side.direction)}
        rules = (rule for policy in policies for rule in policy.rules(side.direction) or ())
        peers = (peer for rule in rules for peer in rule.peers or ())
        return sets, tuple(addresses for peer in peers for addresses in _addresses_of(peer))

    def _rules(self, policy: model.Policy, side: Side, name: str, others: dict[str, Chain]) -> Iterator[nft.Rule]:
        is_strict = False
        for rule in policy.rules(side.direction) or ():
            if rule.action == "accept" or (rule.action == "pass" and policy.tier == "baseline"):
                yield from self._accepting(rule, side, name, others)
                continue
            if not is_strict:
                is_strict = True
                yield from side.deny_unreadable()
            yield from ((*parts, side.deny) for parts in self._unknown(rule, side))
            yield from self._unknown_ports(rule, side, name, others)
            verdicts: list[_Parts] = [(None, (side.deny,))]
            if rule.action == "pass" and side.case is not None:
                verdicts = [(None, (nft.goto(f"{side.case}/passed"),))]
            elif rule.action == "pass":
                versions = ((family.version, f"{side.pods}-passed{family.suffix}") for family in self.families)
                verdicts = [(version, (side.by_subject(version, map_),)) for version, map_ in versions]
            yield from self._matching(rule, side, verdicts, name, others)

    def _accepting(self, rule: model.Rule, side: Side, name: str, others: dict[str, Chain]) -> Iterator[nft.Rule]:
        if domains := tuple(peer for peer in rule.peers or () if isinstance(peer, model.Domains)):
            verdicts: list[_Parts] = [(None, (nft.goto(_ALLOWED_DOMAIN),))]
            if side.case is not None:
                verdicts = [
                    *((family.version, (_note_use(family),)) for family in self.families),
                    (None, (side.allow,)),
                ]
            yield from self._matching(replace(rule, peers=domains), side, verdicts, name, others)
            rule = replace(rule, peers=tuple(peer for peer in rule.peers or () if not isinstance(peer, model.Domains)))
        yield from self._matching(rule, side, [(None, (side.allow,))], name, others)
        yield from ((*parts, side.allow) for parts in _untracked_dns(rule, side, self._to_this_host))

    def _matching(
        self, rule: model.Rule, side: Side, verdicts: Sequence[_Parts], name: str, others: dict[str, Chain]
    ) -> Iterator[nft.Rule]:
        """Yield nftables rules that apply the verdicts to the connections that `rule` matches.

        The number of rules grows with the sum of peers, exceptions and ports, never with their product. Otherwise
        anyone who may write policies could exhaust the memory of all hosts. The chain of a case is the exception,
        because an auxiliary chain cannot return from it. `unknown_labels` limits its size.
        """

        def jump(*rules: nft.Rule) -> nft.Part:
            # Derive the chain's name from its rules, so that a packet that is still traversing an old version of the
            # policy's chain never jumps to new rules.
            chain = Chain(hashed(name, rules), rules)
            others[chain.name] = chain
            return nft.jump(chain.name)

        ends: list[_Parts] = list(_pairs(self._ports(rule, side), verdicts))
        has_many_peers = sum(len(_addresses_of(peer)) or 1 for peer in rule.peers or ()) > 1
        if has_many_peers and len(ends) > 1 and side.case is None:
            ends = [(None, (jump(*(parts for _, parts in ends)),))]
        for peer in (None,) if rule.peers is None else rule.peers:
            after = ends
            if isinstance(peer, model.Network) and side.case is not None:
                not_excepted = tuple(nft.no(side.peer_is(ip_network(block))) for block in peer.excepted)
                after = list(_pairs([(None, not_excepted)], ends))
            elif isinstance(peer, model.Network) and peer.excepted:
                excepted = ((side.peer_is(ip_network(block)), nft.RETURN) for block in peer.excepted)
                after = [(None, (jump(*excepted, *(parts for _, parts in ends)),))]
            yield from (parts for _, parts in _pairs(self._peer(peer, side), after))

    def _peer(self, peer: model.Peer | None, side: Side) -> Iterator[_Parts]:
        match peer:
            case None:
                yield None, ()
            case model.Network():
                network = ip_network(peer.block)
                yield network.version, (side.peer_is(network),)
            case model.Pods() | model.Hosts():
                for family in self.families:
                    yield family.version, (self.peer_in(peer, side, family),)
            case model.Domains() | model.Nodes() | model.Resolvers():
                for addresses, family in product(_addresses_of(peer), self.families):
                    yield family.version, (side.peer_in(family.version, address_set(addresses, family.version)),)
            case _:
                assert_never(peer)

    def _ports(self, rule: model.Rule, side: Side) -> Iterator[_Parts]:
        if rule.ports is None:
            yield None, ()
        for port in rule.ports or ():
            if isinstance(port, model.PortRange):
                yield None, port_match(port, side)
            else:
                for ports in _named_ports(port):
                    for family in self.families:
                        known = side.server_in(family.version, self._sets[ports] + family.suffix)
                        yield family.version, (nft.l4proto(ports.protocol), known)

    def _unknown(self, rule: model.Rule, side: Side) -> Iterator[tuple[nft.Part, ...]]:
        """Yield nftables matches for connections whose remote pod has not had its labels published yet.

        Such a pod could turn out to satisfy the selectors in `rule`. Nothing is yielded if the rule has no selectors.
        """
        if rule.needs_labels:
            for family in self.families:
                known = side.peer_in(family.version, self._sets[_KNOWN] + family.suffix)
                for version, port in self._ports(rule, side):
                    if version in (None, family.version):
                        yield side.peer_is(family.network), nft.no(known), *port

    def _unknown_ports(self, rule: model.Rule, side: Side, name: str, others: dict[str, Chain]) -> Iterator[nft.Rule]:
        """If `rule` refers to a port by name, yield nftables rules that deny connections to pods whose port names are
        unknown.

        Any port of such a pod could turn out to have that name. Auxiliary chains are added to `others`.
        """
        if side.direction != "egress" or not rule.named_protocols:
            return
        verdicts: list[_Parts] = []
        for family in self.families:
            known = side.peer_in(family.version, self._sets[_KNOWN] + family.suffix)
            verdicts.append((family.version, (side.peer_is(family.network), nft.no(known), side.deny)))
        possible = model.Rule(
            "deny", None if rule.needs_labels else rule.peers, tuple(map(model.PortRange, rule.named_protocols))
        )
        yield from self._matching(possible, side, verdicts, name, others)


def port_match(ports: model.PortRange, side: Side) -> tuple[nft.Part, ...]:
    """Match connections to a range of the server's ports."""
    is_all = (ports.first, ports.last) == (0, 65535)
    return nft.l4proto(ports.protocol), *(() if is_all else (side.port_is(range(ports.first, ports.last + 1)),))


def log_denial(prefix: str) -> nft.Rule:
    """Pass a sample of the packets to `weavemesh.policy.enforce.denials`."""
    return nft.limit(LOGGED_PER_SECOND_MAX), nft.log(claims.DENIALS_LOG.value, prefix, packet_bytes=LOGGED_BYTES)


def allowed_in(number: int) -> nft.Part:
    """Match the connections that this version of the rules has allowed in both directions."""
    return nft.ct_mark(_EGRESS_ALLOWED | _INGRESS_ALLOWED | number, claims.POLICY_MASK)


def _for_itself(case: unknown_labels.Case) -> unknown_labels.Case:
    """Return the policies that decide a pod's connection to itself, which the `namespace` tier always allows."""
    is_isolated = any(policy.tier == "namespace" for policy in case)
    return tuple(policy for policy in case if policy.tier == "admin" or not is_isolated)


def _note_use(family: Family) -> nft.Part:
    """Return the statement which records that the address of a domain is in use."""
    return nft.note_ct_saddr("reply", family.version, USED_SETS[family.version])


def _pairs(firsts: Iterable[_Parts], others: Sequence[_Parts]) -> Iterator[_Parts]:
    """Join each nftables rule fragment in `firsts` with each one in `others`, unless their IP versions conflict."""
    for (version, parts), (other_version, other_parts) in product(firsts, others):
        if None in (version, other_version) or version == other_version:
            yield version or other_version, (*parts, *other_parts)


def _readable_name(named: model.Policy | Members) -> str:
    return readable(named.name if isinstance(named, model.Policy) else name_of(named))


def _members_of(policy: model.Policy, *directions: model.Direction) -> Iterator[Members]:
    """Yield the policy's pod selectors and named ports, each of which needs an nftables set of pod addresses.

    Only the rules for the given directions are considered; the default is both ingress and egress.
    """
    if isinstance(policy, model.HostPolicy):
        # The agents' own traffic comes from there.
        yield model.Hosts()
    for direction in directions or model.DIRECTIONS:
        for rule in policy.rules(direction) or ():
            yield from (peer for peer in rule.peers or () if isinstance(peer, model.Pods | model.Hosts))
            if (rule.needs_labels or rule.named_protocols) and rule.action != "accept":
                yield _KNOWN
            for port in rule.ports or ():
                if isinstance(port, model.PortName):
                    yield from _named_ports(port)


def _addresses_of(peer: model.Peer) -> Sequence[Addresses]:
    """Return the domain patterns, node selector or DNS resolvers that a policy rule's destination refers to.

    Each needs its own nftables set of IP addresses. The result is empty for pod selectors, hosts and CIDR blocks.
    """
    match peer:
        case model.Domains():
            return peer.names
        case model.Nodes() | model.Resolvers():
            return (peer,)
        case model.Pods() | model.Hosts() | model.Network():
            return ()
        case _:
            assert_never(peer)


def _named_ports(port: model.PortName) -> Iterable[PortMembers]:
    return [PortMembers(port.name, protocol) for protocol in ([port.protocol] if port.protocol else model.PROTOCOLS)]


def _untracked_dns(rule: model.Rule, side: Side, to_this_host: nft.Part) -> Iterator[tuple[nft.Part, ...]]:
    """Yield matches for untracked DNS queries to this host, if the rule covers the DNS port for at least one peer.

    Kubernetes' node-local DNS cache responds on behalf of the DNS pods, and disables connection tracking, so the usual
    conntrack-based matches do not apply to its queries.
    """
    ports = rule.ports if rule.ports is not None else (model.PortRange("udp"), model.PortRange("tcp"))
    covered = {
        port.protocol for port in ports if isinstance(port, model.PortRange) and port.first <= DNS_PORT <= port.last
    }
    for protocol, field in _DNS_FIELDS.items() if side is EGRESS and rule.peers != () else ():
        if protocol in covered:
            yield nft.CT_STATE_UNTRACKED, to_this_host, nft.match(field, DNS_PORT)


def _allowed_out(number: int) -> nft.Part:
    """Match the connections that this version of the egress rules has allowed."""
    return nft.ct_mark(_EGRESS_ALLOWED | number, claims.POLICY_MASK ^ _INGRESS_ALLOWED)
