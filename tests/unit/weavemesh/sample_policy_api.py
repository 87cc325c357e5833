"""Answers requests about network policies like an agent, but enforces nothing."""

from typing import Any

from weavemesh.base.request import Changed
from weavemesh.policy import requests
from weavemesh.policy.service import PolicyService


class SamplePolicyApi:
    """Remembers what it was asked."""

    def __init__(self) -> None:
        self.documents: tuple[dict[str, Any], ...] = ()
        self.asked: list[requests.ConnectionRequest] = []

    async def apply(self, request: requests.ApplyRequest) -> requests.Applied:
        self.documents = request.documents
        return requests.Applied(policies={str(number): "created" for number in range(len(request.documents))})

    async def delete(self, request: requests.DeleteRequest) -> Changed:
        return Changed(sentences=tuple(f"policy/{name} deleted" for name in request.names))

    async def policies(self, _) -> tuple[requests.PolicySummary, ...]:
        return (requests.PolicySummary(name="database", source="local", selects="app=db", pods=2),)

    answers = PolicyService.answers

    async def denials(self, poll):
        return requests.RecentDenials(denials=(), known=poll.known)

    async def evaluate(self, request: requests.ConnectionRequest) -> requests.Evaluation:
        """Egress is allowed. Who decides about ingress is unknown."""
        self.asked.append(request)
        return requests.Evaluation(
            egress=requests.Decision(True, (), "no policy restricts it"),
            ingress=requests.Decision(None, (), "n2 decides", "run the same command on n2"),
            in_mesh=request.server != "198.51.100.7",
        )
