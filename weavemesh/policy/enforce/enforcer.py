"""Keeps the kernel's rules in sync with the network policies and the directory.

The directory supplies the labels of all pods. A pod whose labels are still unknown may do only what any labels would
allow. Without policies, the kernel has no table and the enforcer is idle.

What cannot be enforced is closed: a new pod that a policy could select does not start, and a running pod is
disconnected if the kernel refuses a change of its policies.
"""

import asyncio
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from typing import Final

from msgspec.structs import replace

from gossip import Mesh, PeerName
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged
from weavemesh.base.grace import Condition, Finding
from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Service
from weavemesh.base.types import DEVICE_IDENT, HOST_IDENT, IPAddress
from weavemesh.linux import claims, ipvs
from weavemesh.linux.firewalls.iptables import DNS_SERVER
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink.nflog import LoggedPacket
from weavemesh.linux.nftables import kernel_features as features
from weavemesh.linux.nftables.counters import Labels, NamedCounters
from weavemesh.linux.nftables.rules import Count
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.directory.model import Entry, PublishedPort, UsersChange
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.peers.table import PeerTable
from weavemesh.policy import codes
from weavemesh.policy.domains.service import DomainService
from weavemesh.policy.endpoints import Endpoint, Endpoints
from weavemesh.policy.enforce import kernel_table
from weavemesh.policy.enforce.compiled import CompiledPolicies
from weavemesh.policy.enforce.compiler import DENIED_IN
from weavemesh.policy.enforce.denials import Denials
from weavemesh.policy.enforce.first_queries import FirstQueries
from weavemesh.policy.enforce.gate import Gate, Gated, GatedHost, GatedPod
from weavemesh.policy.enforce.own_host import OwnHost
from weavemesh.policy.enforce.peer_labels import PeerLabels
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.model import Direction, Policies, Policy
from weavemesh.policy.sources import KUBERNETES, PolicySources

LABELS_S: Final = 1.0
"""How long a new pod waits for its labels. After this time, the pod starts with what any labels would allow."""
MESH_FILE_S: Final = 5.0
"""How long a new pod waits if this host has not yet received the mesh file, or its cluster's policies.

After this time, the pod fails to start.
"""
NAMED_MAX: Final = 3
"""Maximum number of pods to name in a problem."""
APPLY_S: Final = 5.0
"""Timeout for the kernel to apply the rules, which normally takes milliseconds."""
INTERVAL_S: Final = 0.02
"""Minimum interval between two rule updates that are caused by other hosts."""
PAUSE_S_MAX: Final = 0.25
"""Longest pause after a slow rule update.

An update can take seconds, when new selectors are matched against all pods or when conntrack marks are cleared. The
usual pause in proportion to that would keep new pods of other hosts out for several times as long.
"""
CURRENT_LABELS_S: Final = 5.0
"""Maximum time that a restarted agent leaves the old firewall rules in place while it waits for other hosts to send the
current labels of their pods.
"""
CURRENT_LABELS_CHECK_S: Final = 0.02
NOISY_BLOCKS_MAX: Final = 32
"""Maximum number of address blocks whose denied packets are logged under a separate rate limit.

These blocks belong to hosts whose floods would otherwise crowd out other denials. The kernel compares each denied
packet with every such block. If there are more blocks, the largest are chosen.
"""
_NO_POLICIES: Final = CompiledPolicies()


class NotEnforced(UserError):
    """Raised if the policies for a new pod cannot be enforced."""


