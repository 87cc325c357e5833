"""Keeps the kernel's rules as the network policies and the directory say.

The directory tells who has which labels. A pod whose labels are still unknown is closed if a policy could select it.
Without policies, there is no table in the kernel.
"""

import asyncio
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from math import inf
from pathlib import Path
from typing import Final

from gossip import PeerName
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress
from weavemesh.host import Host
from weavemesh.linux.nftables import kernel_features as features
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.policy import codes
from weavemesh.policy.domain_sets import DomainSets
from weavemesh.policy.domains import DomainAddresses
from weavemesh.policy.endpoints import Endpoints
from weavemesh.policy.enforce.compiled import CompiledPolicies
from weavemesh.policy.enforce.compiler import MARK_MASK
from weavemesh.policy.enforce.denials import Denials
from weavemesh.policy.enforce.kernel_table import NAME
from weavemesh.policy.enforce.peer_labels import PeerLabels
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.model import Direction, Policies
from weavemesh.policy.sources import KUBERNETES, PolicySources

LABELS_S: Final = 1.0
"""How long a new pod waits for its labels. After that, it starts closed."""
CLOSED_S: Final = 10.0
"""A pod that is closed for longer is a problem. Labels usually arrive within a second."""
NAMED_MAX: Final = 3
"""As many closed pods are named."""
APPLY_S: Final = 5.0
"""How long a caller waits for the kernel, which needs milliseconds."""
PAUSE_S: Final = 0.02
"""Between two changes of the rules that no caller waits for."""
CURRENT_LABELS_S: Final = 5.0
"""How long the rules of an earlier agent stay if no other host tells the present labels."""
CURRENT_LABELS_CHECK_S: Final = 0.02
NOISY_BLOCKS_MAX: Final = 32
"""Each denied packet is compared with each of them. The largest ones are chosen."""
_IPVS: Final = Path("/sys/class/net/kube-ipvs0")
"""The interface of kube-proxy in IPVS mode."""


def table_guard() -> NftTableGuard:
    """What keeps the table of `PolicyRules` in the kernel."""
    return NftTableGuard(NAME, mark_mask=MARK_MASK)


