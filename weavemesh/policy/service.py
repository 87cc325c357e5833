"""Enforces network policies on this host, and answers the requests about them."""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from gossip import PeerName
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.notifier import Notifier
from weavemesh.base.on_demand import OnDemand
from weavemesh.base.problem import Problem
from weavemesh.base.request import WAIT_S_MAX, Changed, Nothing, Poll
from weavemesh.base.service import Answers, Service
from weavemesh.host import Host
from weavemesh.policy import codes, requests
from weavemesh.policy.domains import DomainAddresses
from weavemesh.policy.endpoints import Endpoints
from weavemesh.policy.enforce import kernel_table
from weavemesh.policy.enforce.compiled import CompiledPolicies, GroupRules
from weavemesh.policy.ineffective import ineffective_rules
from weavemesh.policy.model import Direction
from weavemesh.policy.sources import KUBERNETES, LOCAL, PolicySources, Source

if TYPE_CHECKING:
    from weavemesh.policy.domain_check import DomainCheck
    from weavemesh.policy.enforce.enforcer import Enforcer
    from weavemesh.policy.explanation import Explanation

_NO_POLICIES: Final = CompiledPolicies()


class NotEnforced(UserError):
    """The kernel does not have the rules for a new pod."""


class PolicyService(Service):
    """It is ready when rules for the stored policies are in force. The enforcer starts with the first policy."""

    def __init__(self, host: Host) -> None:
        self._host, self._directory = host, host.directory
        self.is_enforced = host.config.policy == "enforce"
        self.domains = DomainAddresses()
        self.sources, self.endpoints = PolicySources(host), Endpoints(host, self.domains)
        self._enforcer = OnDemand(self._build_enforcer)
        self.domain_check = OnDemand(self._build_domain_check)
        self._keeps_earlier_rules = False
        """They are replaced only when the mesh runs."""
        self._cluster_problems: tuple[Problem, ...] = ()
        """What is wrong with the API server or its objects."""
        self.groups: GroupRules | None = None
        """`weavemesh.multicast` sets it."""
        self.compiled = Notifier[()]("news for network policies")
        """`basis` may be another one."""

    def _build_enforcer(self) -> "Enforcer":
        from weavemesh.policy.enforce.enforcer import Enforcer  # not at the top: most agents have no policies

        enforcer = Enforcer(self._host, self.sources, self.endpoints, self.domains, is_enforced=self.is_enforced)
        enforcer.compiled.watch(self.compiled.notify)
        return enforcer

    def _build_domain_check(self) -> "DomainCheck":
        from weavemesh.policy.domain_check import DomainCheck  # not at the top: few policies name domains

        return DomainCheck(self._directory, self.sources, self.endpoints, self.domains)

    def _has_domains(self) -> bool:
        return any(policy.domains for policy in self.sources.policies.policies)

    def basis(self) -> CompiledPolicies | None:
        """What the rules are made of. None while that is not known: the rules of an earlier agent must then stay."""
        if enforcer := self._needed_enforcer():
            return enforcer.basis
        return None if self.sources.is_node and KUBERNETES not in self.sources.by_source else _NO_POLICIES

    def _needed_enforcer(self) -> "Enforcer | None":
        """None if this agent has never had policies, and has found no rules in the kernel."""
        return self._enforcer.get() if self.sources.policies.policies else self._enforcer.built

    async def open(self) -> None:
        if await asyncio.to_thread(kernel_table.is_present):
            # The enforcer also removes the rules of an earlier agent if their policies are gone.
            self._keeps_earlier_rules = self._enforcer.get().keep_earlier_rules()

    async def run(self) -> None:
        await supervision.supervise(self.sources.run, self._enforce)

    async def _enforce(self) -> None:
        await self.sources.changed.wait_until(self._needed_enforcer)
        await self._enforcer.get().run()

    async def ready(self) -> None:
        if not self._keeps_earlier_rules:
            await self.serving()

    async def serving(self) -> None:
        if self.sources.policies.policies:
            # If the kernel does not take the rules, the status says why.
            with supervision.contained("network policies"), suppress(UserError):
                await self._in_force()

    def answers(self) -> Answers:
        return {
            requests.POLICIES: self.policies,
            requests.APPLY: self.apply,
            requests.DELETE: self.delete,
            requests.JUDGE: self.judge,
            requests.DENIALS: self.denials,
            requests.SET_CLUSTER_POLICIES: self.set_cluster_policies,
            requests.SET_CLUSTER_FAILURES: self.set_cluster_failures,
        }

    async def status(self) -> Mapping[str, object]:
        policies = self.sources.policies
        status = requests.PolicyStatus(
            policies=len(policies.policies),
            pods=sum(bool(policies.selecting(pod)) for pod in self._directory.pods().values()),
            enforced=self.is_enforced,
            denied_ingress=await self._denied("ingress"),
            denied_egress=await self._denied("egress"),
            hosts=self.sources.hosts,
        )
        return {"policy": status}

    async def _denied(self, direction: Direction) -> int:
        if (enforcer := self._enforcer.built) is None:
            return 0
        return await enforcer.denied(direction) + (await self.groups.denied(direction) if self.groups else 0)

    async def problems(self) -> Iterable[Problem]:
        enforcer = self._enforcer.built
        problems = [*self.sources.problems(), *self._cluster_problems, *(enforcer.problems() if enforcer else ())]
        if self.is_enforced and self._has_domains():
            problems += await self.domain_check.get().problems()
        return problems

    # Changes. They are in force and on disk when the method returns. UserError.

    async def apply(self, request: requests.ApplyRequest) -> requests.Applied:
        """Add or replace policies of this host."""
        outcomes = self.sources.apply(request.documents)
        await asyncio.gather(self.sources.save(), self._in_force())
        problems = [
            problem
            for problem in self.sources.problems()
            if problem.code == codes.POLICY_UNSUPPORTED.name and problem.subject in outcomes
        ]
        for policy in self.sources.by_source.get(LOCAL, ()):
            problems += ineffective_rules(policy) if policy.name in outcomes else ()
        if self._has_domains():
            problems += await self.domain_check.get().problems_before_start()
        return requests.Applied(policies=dict(outcomes), problems=tuple(problems))

    async def delete(self, request: requests.DeleteRequest) -> Changed:
        """Delete policies of this host."""
        self.sources.delete(request.names)
        await asyncio.gather(self.sources.save(), self._in_force(needs_holding=False))
        return Changed(sentences=tuple(f"policy/{name} deleted" for name in request.names))

    async def set_cluster_policies(self, request: requests.ClusterPoliciesRequest) -> Changed:
        """Replace all policies from Kubernetes."""
        await self.sources.set_cluster(Source(request.objects, request.namespaces, request.nodes, request.resolvers))
        await asyncio.gather(self.sources.save(), self._in_force(needs_holding=False))
        return Changed()

    async def set_cluster_failures(self, request: requests.ClusterFailuresRequest) -> Changed:
        """Replace the problems with the API server that the status shows."""
        older = (codes.POLICIES_OUTDATED(sentence, remedy="") for sentence in request.sentences)
        self._cluster_problems = request.problems or tuple(older)
        return Changed()

    async def in_force_for(self, ident: str) -> None:
        """Return when the kernel has the rules for the pod with this ident.

        NotEnforced if the kernel does not take them and a policy could select the pod.
        """
        if not self.sources.policies.policies:
            return
        if self.sources.is_node:
            await self._enforcer.get().wait_for_labels(ident)
        try:
            await self._enforcer.get().in_force()
        except UserError as error:
            pod, policies = self._directory.own(ident), self.sources.policies
            if self.is_enforced and pod and (policies.selecting(pod) or policies.undecided(pod)):
                raise NotEnforced(error.sentence, remedy=error.remedy) from error
        # Without rules for groups, a new pod only takes no part in them. The status says why.
        if self.groups is not None:
            with suppress(UserError):
                await self.groups.in_force()
        # If its answers are not held, it only reaches no new addresses of domains. The status says why.
        if self.domains.holder is not None:
            with suppress(UserError):
                await self.domains.holder.in_force()

    async def wait_applied(self) -> None:
        """Return when the kernel has the table of the policies, if there are any. Raises UserError if it refuses."""
        if enforcer := self._needed_enforcer():
            await enforcer.in_force()

    async def _in_force(self, *, needs_holding: bool = True) -> None:
        """Without `needs_holding`, only the status says if DNS answers cannot be held."""
        await self.wait_applied()
        if self.groups is not None:
            await self.groups.in_force()
        if self.domains.holder is not None:
            with suppress(*(() if needs_holding else (UserError,))):
                await self.domains.holder.in_force()

    # Queries

    async def policies(self, _: Nothing) -> tuple[requests.PolicySummary, ...]:
        """All policies that count on this host."""
        pods, namespaces = self._directory.pods().values(), self.sources.policies.namespaces
        return tuple(
            requests.PolicySummary(
                name=policy.name,
                source=source,
                selects=str(policy.subject),
                pods=sum(policy.subject.matches(pod, namespaces) for pod in pods),
                unsupported=policy.unsupported,
            )
            for source, policies in sorted(self.sources.by_source.items())
            for policy in policies
        )

    @property
    def denied_packets(self) -> int:
        """How many the kernel has logged so far. With this as `known`, `denials` returns only what is new."""
        return self._enforcer.built.denials.count if self._enforcer.built else 0

    async def denials(self, poll: Poll) -> requests.RecentDenials:
        """The connections that the policies deny on this host."""
        wait_s = min(poll.wait_s, WAIT_S_MAX)
        if enforcer := self._needed_enforcer():
            return await enforcer.denials.recent(known=poll.known, wait_s=wait_s, groups=self.groups)
        await self.sources.changed.wait_until(self._needed_enforcer, timeout_s=wait_s)
        return requests.RecentDenials(denials=(), known=0)

    async def judge(self, request: requests.ConnectionRequest) -> requests.Judgement:
        """Whether the policies allow a connection. UserError if an end has an unknown name."""
        return await self._explanation(request).judgement()

    async def judge_ingress(self, request: requests.ConnectionRequest, *, host: PeerName) -> requests.Decision:
        """Whether the server gets the connection. If this host does not know, by the policies applied on `host`."""
        return await self._explanation(request).ingress_on(host)

    def _explanation(self, request: requests.ConnectionRequest) -> "Explanation":
        from weavemesh.policy.explanation import Explanation  # not at the top: few agents are asked

        return Explanation(self._host, self, request)
