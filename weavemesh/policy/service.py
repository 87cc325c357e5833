"""Enforces network policies on this host, and answers the requests about them."""

from collections.abc import Iterable, Mapping
from ipaddress import ip_address

from msgspec.structs import replace

from weavemesh.base import supervision
from weavemesh.base.formatting import title
from weavemesh.base.problem import Problem, plain
from weavemesh.base.request import WAIT_S_MAX, Changed, Nothing, Poll
from weavemesh.base.service import Answers, Service
from weavemesh.directory.search import address_of
from weavemesh.host import Host
from weavemesh.policy import requests
from weavemesh.policy.denials import Denials
from weavemesh.policy.enforcer import Enforcer, table_guard
from weavemesh.policy.judge import End, judge
from weavemesh.policy.model import Direction
from weavemesh.policy.rules import PolicyRules
from weavemesh.policy.sources import PolicySources


class PolicyService(Service):
    """It is ready when the stored policies are in force."""

    def __init__(self, host: Host) -> None:
        self._host, self.directory, config = host, host.directory, host.config
        is_node = config.node is not None
        sources = PolicySources(
            host.directory, host.peers, host.mesh.core, host.folder, policy_from=config.policy_from, is_node=is_node
        )
        rules = PolicyRules(is_enforced=config.policy == "enforce")
        self.enforcer = Enforcer(host.directory, host.pool, sources, rules=rules, guard=table_guard())
        self.denied = Denials(self.enforcer)

    async def run(self) -> None:
        await supervision.supervise(self.enforcer.run, self.denied.run)

    async def ready(self) -> None:
        await self.enforcer.settled()

    async def problems(self) -> Iterable[Problem]:
        return plain((*self.enforcer.failures, *self.denied.failures))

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

    async def set_cluster_policies(self, request: requests.ClusterPoliciesRequest) -> Changed:
        """Replace all policies from Kubernetes."""
        await self.enforcer.set_cluster_policies(request.objects, request.namespaces)
        return Changed()

    async def set_cluster_failures(self, request: requests.ClusterFailuresRequest) -> Changed:
        """Replace the problems with the API server that the status shows."""
        self.enforcer.cluster_failures = request.sentences
        return Changed()

    async def apply(self, request: requests.ApplyRequest) -> requests.Applied:
        """Add or replace policies of this host."""
        return requests.Applied(policies=dict(await self.enforcer.apply(request.documents)))

    async def delete(self, request: requests.DeleteRequest) -> Changed:
        """Delete policies of this host."""
        await self.enforcer.delete(request.names)
        return Changed(sentences=tuple(f"policy/{name} deleted" for name in request.names))

    async def policies(self, _: Nothing) -> tuple[requests.PolicySummary, ...]:
        """All policies that count on this host."""
        pods, namespaces = self.directory.pods().values(), self.enforcer.policies.namespaces
        return tuple(
            requests.PolicySummary(
                name=one.name,
                source=source,
                selects=str(one.subject),
                pods=sum(one.subject.matches(pod, namespaces) for pod in pods),
            )
            for source, policies in sorted(self.enforcer.sources.by_source.items())
            for one in policies
        )

    async def judge(self, request: requests.ConnectionRequest) -> requests.Judgement:
        """Whether the policies allow a connection. UserError if an end has an unknown name."""
        client, server = await self._end(request.client), await self._end(request.server)

        def decision(direction: Direction) -> requests.Decision:
            if other := self._decided_elsewhere(client, server, direction):
                return other
            found = judge(self.enforcer.policies, client, server, request.protocol, request.port, direction)
            if self.enforcer.sources.is_node and server.address.is_private and not server.is_mesh:
                service = "if this is the address of a Service, ask about one of its pods instead"
                found = replace(found, remedy="; ".join(filter(None, (found.remedy, service))))
            if not found.allowed and not self.enforcer.is_enforced:
                found = replace(found, sentence=f"{found.sentence}, but with `--policy observe` nothing is dropped")
            return found

        return requests.Judgement(
            egress=decision("egress"), ingress=decision("ingress"), in_mesh=client.is_mesh and server.is_mesh
        )

    async def denials(self, poll: Poll) -> requests.RecentDenials:
        """The connections that the policies deny on this host."""
        return await self.denied.recent(known=poll.known, wait_s=min(poll.wait_s, WAIT_S_MAX))

    async def status(self) -> Mapping[str, object]:
        """How many policies there are, and what they deny."""
        denied = await self.enforcer.denied()
        status = requests.PolicyStatus(
            policies=len(self.enforcer.policies.policies),
            pods=self.enforcer.selected(),
            enforced=self.enforcer.is_enforced,
            denied_ingress=denied["ingress"],
            denied_egress=denied["egress"],
            hosts=self.enforcer.sources.hosts,
        )
        return {"policy": status}

    async def _end(self, text: str) -> End:
        try:
            return self.enforcer.end(ip_address(text))
        except ValueError:
            return self.enforcer.end(await address_of(self.directory, self._host.pool, text))

    def _decided_elsewhere(self, client: End, server: End, direction: Direction) -> requests.Decision | None:
        """The decision if it does not depend on the policies of this host."""
        subject = client if direction == "egress" else server
        found, other = self.directory.user(subject.address), self.directory.user(client.address)
        if found is None or found[1].kind == "host":
            return None
        host, entry = found
        if direction == "ingress" and other is not None and other[0] == host and other[1].kind == "host":
            return requests.Decision(True, (), "a host can always connect to its own pods")
        if host == self._host.identity.name or (self.enforcer.sources.is_node and entry.kind == "pod"):
            return None  # all nodes of Kubernetes have the same policies
        name = title(nickname=self._host.membership.nicknames().get(host), name=host)
        return requests.Decision(
            None,
            (),
            f"{subject.title} runs on {name}, and this host does not know which policies count there",
            f"run the same command on {name}",
        )
