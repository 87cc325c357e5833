"""Answers the requests about network policies (`weavemesh.api.messages.PolicyApi`)."""

from ipaddress import ip_address

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.agent.ring_handlers import RingHandlers
from weavemesh.api.messages import (
    WAIT_S_MAX,
    Applied,
    ApplyRequest,
    Changed,
    ClusterFailuresRequest,
    ClusterPoliciesRequest,
    ConnectionRequest,
    DeleteRequest,
    Judgement,
    LookupRequest,
    PolicySummary,
)
from weavemesh.directory.service import Directory
from weavemesh.policy.answers import Decision, RecentDenials
from weavemesh.policy.denials import Denials
from weavemesh.policy.judge import End, judge
from weavemesh.policy.model import Direction
from weavemesh.policy.service import PolicyService
from weavemesh.status.diagnose import title
from weavemesh.status.report import PolicyStatus


class PolicyHandlers(Struct, frozen=True, kw_only=True):
    """The parts of a running agent that these requests need."""

    policy: PolicyService
    denied: Denials
    directory: Directory
    ring: RingHandlers

    async def set_cluster_policies(self, request: ClusterPoliciesRequest) -> Changed:
        """Replace all policies from Kubernetes."""
        await self.policy.set_cluster_policies(request.objects, request.namespaces)
        return Changed()

    async def set_cluster_failures(self, request: ClusterFailuresRequest) -> Changed:
        """Replace the problems with the API server that the status shows."""
        self.policy.cluster_failures = request.sentences
        return Changed()

    async def apply(self, request: ApplyRequest) -> Applied:
        """Add or replace policies of this host."""
        return Applied(policies=dict(await self.policy.apply(request.documents)))

    async def delete(self, request: DeleteRequest) -> Changed:
        """Delete policies of this host."""
        await self.policy.delete(request.names)
        return Changed(sentences=tuple(f"policy/{name} deleted" for name in request.names))

    async def policies(self) -> tuple[PolicySummary, ...]:
        """All policies that count on this host."""
        pods, namespaces = self.directory.pods().values(), self.policy.policies.namespaces
        return tuple(
            PolicySummary(
                name=one.name,
                source=source,
                selects=str(one.subject),
                pods=sum(one.subject.matches(pod, namespaces) for pod in pods),
            )
            for source, policies in sorted(self.policy.sources.by_source.items())
            for one in policies
        )

    async def judge(self, request: ConnectionRequest) -> Judgement:
        """Whether the policies allow a connection. UserError if an end has an unknown name."""
        client, server = await self._end(request.client), await self._end(request.server)

        def decision(direction: Direction) -> Decision:
            if other := self._decided_elsewhere(client, server, direction):
                return other
            found = judge(self.policy.policies, client, server, request.protocol, request.port, direction)
            if self.policy.sources.is_node and server.address.is_private and not server.is_mesh:
                service = "if this is the address of a Service, ask about one of its pods instead"
                found = replace(found, remedy="; ".join(filter(None, (found.remedy, service))))
            if not found.allowed and not self.policy.is_enforced:
                found = replace(found, sentence=f"{found.sentence}, but with `--policy observe` nothing is dropped")
            return found

        return Judgement(
            egress=decision("egress"), ingress=decision("ingress"), in_mesh=client.is_mesh and server.is_mesh
        )

    async def denials(self, *, known: int, wait_s: float) -> RecentDenials:
        """The connections that the policies deny on this host."""
        return await self.denied.recent(known=known, wait_s=min(wait_s, WAIT_S_MAX))

    async def status(self) -> PolicyStatus:
        """How many policies there are, and what they deny."""
        denied = await self.policy.denied()
        return PolicyStatus(
            policies=len(self.policy.policies.policies),
            pods=self.policy.selected(),
            enforced=self.policy.is_enforced,
            denied_ingress=denied["ingress"],
            denied_egress=denied["egress"],
            hosts=self.policy.sources.hosts,
        )

    async def _end(self, text: str) -> End:
        try:
            return self.policy.end(ip_address(text))
        except ValueError:
            return self.policy.end(ip_address((await self.ring.lookup(LookupRequest(subject=text))).address))

    def _decided_elsewhere(self, client: End, server: End, direction: Direction) -> Decision | None:
        """The decision if it does not depend on the policies of this host."""
        subject = client if direction == "egress" else server
        found, other = self.directory.user(subject.address), self.directory.user(client.address)
        if found is None or found[1].kind == "host":
            return None
        host, entry = found
        if direction == "ingress" and other is not None and other[0] == host and other[1].kind == "host":
            return Decision(True, (), "a host can always connect to its own pods")
        if host == self.ring.own_name or (self.policy.sources.is_node and entry.kind == "pod"):
            return None  # all nodes of Kubernetes have the same policies
        name = title(nickname=self.ring.membership.nicknames().get(host), name=host)
        return Decision(
            None,
            (),
            f"{subject.title} runs on {name}, and this host does not know which policies count there",
            f"run the same command on {name}",
        )
