"""Handles API requests that change or list network policies, report denials, and explain decisions."""

import asyncio
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Protocol

from gossip import PeerName
from weavemesh.base.autosave import warnings
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged, printable
from weavemesh.base.problem import Problem
from weavemesh.base.request import WAIT_S_MAX, Changed, Nothing, Poll
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import IPAddress
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory.service import Directory
from weavemesh.policy import codes, requests
from weavemesh.policy.bare_words import unprotected
from weavemesh.policy.cluster_scope import named_clusters
from weavemesh.policy.domain_check import DomainCheck
from weavemesh.policy.domains.service import DomainService
from weavemesh.policy.endpoints import Endpoint, Endpoints
from weavemesh.policy.enforce.enforcer import Enforcer
from weavemesh.policy.explanation import Explanation
from weavemesh.policy.ineffective import ineffective_rules
from weavemesh.policy.model import Direction
from weavemesh.policy.sources import LOCAL, MESH_FILE, OWN_SOURCES, PolicySources, Source


class GroupRules(Protocol):
    """Interface of the service that enforces policies on multicast traffic."""

    async def wait_applied(self) -> None:
        """Wait until the kernel has rules for the compiled policies. Raises UserError if it rejects them."""

    async def denied(self, direction: Direction) -> int:
        """Return the number of packets denied since the rule set was last replaced in full."""

    def members(self, group: IPAddress) -> list[Endpoint]:
        """Return a limited number of a multicast group's members, local or remote, for explaining denied packets."""


