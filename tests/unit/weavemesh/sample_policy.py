"""Stand-ins for the service for network policies."""

from weavemesh.policy.endpoints import Endpoints
from weavemesh.policy.requests import RecentDenials
from weavemesh.policy.service import PolicyService


class SampleEndpoints(Endpoints):
    """The first three bytes of an address name its host, and the first two the host that has given it."""

    def __init__(self) -> None: ...

    def name_asked(self, pod, address): ...

    def senders(self):
        return lambda address: (address.packed[:2].hex(), address.packed[:3].hex())


class SamplePolicies(PolicyService):
    """Each pod starts at once, and nothing is denied."""

    denied_packets = 0

    def __init__(self) -> None:
        self.endpoints = SampleEndpoints()

    async def in_force_for(self, ident): ...

    async def denials(self, poll):
        return RecentDenials(denials=(), known=poll.known)