class Enforcer(Service):
    """Enforces the policies of all sources on this host. It is ready once the kernel enforces the stored policies."""

    def __init__(
        self,
        sources: PolicySources,
        endpoints: Endpoints,
        domains: DomainService,
        *,
        kernel: HostKernel,
        gate: Gate,
        directory: Directory,
        peers: PeerTable,
        mesh: Mesh,
        is_enforced: bool,
        has_metrics: bool = False,
    ) -> None:
        """Create the enforcer. If `is_enforced` is False, denied packets are counted and logged but not dropped."""
        self._sources, self._endpoints, self._domains = sources, endpoints, domains
        self._directory, self._peers, self._mesh = directory, peers, mesh
        self._kernel, self._gate, self.is_enforced = kernel, gate, is_enforced
        has_fib, self.has_log = features.has(features.FIB), features.has(features.LOG, features.LIMIT)
        self._has_counters = has_metrics and features.has_named_counters()
        self._counters = NamedCounters(claims.POLICY, kernel=kernel)
        self._rules = PolicyRules(
            is_enforced=is_enforced, has_fib=has_fib, has_log=self.has_log, has_counters=self._has_counters
        )
        self._guard = NftTableGuard(
            claims.POLICY, kernel=kernel, live=domains.sets.live, counters=self._counters, fails_closed=gate.is_enabled
        )
        self.attempted = self._guard.attempted
        self._missing_feature = features.problem_without(
            features.NF_TABLES, features.CT, features.CT_MARK, features.COUNTER, effect=features.CT_MARK.cost
        )
        self._reconciler = Reconciler(self._reconcile, interval_s=INTERVAL_S, pause_s_max=PAUSE_S_MAX)
        self._labels = PeerLabels(directory, peers, self._rules, wake=self._reconciler.wake)
        self.denials = Denials(sources, endpoints, kernel=kernel, is_enforced=is_enforced, set_noisy=self._set_noisy)
        self._first_queries = FirstQueries(directory, kernel=kernel, is_denied=self.denies_mesh_dns)
        self.denials.denied_early.watch(self._hold_query)
        self._is_active = bool(sources.policies.policies)
        """True once any network policy has applied on this host, or firewall rules from a previous agent have been
        found.
        """
        self._keeps_earlier_rules = False
        self._compiled: CompiledPolicies | None = None
        self._applied: CompiledPolicies | None = None
        """What the kernel last accepted from this agent."""
        self._inherited = _NO_POLICIES
        """What the rules of the previous agent are taken to enforce."""
        self.unprotected: frozenset[str] = frozenset()
        """The idents of the local pods that must be disconnected, because the kernel refuses their policies."""
        self.failure_changed = Notifier[()]("a failure of network policies")
        """Notifies when `is_failing` or `unprotected` has changed."""
        self._was_failing = False
        self.changed = Notifier[()]("a change for network policies")
        """Notifies when the policies, the local pods or `compiled` may have changed, which remote pods cause too."""
        self.policies_changed = sources.changed
        """Notifies when the policies may have changed."""
        self._domain_inputs: object = None
        """The policies, pods, networks and resolvers that were last searched for allowed domain names.

        The search is skipped while they stay the same.
        """
        self.proxied: frozenset[PublishedPort] = frozenset()
        self._own_host: OwnHost | None = None
        self.other_tables: list[NftTableGuard] = []
        """The other tables that enforce policies, and count what they deny in a chain DENIED_IN."""
        self._noisy: tuple[IPv4Network, ...] = ()
        self._undescribed: set[IPv4Address] = set()
        """The local pods whose labels the latest table lacks."""
        self._isolated_since: dict[IPv4Address, float] = {}
        """Maps the address of each local pod that is restricted because its labels are unknown to the time that this
        began.
        """
        self._reconciler.wake()
        directory.users_changed.watch(self._on_users_changed)
        sources.changed.watch(self._on_policies_changed)
        domains.resolvers_changed.watch(self._reconciler.wake)
        peers.routes.changed.watch(self._follow_own_host)
        sources.addresses_changed.watch(self._follow_own_host)
        self._guard.attempted.watch(self._on_attempt)
        self._reconciler.passes.watch(self._on_attempt)

    @property
    def compiled(self) -> CompiledPolicies | None:
        """The policies and pods from which the current firewall rules were compiled, or None if they are not known yet.

        While this is None, callers must keep the rules that a previous agent left in the kernel.
        """
        if self._is_active:
            return self._compiled
        return None if self._awaits_cluster() else _NO_POLICIES

    @property
    def policies(self) -> Policies:
        """The current policies, which the kernel may not have yet."""
        return self._sources.policies

    @property
    def protects_host(self) -> bool:
        """Whether a policy selects this host itself."""
        return bool(self._sources.policies.protecting(self._peers.own_name))

    def set_proxied(self, ports: Iterable[PublishedPort]) -> None:
        """Set the ports that an engine publishes itself, also for containers outside the mesh. They stay open."""
        self.proxied = frozenset(ports)
        self._follow_own_host()

    def _describe_host(self) -> OwnHost | None:
        if not self.protects_host:
            return None
        # The descriptions are stored, so the ports of the mesh's containers are known before their engine responds.
        described = (pod.description for pod in self._directory.pods().values() if pod.description)
        return OwnHost(
            id=self._peers.own_name,
            tunnel=self._sources.tunnel,
            addresses=self._sources.own_addresses(),
            routed=tuple(route.network for route in self._peers.routes if route.role in ("gateway", "inside")),
            proxied=self.proxied.union(*(pod.published for pod in described if pod.engine_forwards_ports)),
        )

    def _follow_own_host(self) -> None:
        if self._describe_host() != self._own_host:
            self._reconciler.wake()

    @property
    def is_failing(self) -> bool:
        """Whether the kernel rejects the rules, so that it has earlier ones or none."""
        lacks_feature = self._missing_feature and self._sources.policies.policies
        return bool(self._guard.problems or self._reconciler.problems or lacks_feature)

    def can_protect_pods(self) -> bool:
        """Return whether this host has shown that it can start the pods that its policies select."""
        if not self.is_enforced:
            return True
        if not self._sources.policies.policies:
            return not (self._awaits_cluster() and self._bypass())
        return self._applied is not None and not self.is_failing and not self._bypass()

    def _bypass(self) -> Problem | None:
        """Return a problem if connections to this node's pods could bypass the rules."""
        if not self._sources.is_node or not ipvs.carries_services():
            return None
        effect = ", so no pod that a policy selects can start on this node" if self.is_enforced else ""
        return codes.KUBE_PROXY_IPVS(
            f"kube-proxy runs in IPVS mode, in which connections to Services bypass network policies{effect}",
            remedy="switch kube-proxy to nftables or iptables mode, and then reboot the node or run `ipvsadm --clear` "
            "on it",
        )

    def restricts_egress(self, pod: Entry) -> bool:
        """Return whether rules restrict where a local pod connects, or might once its labels are known.

        These are its egress rules, and the rules that protect its host.
        """
        policies = self._sources.policies
        candidates = (*policies.selecting(pod), *policies.undecided(pod))
        return self.is_enforced and (self.protects_host or any(policy.egress is not None for policy in candidates))

    def denies_mesh_dns(self, pod: Entry) -> bool:
        """Return whether the egress rules of a local pod keep it from querying the mesh's DNS server."""
        client, server = Endpoint(pod.address, pod, True), Endpoint(IPv4Address(DNS_SERVER), is_resolver=True)
        decision = evaluate(self._sources.policies, client, server, "udp", DNS_PORT, "egress")
        return self.is_enforced and not decision.allowed and not decision.awaits_labels

    def _hold_query(self, logged: LoggedPacket) -> None:
        if self.is_enforced:
            self._first_queries.hold(logged)
            # The kernel logs in batches, so the new rules may have been there first.
            self._first_queries.release(undescribed=self.denials.undescribed)

    def may_restrict(self, ident: str) -> bool:
        """Return whether an enforced policy selects a local pod, or might once its labels are known."""
        pod, policies = self._directory.own(ident), self._sources.policies
        return bool(self.is_enforced and pod and (policies.selecting(pod) or policies.undecided(pod)))

    def _awaits_cluster(self) -> bool:
        return self._sources.is_node and KUBERNETES not in self._sources.by_source

    async def open(self) -> None:
        if await asyncio.to_thread(kernel_table.is_present, self._kernel):
            # The previous agent's rules must be replaced, or removed if their policies are gone.
            self._is_active = True
            self._inherited = CompiledPolicies(self._sources.policies, own=self._own_pods())
            self._keeps_earlier_rules = any(peer != self._peers.own_name for peer in self._directory.hosts())
            if self._has_counters:
                await self._counters.adopt()
        self._is_active |= await self._gate.is_present()

    async def close(self) -> None:
        await self._gate.close()

    async def run(self) -> None:
        """Keep the kernel's rules up to date until cancelled. The rules stay in the kernel afterwards."""
        # The guard runs even without policies, because a saved ruleset can bring back old ones.
        await supervision.supervise(self._guard.run, self._gate.run, self._enforce)

    async def _enforce(self) -> None:
        await self._sources.changed.wait_until(lambda: self._is_active)
        # Open the NFLOG socket before applying any rules, so that it captures the first packet that they deny.
        await supervision.supervise(self.denials.run, self._follow)

    async def ready(self) -> None:
        # If a previous agent's rules are still in the kernel, do not wait for new ones. New rules need the labels from
        # other hosts, which arrive only after this service is ready and the mesh has started.
        if self._keeps_earlier_rules:
            self._follow_domains(self._sources.policies)
        elif self._is_active and self._sources.policies.policies:
            # Do not fail the agent's startup if the kernel rejects the rules. The status reports the problem.
            has_failed = await self._reconciler.wait_attempted()
            if not has_failed and not self._awaits_cluster():
                await self._guard.wait_attempted()

    async def problems(self) -> Iterable[Finding]:
        return tuple(self._problems())

    def _problems(self) -> Iterator[Finding]:
        if self._missing_feature and (self._sources.policies.policies or self._guard.problems):
            yield self._with_effect(self._missing_feature)
        else:
            yield from map(self._with_effect, self._guard.problems)
        yield from self._gate.problems
        if self.is_enforced:
            yield self._isolated_pods()
        if not self._sources.policies.policies:
            return
        if self.denials.problem and self.has_log:
            yield self.denials.problem
        if bypass := self._bypass():
            yield bypass

    def _with_effect(self, failure: Problem) -> Problem:
        names = sorted(pod.display_name for ident, pod in self._directory.pods().items() if ident in self.unprotected)
        if not names:
            return failure
        effect = f"{abridged(names, at_most=NAMED_MAX)} {'is' if len(names) == 1 else 'are'} cut off from the mesh"
        return replace(failure, sentence=f"{failure.sentence}, so {effect}")

    def _isolated_pods(self) -> Condition[str]:
        now = time.monotonic()
        durations_s = {
            ident: now - self._isolated_since[pod.address]
            for ident, pod in self._directory.pods().items()
            if pod.address in self._isolated_since
        }
        return Condition(code=codes.LABELS_UNKNOWN, durations_s=durations_s, describe=self._labels_unknown)

    def _labels_unknown(self, idents: list[str]) -> Problem:
        display_names = sorted(self._directory.pods()[ident].display_name for ident in idents)
        pods = abridged(display_names, at_most=NAMED_MAX)
        remedy = (
            "check that this node reaches the API server, and that `kubectl get pods -A` lists these pods"
            if self._sources.is_node
            else "restart these containers, or attach them again with their labels"
        )
        if not self._sources.is_node and any(self._directory.pods()[ident].description for ident in idents):
            remedy = "restart these containers; if their engine uses CNI, first run `weavemesh cni install` again"
        return codes.LABELS_UNKNOWN(
            f"the labels of {pods} are unknown, so network policies deny their connections, except those that any "
            "labels would allow",
            remedy=remedy,
        )

    async def denied(self, direction: Direction) -> int:
        """Return the number of packets denied since the rule set was last replaced in full."""
        if direction == "egress":
            return await self._guard.counted("denied-out")
        return sum([await guard.counted(DENIED_IN) for guard in (self._guard, *self.other_tables)])

    async def denied_by_policy(self) -> list[tuple[Labels, Count]]:
        """Return the denied packets by direction, namespace and policy. They are counted only for metrics."""
        return await self._guard.counted_by_labels()

    async def wait_applied(self) -> None:
        """Wait until the kernel has the current rules. Raises UserError if it rejects them or does not respond."""
        try:
            await self._wait_applied()
        except UserError as error:
            raise UserError.of(self._with_effect(error.problem)) from None

    async def _wait_applied(self) -> None:
        if not self._is_active:
            return
        for problem in await self._reconciler.wait_attempted():
            raise UserError.of(problem)
        if self._missing_feature and self._sources.policies.policies:
            raise UserError.of(self._missing_feature)
        try:
            async with asyncio.timeout(APPLY_S):
                await self._guard.wait_applied()
        except TimeoutError:
            cause = next(iter(self._guard.problems), None)
            raise UserError(
                f"network policies are not enforced: {cause.sentence if cause else 'the kernel does not answer'}",
                remedy=cause.remedy if cause else "see `weavemesh status`",
            ) from None

    def check_new_pod(self) -> None:
        """Raise NotEnforced if this host lacks policies that `--policy-from` was meant to bring."""
        if (problem := self._sources.missing_copies()) is not None:
            raise NotEnforced(problem.sentence, remedy=problem.remedy)

    async def wait_for_pod(self, ident: str) -> None:
        """Wait until the kernel has the firewall rules for a new pod.

        If the pod's policies allow domain names, also wait until the agent intercepts its DNS responses. Raises
        NotEnforced if a policy could select the pod and the rules cannot be applied or would be bypassed, or if this
        host lacks the mesh file, its cluster's policies or those of `--policy-from`.
        """
        # Each start of the agent admits the existing devices again, and one of them may be the operator's only way in.
        if not ident.startswith(DEVICE_IDENT):
            self.check_new_pod()
        await self._sources.changed.wait_until(
            lambda: self._sources.incomplete is None and not self._awaits_cluster(), timeout_s=MESH_FILE_S
        )
        if (problem := self._sources.incomplete) is not None:
            raise NotEnforced(problem.sentence, remedy=problem.remedy)
        # A node that has lost its stored policies still has its CNI configuration, so the runtime asks for pods.
        if self._awaits_cluster():
            raise NotEnforced(
                "this node has not received the cluster's network policies yet",
                remedy="check that its agent reaches the API server",
            )
        if not self._sources.policies.policies:
            return

        def is_decided() -> bool:
            pod = self._directory.own(ident)
            return pod is None or not self._sources.policies.undecided(pod)

        if self._sources.is_node:
            await self.changed.wait_until(is_decided, timeout_s=LABELS_S)
        # A device cannot connect to its node, and so never reaches IPVS.
        if not ident.startswith(DEVICE_IDENT) and (bypass := self._bypass()) and self.may_restrict(ident):
            raise NotEnforced(bypass.sentence, remedy=bypass.remedy)
        try:
            await self._wait_applied()
        except UserError as error:
            if self.may_restrict(ident):
                raise NotEnforced(error.sentence, remedy=error.remedy) from error
        await self.wait_for_domains()

    async def wait_for_domains(self) -> None:
        """Wait until the agent intercepts the DNS responses to all pods whose policies allow domain names.

        Call `wait_applied` first.
        """
        # It is safe to continue if DNS responses cannot be intercepted: the firewall then just denies connections to
        # newly resolved IP addresses. The status reports the problem.
        with suppress(UserError):
            await self._domains.wait_applied()

    async def _follow(self) -> None:
        # The cached labels may be older than the previous agent's rules. Rules built from them would allow and deny the
        # wrong pods, so wait for current documents.
        deadline = time.monotonic() + CURRENT_LABELS_S
        while self._keeps_earlier_rules and time.monotonic() < deadline and not self._mesh.has_current_documents():
            # While the previous agent's rules remain in force, keep adding the IP addresses that pods resolve to them.
            self._follow_domains(self._sources.policies)
            await asyncio.sleep(CURRENT_LABELS_CHECK_S)
        self._keeps_earlier_rules = False
        await self._reconciler.run()

    async def _reconcile(self) -> None:
        if self._awaits_cluster():
            # Keep the previous agent's rules until the cluster's policies arrive.
            return
        await self._labels.follow()
        gated = await self._compile()
        # Wait until the kernel has applied the table. Otherwise each table could be superseded before it is applied,
        # and a new pod that waits for the latest table would never start.
        with suppress(TimeoutError):
            async with asyncio.timeout(APPLY_S):
                await self._guard.wait_attempted()
            self.denials.note_applied(undescribed=self._undescribed)
            self._first_queries.release(undescribed=self._undescribed)
        # If the kernel has refused the table, this closes the pods that have no rules yet.
        await self._gate.hold(gated)

    async def _compile(self) -> Gated:
        """Compile the current policies and pods into an nftables table, and schedule it to be applied to the kernel.

        Return what it restricts.
        """
        policies = self._sources.policies
        is_new = self._compiled is None or policies is not self._compiled.policies
        if policies.policies:
            self._rules.set_mesh(self._endpoints.networks())
        if is_new and await asyncio.to_thread(self._rules.set_policies, policies):
            self._labels.restart()
        await self._labels.complete()
        self._follow_domains(policies)
        own = self._own_pods()
        isolated = [address for address, pod in own.items() if policies.undecided(pod)]
        self._undescribed = {address for address, pod in own.items() if not pod.is_described}
        self.denials.undescribed = self._undescribed.union(self.denials.undescribed)
        self._isolated_since = {address: self._isolated_since.get(address, time.monotonic()) for address in isolated}
        by_ident = self._directory.pods_and_lost()
        if policies.policies:
            with_lost = {pod.address: pod for pod in by_ident.values()}
            self._rules.set_own(with_lost, lost=with_lost.keys() - own.keys())
            self._rules.set_noisy(self._noisy)
            self._rules.set_resolvers(self._domains.resolvers)
        self._own_host = self._describe_host() if policies.for_hosts else None
        self._rules.set_own_host(self._own_host)
        counters = self._counters.values
        table = await asyncio.to_thread(self._rules.table, counters) if is_new else self._rules.table(counters)
        restricted = self._rules.gated
        gated: dict[str, GatedPod | GatedHost] = {
            ident: restricted[pod.address] for ident, pod in by_ident.items() if pod.address in restricted
        }
        if self._rules.gated_host is not None:
            gated[HOST_IDENT] = self._rules.gated_host
        await self._gate.release(gated)
        self._guard.declare(table)
        groups = table.groups if table else {}
        self._compiled = CompiledPolicies(policies, self._endpoints.networks(), own, self._rules.numbers, groups)
        self.changed.notify()
        return gated

    def _own_pods(self) -> dict[IPv4Address, Entry]:
        return {pod.address: pod for pod in self._directory.pods().values()}

    def _on_attempt(self) -> None:
        """Find the pods that a failure leaves without their policies.

        A pod whose policies are those of the last accepted table keeps that table's rules. So one policy that the
        kernel refuses does not cut off the pods of all others.
        """
        is_failing = self.is_failing
        if not is_failing and self._guard.applied_sets() is not None:
            self._applied = self._compiled
        applied, policies = self._applied or self._inherited, self._sources.policies
        unprotected = frozenset(
            ident
            for ident, pod in (self._directory.pods().items() if is_failing and self.is_enforced else ())
            if (wanted := _policies_of(pod, policies))
            and wanted != _policies_of(applied.own.get(pod.address), applied.policies)
        )
        if (is_failing, unprotected) != (self._was_failing, self.unprotected):
            self._was_failing, self.unprotected = is_failing, unprotected
            self.failure_changed.notify()

    def _follow_domains(self, policies: Policies) -> None:
        """Tell the domain service which domain names the policies allow, and which pods' DNS responses it must
        intercept.
        """
        pods = [*self._directory.pods().values()]
        if (inputs := (policies, pods, self._endpoints.networks(), self._sources.resolvers)) == self._domain_inputs:
            return
        self._domain_inputs = inputs
        named = {id(policy): policy.domains for policy in policies.with_domains}
        patterns, held = set[str](), set[IPAddress]()
        for pod in pods if named else ():
            # Also intercept the pod's DNS responses for policies that might select it once its labels are known. The
            # pod may send DNS queries as soon as the labels arrive.
            for policy in (*policies.selecting(pod), *policies.undecided(pod)):
                if id(policy) in named:
                    patterns.update(named[id(policy)])
                    held.update((pod.address, self._endpoints.of_version(6, pod.address)))
                    held.update(interface.ip for interface in pod.bridged)
        self._domains.follow(
            frozenset(patterns),
            held=frozenset(held),
            cluster_resolvers=self._sources.resolvers,
            applied_sets=self._guard.applied_sets(),
        )

    def _set_noisy(self, senders: Iterable[str]) -> None:
        """Log the denied packets of these hosts under a separate rate limit, so that they cannot crowd out other
        denials.
        """
        owned = (block for name in senders for block in self._peers.owned(PeerName(name)))
        blocks = tuple(sorted(collapse_addresses(owned), key=lambda block: block.prefixlen)[:NOISY_BLOCKS_MAX])
        if blocks != self._noisy:
            self._noisy = blocks
            self._reconciler.wake()

    def _on_users_changed(self, peer: PeerName, change: UsersChange | None) -> None:
        self._labels.changed(peer, change)
        if peer == self._peers.own_name:
            self._on_own_changed()

    def _on_policies_changed(self) -> None:
        self._is_active |= bool(self._sources.policies.policies)
        self._on_own_changed()

    def _on_own_changed(self) -> None:
        self._reconciler.wake()
        # Apply a change of the policies or local pods immediately, so that the next new pod is not kept waiting.
        self._reconciler.hurry()
        self.changed.notify()


def _policies_of(pod: Entry | None, policies: Policies) -> list[Policy]:
    return [] if pod is None else [*policies.selecting(pod), *policies.undecided(pod)]