class PolicyService(Service):
    """Serves the API for network policies. It responds to a policy change only once the kernel enforces the change.

    The change is also saved to disk if possible. It takes effect even if saving fails, because the new policies may be
    needed to block traffic.
    """

    def __init__(
        self,
        *,
        own_name: PeerName,
        directory: Directory,
        pool: AddressPool,
        sources: PolicySources,
        endpoints: Endpoints,
        enforcer: Enforcer,
        domains: DomainService,
        groups: GroupRules,
    ) -> None:
        self._own_name, self._directory, self._pool = own_name, directory, pool
        self._sources, self.endpoints = sources, endpoints
        self._enforcer, self._domains, self._groups = enforcer, domains, groups
        self.attempted = enforcer.attempted
        self._domain_check = DomainCheck(directory, sources, endpoints, domains)

    def fingerprint(self) -> str:
        """Return the hash of this host's policies, or an empty string while the kernel rejects them."""
        return "" if self._enforcer.is_failing else self._sources.without_twins.fingerprint

    def protecting(self) -> list[str]:
        """Return the names of the policies that select this host itself."""
        return sorted(policy.name for policy in self._sources.policies.protecting(self._own_name))

    def _has_domains(self) -> bool:
        return bool(self._sources.policies.with_domains)

    async def serving(self) -> None:
        if self._sources.policies.policies:
            # Do not fail the agent's startup if the policies cannot be enforced. The status reports the problem.
            with suppress(UserError):
                await self.wait_applied()

    def answers(self) -> Answers:
        return {
            requests.POLICIES: self.policies,
            requests.APPLY: self.apply,
            requests.DELETE: self.delete,
            requests.EVALUATE: self.evaluate,
            requests.DENIALS: self.denials,
        }

    async def status(self) -> Mapping[str, object]:
        policies = self._sources.policies
        status = requests.PolicyStatus(
            policies=len(policies.policies),
            pods=sum(bool(policies.subjects_of(pod)) for pod in self._directory.pods().values()),
            enforced=self._enforcer.is_enforced,
            denied_ingress=await self._denied("ingress"),
            denied_egress=await self._denied("egress"),
            hosts=self._sources.hosts,
            fingerprint=self._sources.without_twins.fingerprint,
            mesh_file_selects_pods=self._sources.mesh_file_selects_pods,
            mesh_file_names_hosts=self._sources.signed_hosts().has_any,
            protected_by=tuple(self.protecting()),
        )
        return {"policy": status}

    def status_lines(self) -> Iterator[tuple[str, str]]:
        return (("Note", note) for note in (*self.notes(), *self._sources.signed_hosts().notes()))

    def notes(self) -> Iterator[str]:
        """Yield a note if rules name a cluster that is misspelt, was renamed, or has yet to join."""
        if unknown := self._directory.clusters.unknown(named_clusters(self._sources.policies.pod_peers)):
            names = printable(abridged(sorted(unknown), at_most=3))
            yield f"policies select by a cluster name that no node has: {names}; compare them with --cluster-name"

    async def _denied(self, direction: Direction) -> int:
        return await self._enforcer.denied(direction) + await self._groups.denied(direction)

    async def problems(self) -> Iterable[Problem]:
        if not self._enforcer.is_enforced:
            return ()
        check = self._domain_check
        of_egress = await check.problems() if self._has_domains() else check.bypasses()
        return (*of_egress, *self._unprotected())

    def _unprotected(self) -> Iterator[Problem]:
        directory = self._directory
        return unprotected(
            self._sources.policies.policies,
            directory.pods().values(),
            everything=lambda: (entry for peer in directory.hosts() for entry in directory.users(peer)),
        )

    # Requests that change the policies. These methods raise UserError if a change is invalid or cannot be enforced.

    async def apply(self, request: requests.ApplyRequest) -> requests.Applied:
        """Add or replace local policies, and return the outcome for each, together with any warnings."""
        outcomes = self._sources.apply(request.documents)
        unstored, _ = await asyncio.gather(self._sources.save(), self.wait_applied())
        problems = [
            problem
            for problem in await self._sources.problems()
            if problem.code == codes.POLICY_UNSUPPORTED.name and problem.subject in outcomes
        ]
        for policy in self._sources.by_source.get(LOCAL, ()):
            problems += ineffective_rules(policy) if policy.name in outcomes else ()
        if self._has_domains():
            problems += await self._domain_check.problems_before_start()
        else:
            problems += self._domain_check.bypasses()
        return requests.Applied(policies=dict(outcomes), problems=(*problems, *unstored))

    async def delete(self, request: requests.DeleteRequest) -> Changed:
        """Delete policies that were applied on this host."""
        self._sources.delete(request.names)
        unstored, _ = await asyncio.gather(self._sources.save(), self.wait_applied(needs_holding=False))
        return Changed(sentences=(*(f"policy/{name} deleted" for name in request.names), *warnings(unstored)))

    async def set_cluster_policies(self, source: Source) -> None:
        """Replace the policies that come from the Kubernetes API server."""
        await self._sources.set_cluster(source)
        await asyncio.gather(self._sources.save(), self.wait_applied(needs_holding=False))

    async def wait_applied(self, *, needs_holding: bool = True) -> None:
        """Wait until the kernel enforces the current policies. Raises UserError if the policies cannot be enforced.

        Rules that allow domain names also need the agent to intercept DNS responses. If `needs_holding` is False, a
        failure to intercept DNS responses is only reported in the status, and raises no error.
        """
        await self._enforcer.wait_applied()
        await self._groups.wait_applied()
        try:
            await self._domains.wait_applied()
        except UserError:
            if needs_holding:
                raise

    # Queries

    async def policies(self, _: Nothing) -> tuple[requests.PolicySummary, ...]:
        """Return a summary of each policy that applies on this host."""
        pods, protecting = self._directory.pods().values(), set(self.protecting())
        counts = Counter(subject for pod in pods for subject in self._sources.policies.subjects_of(pod))
        return tuple(
            requests.PolicySummary(
                name=policy.name,
                source=source if source in OWN_SOURCES else LOCAL,
                selects=policy.written_subject,
                pods=counts[self._sources.enforced_subject(policy)],
                unsupported=policy.unsupported,
                selects_host=source == MESH_FILE and policy.name in protecting,
            )
            for source, policies in sorted(self._sources.by_source.items())
            for policy in policies
        )

    @property
    def denied_packets(self) -> int:
        """Number of denied packets logged so far. Pass it to `denials` as `known` to get only later denials."""
        return self._enforcer.denials.count

    async def denials(self, poll: Poll) -> requests.RecentDenials:
        """Return the connections that policies have recently denied on this host, long-polling for new denials."""
        wait_s = min(poll.wait_s, WAIT_S_MAX)
        return await self._enforcer.denials.recent(known=poll.known, wait_s=wait_s, members_of=self._groups.members)

    async def evaluate(self, request: requests.ConnectionRequest) -> requests.Evaluation:
        """Evaluate a connection against the client's egress policies and the server's ingress policies.

        Raises UserError if the name of the client or server is unknown.
        """
        return await self._explanation(request).evaluate()

    async def evaluate_ingress(self, request: requests.ConnectionRequest, *, host: PeerName) -> requests.Decision:
        """Return whether the ingress rules of `request.server` allow the requested connection.

        If the local policies do not apply to that server, use the policies published by the remote host `host`.
        """
        return await self._explanation(request).ingress_on(host)

    def _explanation(self, request: requests.ConnectionRequest) -> Explanation:
        return Explanation(
            request,
            own_name=self._own_name,
            directory=self._directory,
            pool=self._pool,
            sources=self._sources,
            endpoints=self.endpoints,
            domains=self._domains,
            domain_check=self._domain_check,
            enforcer=self._enforcer,
        )