class Enforcer:
    """Enforces the policies of all sources on this host."""

    def __init__(
        self, host: Host, sources: PolicySources, endpoints: Endpoints, domains: DomainAddresses, *, is_enforced: bool
    ) -> None:
        """With `is_enforced` off, denied packets are counted and logged, but pass."""
        self._directory, self._peers, self._sources, self._endpoints = host.directory, host.peers, sources, endpoints
        has_fib, self._has_log = features.has(features.FIB), features.has(features.LOG, features.LIMIT)
        self._rules = PolicyRules(is_enforced=is_enforced, has_fib=has_fib, has_log=self._has_log)
        self._guard = table_guard()
        self._lack = features.problem_without(
            features.NF_TABLES, features.CT, features.CT_MARK, features.COUNTER, effect=features.CT_MARK.cost
        )
        self._domains = domains
        self._domain_sets = domains.sets = DomainSets(domains.learned, host.folder.path)
        self._domains_basis: object = None
        """What `_follow_domains` has read last."""
        self._guard.live = self._domain_sets.live
        self.denials = Denials(sources, endpoints, is_enforced=is_enforced, set_noisy=self._set_noisy)
        self._compiled: Policies | None = None
        """Those that the rules follow now."""
        self.basis: CompiledPolicies | None = None
        """What the rules were made of last. None before the first time."""
        self.compiled = Notifier[()]("news for network policies")
        """`basis` is another one."""
        self._labels = PeerLabels(host.directory, host.peers, self._rules, wake=self._wake)
        self._mesh = host.mesh.core
        self._keep_until = -inf
        """See `keep_earlier_rules`."""
        self._noisy: tuple[IPv4Network, ...] = ()
        self._closed_since: dict[IPv4Address, float] = {}
        """The pods of this host that are closed because labels are unknown."""
        self._updating = asyncio.Lock()
        self._is_due = asyncio.Event()
        """Set if `_follow` has work."""
        self._is_due.set()
        self._is_outdated = True
        """The declared table may not be what the policies and the pods of this host require."""
        self._news = Notifier[()]("news for network policies")
        host.directory.host_changed.watch(self._on_host_changed)
        sources.changed.watch(self._wake)
        domains.resolvers_changed.watch(self._wake)

    def keep_earlier_rules(self) -> bool:
        """Leave the rules of an earlier agent until the labels of other hosts are current. False without others.

        The labels in the cache may be older than these rules. Rules from them would deny and allow the wrong pods.
        """
        has_others = any(peer != self._peers.own_name for peer in self._directory.hosts())
        if has_others:
            self._keep_until = time.monotonic() + CURRENT_LABELS_S
        return has_others

    def problems(self) -> Iterator[Problem]:
        """What is wrong now."""
        yield from (self._lack,) if self._lack and self._guard.problems else self._guard.problems
        yield from self._closed_pods()
        yield from self._domain_sets.problems()
        if not self._sources.policies.policies:
            return
        if self.denials.problem and self._has_log:
            yield self.denials.problem
        if _IPVS.exists():
            yield codes.KUBE_PROXY_IPVS(
                "kube-proxy runs in IPVS mode, in which connections to Services bypass network policies",
                remedy="set its mode to nftables or iptables",
            )

    def _closed_pods(self) -> Iterator[Problem]:
        now = time.monotonic()
        overdue = {address for address, since in self._closed_since.items() if now - since >= CLOSED_S}
        titles = sorted(pod.title for pod in self._directory.pods().values() if pod.address in overdue)
        if not titles or not self._rules.is_enforced:
            return
        more = f" and {len(titles) - NAMED_MAX} more" if len(titles) > NAMED_MAX else ""
        pods = ", ".join(titles[:NAMED_MAX]) + more
        remedy = (
            "check that this node reaches the API server, and that `kubectl get pods -A` lists these pods"
            if self._sources.is_node
            else "restart these containers, or attach them again with their labels"
        )
        yield codes.LABELS_UNKNOWN(
            f"the labels of {pods} are unknown, so network policies deny their connections", remedy=remedy
        )

    async def denied(self, direction: Direction) -> int:
        """The packets that were denied since all rules were last replaced."""
        return await self._guard.counted("denied-in" if direction == "ingress" else "denied-out")

    async def in_force(self) -> None:
        """Return when the kernel has the rules as they should be now. UserError if it does not take them."""
        await asyncio.shield(self._update())
        if self._lack and self._sources.policies.policies:
            raise UserError.of(self._lack)
        try:
            async with asyncio.timeout(APPLY_S):
                await self._guard.wait_applied()
        except TimeoutError:
            cause = next(iter(self._guard.problems), None)
            raise UserError(
                f"network policies are not in force: {cause.sentence if cause else 'the kernel does not answer'}",
                remedy=cause.remedy if cause else "see `weavemesh status`",
            ) from None

    async def wait_for_labels(self, ident: str) -> None:
        """Return when the pod with this ident is not closed for lack of labels, or after LABELS_S."""

        def is_decided() -> bool:
            pod = self._directory.own(ident)
            return pod is None or not self._sources.policies.undecided(pod)

        await self._news.wait_until(is_decided, timeout_s=LABELS_S)

    async def run(self) -> None:
        """Follow the directory until cancelled. The rules then stay in the kernel."""
        # The log is opened first, so that it has the first packet that the rules deny.
        await supervision.supervise(self.denials.run, self._guard.run, self._domain_sets.run, self._follow)

    async def _follow(self) -> None:
        while True:
            await self._is_due.wait()
            self._is_due.clear()
            try:
                await self._labels.follow(self._updating)
                self._is_outdated = True
                await asyncio.shield(self._update())
            except Exception:
                self._is_due.set()
                raise
            # Otherwise changes would pile up, and a new pod would never find the last table applied.
            with suppress(TimeoutError):
                async with asyncio.timeout(APPLY_S):
                    await self._guard.wait_applied()
            await asyncio.sleep(PAUSE_S)

    async def _update(self) -> None:
        """Declare the rules as they should be now. Must not be cancelled: the thread would go on."""
        while time.monotonic() < self._keep_until and not self._mesh.has_current_documents():
            async with self._updating:
                await self._follow_domains(self._sources.policies)  # the earlier rules need new addresses meanwhile
            await asyncio.sleep(CURRENT_LABELS_CHECK_S)
        self._keep_until = -inf
        async with self._updating:
            if not self._is_outdated:
                return
            self._is_outdated = False
            try:
                await self._compile()
            except Exception:
                # The rules are not as they should be, so no new pod may rely on them.
                self._wake()
                raise

    async def _compile(self) -> None:
        if self._sources.is_node and KUBERNETES not in self._sources.by_source:
            return  # the policies of the cluster are not known yet: keep the rules of an earlier agent
        policies = self._sources.policies
        is_new = policies is not self._compiled
        if policies.policies:
            self._rules.set_mesh(self._endpoints.networks())
        if is_new and await asyncio.to_thread(self._rules.set_policies, policies):
            self._labels.restart()
        await self._labels.complete()
        await self._follow_domains(policies)
        if self._domains.holder is not None and self._domains.pods():
            self._domains.resolvers = frozenset(self._domains.holder.resolvers())
        own = {pod.address: None if policies.undecided(pod) else pod for pod in self._directory.pods().values()}
        closed = (address for address, entry in own.items() if entry is None)
        self._closed_since = {address: self._closed_since.get(address, time.monotonic()) for address in closed}
        if policies.policies:
            self._rules.set_own(own)
            self._rules.set_noisy(self._noisy)
            self._rules.set_resolvers(self._domains.resolvers)
        table = await asyncio.to_thread(self._rules.table) if is_new else self._rules.table()
        self._guard.declare(table)
        self._compiled = policies
        self.basis = CompiledPolicies(
            policies, self._endpoints.networks(), own, self._rules.numbers, table.groups if table else {}
        )
        self.compiled.notify()

    async def _follow_domains(self, policies: Policies) -> None:
        """Find the pods whose answers must be held, and the domains that their policies name."""
        await self._domain_sets.load()
        pods = [*self._directory.pods().values()]
        if (basis := (policies, pods, self._endpoints.networks())) == self._domains_basis:
            return
        self._domains_basis = basis
        named = {id(policy): domains for policy in policies.policies if (domains := policy.domains)}
        patterns, held = set[str](), set[IPAddress]()
        for pod in pods if named else ():
            # A pod whose labels arrive later asks as soon as it may.
            for policy in (*policies.selecting(pod), *policies.undecided(pod)):
                if id(policy) in named:
                    patterns.update(named[id(policy)])
                    held.update((pod.address, self._endpoints.of_version(6, pod.address)))
        titles = {pod.address: pod.title for pod in pods}
        self._domain_sets.follow(frozenset(patterns), titles, applied_sets=self._guard.applied_sets())
        self._domains.set_pods(frozenset(held))

    def _set_noisy(self, senders: Iterable[str]) -> None:
        """Set the hosts whose denied packets have a limit of their own for the log."""
        owned = (block for name in senders for block in self._peers.owned(PeerName(name)))
        blocks = tuple(sorted(collapse_addresses(owned), key=lambda block: block.prefixlen)[:NOISY_BLOCKS_MAX])
        if blocks != self._noisy:
            self._noisy = blocks
            self._wake()

    def _on_host_changed(self, peer: PeerName) -> None:
        self._labels.changed(peer)
        if peer == self._peers.own_name:
            self._wake()

    def _wake(self) -> None:
        self._is_outdated = True
        self._is_due.set()
        self._news.notify()
