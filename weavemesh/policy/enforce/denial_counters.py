"""Adds counters by namespace and policy to the compiled chains. This module does no I/O.

Each `goto denied-in` is led through a chain that looks up the local pod's counter, and then goes on to `denied-in`. So
no verdict changes, and allowed packets cost nothing more. A denial is attributed as in `weavemesh.policy.evaluation`:

- A policy of an ordered tier denies by a rule, and has its own counting chain.
- Ordinary policies only allow. What none of them allows is counted once, for all that isolate the pod together.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.counters import CounterNames
from weavemesh.linux.nftables.rules import Chain
from weavemesh.mesh.directory.model import NO_NAMESPACE
from weavemesh.policy.enforce.compiler import (
    EGRESS,
    INGRESS,
    Family,
    HostChains,
    PodChains,
    PolicyChain,
    SharedChain,
    Side,
)
from weavemesh.policy.model import HostPolicy, Policies

LABELS_UNKNOWN: Final = "(labels unknown)"
"""Stands for the policy while it is not known which policies select a pod."""
HOST: Final = "(host)"
"""Stands for the namespace of what the host itself sends and receives, or forwards for other machines."""
_HOST_COUNTING: Final = "to/host/denied"
_SIDES: Final = INGRESS, EGRESS
_Elements = dict[tuple[nft.Value, ...], nft.Value]


class DenialCounters:
    """Rewrites the chains of a host. Unchanged chains keep their identity, as the table's updates need."""

    def __init__(self) -> None:
        self._rewritten: dict[str, tuple[Chain, Chain]] = {}
        """Each compiled chain and its replacement, by name."""

    def added_to(
        self,
        host: HostChains,
        pods: Collection[PodChains],
        *,
        policies: Policies,
        families: Sequence[Family],
        names: CounterNames,
        own: PodChains | None = None,
    ) -> HostChains:
        """Return `host` with counting chains. It was merged from `pods`, and from the host's `own` chains."""
        if not host.chains:
            return host
        ordered = {shared for pod in pods for shared in pod.policies if _denies_by_rule(shared)}
        counting = {chain.name: _counting(shared) for shared in ordered for chain in (shared.chain, *shared.others)}
        counting |= {chain.name: _HOST_COUNTING for chain in (own.chains if own else ())}
        self._rewritten = {chain.name: self._rewrite(chain, counting.get(chain.name)) for chain in host.chains}
        chains, maps = [chain for _, chain in self._rewritten.values()], list(host.maps)
        if own is not None:
            chains.append(_counting_for_host(own, names))
        for side in _SIDES:
            elements: dict[str, _Elements] = defaultdict(dict)
            for pod in pods:
                namespace = (pod.entry and pod.entry.namespace) or NO_NAMESPACE
                for chain_name, policy in _causes(pod, side, policies=policies, ordered=ordered):
                    counter = names.of(side.direction, namespace=namespace, subject=policy)
                    for family, address in _addresses(pod, side, families):
                        elements[chain_name + family.suffix][address,] = counter
            of_side = (shared for shared in ordered if _is_of(shared, side))
            for name in (_isolated(side), *sorted(map(_counting, of_side))):
                chains.append(Chain(name, tuple(_counting_rules(name, side, families))))
                for family in families:
                    map_name = name + family.suffix
                    maps.append(nft.Map(map_name, (family.type,), nft.COUNTER_NAME, elements[map_name]))
        return replace(host, chains=tuple(chains), maps=tuple(maps))

    def _rewrite(self, chain: Chain, counting: str | None) -> tuple[Chain, Chain]:
        if (known := self._rewritten.get(chain.name)) and known[0] is chain:
            return known
        rules = chain.rules
        for side in _SIDES:
            deny, detour = side.deny, nft.goto(counting or _isolated(side))
            rules = tuple(
                tuple(detour if part == deny else part for part in rule) if deny in rule else rule for rule in rules
            )
        return chain, replace(chain, rules=rules)


def _counting_for_host(own: PodChains, names: CounterNames) -> Chain:
    policies = (shared.policy for shared in own.policies if isinstance(shared, PolicyChain))
    protecting = sorted(policy.name for policy in policies if isinstance(policy, HostPolicy))
    counter = names.of(INGRESS.direction, namespace=HOST, subject=",".join(protecting))
    return Chain(_HOST_COUNTING, ((nft.count(counter), INGRESS.deny),))


def _denies_by_rule(shared: SharedChain) -> bool:
    """A rule with the action `pass` also denies what it cannot judge."""
    if not isinstance(shared, PolicyChain):
        return False
    direction = INGRESS.direction if _is_of(shared, INGRESS) else EGRESS.direction
    return any(rule.action != "accept" for rule in shared.policy.rules(direction) or ())


def _is_of(shared: SharedChain, side: Side) -> bool:
    return shared.chain.name.endswith(f"/{side.word}")


def _counting(shared: SharedChain) -> str:
    return f"{shared.chain.name}/denied"


def _isolated(side: Side) -> str:
    return f"isolated-{side.word}"


def _causes(
    pod: PodChains, side: Side, *, policies: Policies, ordered: Collection[SharedChain]
) -> Iterator[tuple[str, str]]:
    """Yield each counting chain that the pod's packets can reach, with the policies that it stands for."""
    undecided = policies.policies if pod.entry is None else policies.undecided(pod.entry)
    if any(policy.rules(side.direction) is not None for policy in undecided):
        yield _isolated(side), LABELS_UNKNOWN
        return
    selecting = [shared for shared in pod.policies if isinstance(shared, PolicyChain) and _is_of(shared, side)]
    yield from ((_counting(shared), shared.policy.name) for shared in selecting if shared in ordered)
    if isolating := sorted(shared.policy.name for shared in selecting if shared.policy.tier == "namespace"):
        yield _isolated(side), ",".join(isolating)


def _addresses(pod: PodChains, side: Side, families: Sequence[Family]) -> Iterator[tuple[Family, bytes]]:
    """Yield the addresses that lead to the pod's rules, which includes those on Docker's bridges."""
    for family in families:
        pods_map = f"{side.pods}-pods{family.suffix}"
        if pods_map in pod.verdicts:
            yield family, pod.verdicts[pods_map][0]
        yield from ((family, interface.packed) for interface, maps in pod.bridged.items() if pods_map in maps)


def _counting_rules(name: str, side: Side, families: Sequence[Family]) -> Iterator[nft.Rule]:
    for family in families:
        version, counters = family.version, name + family.suffix
        yield (nft.count_by_ct_saddr(side.subject, version, counters),)
        yield nft.CT_STATE_INVALID_OR_UNTRACKED, nft.count_by(side.address[version], counters)
    yield (side.deny,)
