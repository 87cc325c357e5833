"""A policy service in memory, which enforces nothing."""

from collections.abc import Callable, Iterable, Mapping

from gossip import Lineage
from weavemesh.base.types import IPAddress
from weavemesh.policy.enforcer import Enforcer
from weavemesh.policy.model import Direction, Policies, Policy
from weavemesh.policy.sources import LOCAL, PolicySources


class SampleSources(PolicySources):
    """Policies that were applied on this host, or that came from Kubernetes."""

    def __init__(self, policies: tuple[Policy, ...], *, is_node: bool) -> None:
        self.policies, self.by_source, self.is_node = Policies(policies), {LOCAL: policies}, is_node
        self.hosts = {}


class SamplePolicies(Enforcer):
    """Each pod starts at once."""

    def __init__(self, *policies: Policy, is_node: bool = False) -> None:
        self.is_enforced, self.sources = True, SampleSources(policies, is_node=is_node)

    @property
    def failures(self) -> tuple[str, ...]:
        return ()

    def senders(self) -> Callable[[IPAddress], Lineage]:
        """The first three bytes of an address name its host, and the first two the host that has given it."""
        return lambda address: (address.packed[:2].hex(), address.packed[:3].hex())

    def set_noisy(self, senders: Iterable[str]) -> None: ...

    def selected(self) -> int:
        return 0

    async def denied(self) -> Mapping[Direction, int]:
        return {"ingress": 0, "egress": 0}

    async def in_force_for(self, ident: str) -> None: ...
