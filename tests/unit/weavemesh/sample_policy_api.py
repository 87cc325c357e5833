"""Answers requests about network policies like an agent, but enforces nothing."""

from typing import Any

from weavemesh.api.messages import (
    Applied,
    ApplyRequest,
    Changed,
    ClusterFailuresRequest,
    ClusterPoliciesRequest,
    ConnectionRequest,
    DeleteRequest,
    Judgement,
    PolicySummary,
)
from weavemesh.policy.answers import Decision, RecentDenials


class SamplePolicyApi:
    """Implements `weavemesh.api.messages.PolicyApi`; remembers what it was asked."""

    def __init__(self) -> None:
        self.documents: tuple[dict[str, Any], ...] = ()
        self.asked: list[ConnectionRequest] = []

    async def set_cluster_failures(self, request: ClusterFailuresRequest) -> Changed:
        return Changed(sentences=request.sentences)

    async def set_cluster_policies(self, request: ClusterPoliciesRequest) -> Changed:
        return Changed(sentences=(f"{len(request.objects)} policies, {len(request.namespaces)} namespace",))

    async def apply(self, request: ApplyRequest) -> Applied:
        self.documents = request.documents
        return Applied(policies={str(number): "created" for number in range(len(request.documents))})

    async def delete(self, request: DeleteRequest) -> Changed:
        return Changed(sentences=tuple(f"policy/{name} deleted" for name in request.names))

    async def policies(self) -> tuple[PolicySummary, ...]:
        return (PolicySummary(name="database", source="local", selects="app=db", pods=2),)

    async def denials(self, *, known: int, wait_s: float) -> RecentDenials:
        assert wait_s == 0
        return RecentDenials(denials=(), known=known)

    async def judge(self, request: ConnectionRequest) -> Judgement:
        """Egress is allowed. Who decides about ingress is unknown."""
        self.asked.append(request)
        return Judgement(
            egress=Decision(True, (), "no policy restricts it"),
            ingress=Decision(None, (), "n2 decides", "run the same command on n2"),
            in_mesh=request.server != "198.51.100.7",
        )
