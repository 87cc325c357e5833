"""Provides fakes of the network policy components, and wires up the real components without multicast."""

from ipaddress import ip_network

from msgspec.structs import replace

from tests.unit.weavemesh.fake_kernel import FakeKernel
from tests.unit.weavemesh.local_api import sample_config
from weavemesh.base.grace import problems_after_grace
from weavemesh.base.notifier import Notifier
from weavemesh.containers.pods.model import host_ifname
from weavemesh.linux import claims
from weavemesh.mesh.directory.nodes import NodeTable
from weavemesh.policy.domains.service import DomainService
from weavemesh.policy.endpoints import Endpoints
from weavemesh.policy.enforce.enforcer import Enforcer
from weavemesh.policy.enforce.gate import Gate
from weavemesh.policy.requests import RecentDenials
from weavemesh.policy.service import PolicyService
from weavemesh.policy.sources import PolicySources


class SampleEndpoints(Endpoints):
    """Fake endpoints in which an address's first three bytes name its host, and the first two the host's parent."""

    def __init__(self) -> None: ...

    def name_asked(self, pod, address): ...

    def gateway(self, address): ...

    def is_service(self, address):
        return address in ip_network("10.96.0.0/12")

    def networks(self):
        return ip_network("10.32.0.0/12"), ip_network("fd32::a20:0/108")

    def in_mesh(self, address):
        return address

    def senders(self):
        return lambda address: (address.packed[:2].hex(), address.packed[:3].hex())


class SampleEnforcer:
    """A fake enforcer that lets each pod start immediately."""

    compiled = None
    unprotected = frozenset()

    def __init__(self):
        self.failure_changed = Notifier("a failure of network policies")

    async def wait_for_pod(self, ident): ...


class SamplePolicies(PolicyService):
    """A fake policy service that denies nothing."""

    denied_packets = 0

    def __init__(self) -> None:
        self.endpoints = SampleEndpoints()

    def protecting(self):
        return []

    async def denials(self, poll):
        return RecentDenials(denials=(), known=poll.known)


class NoGroups:
    async def wait_applied(self): ...

    async def denied(self, _direction):
        return 0

    def members(self, _group):
        return []


class PolicyParts:
    """The real policy components, wired as in the agent. They need a running `directory_host.Host`."""

    def __init__(self, host, directory, pool, *, kernel=None, **options):
        kernel = kernel or FakeKernel()
        config, peers, mesh = replace(sample_config(), **options), host.table, host.documents.core
        self.domains = DomainService(
            directory,
            peers,
            pool,
            kernel=kernel,
            folder=host.folder,
            tunnel="wm0",
            policy_table=claims.POLICY.name,
            mesh_dns=None,
        )
        self.peers, self.pool = peers, pool
        self.nodes = NodeTable(mesh, peers, pool, own_node=config.node)
        self.sources = PolicySources(
            config, directory=directory, peers=peers, mesh=mesh, nodes=self.nodes, pool=pool, folder=host.state
        )
        endpoints = Endpoints(directory, peers, pool, self.domains, nodes=self.nodes)
        parts = {"sources": self.sources, "endpoints": endpoints, "domains": self.domains, "directory": directory}
        self.gate = Gate(kernel, claims.GATE_MARK, veth_of=host_ifname, is_enabled=config.node is None)
        self.enforcer = Enforcer(
            **parts, kernel=kernel, gate=self.gate, peers=peers, mesh=mesh, is_enforced=config.policy == "enforce"
        )
        self.service = PolicyService(
            **parts, own_name=peers.own_name, pool=pool, enforcer=self.enforcer, groups=NoGroups()
        )

    async def problems(self):
        parts = (self.sources, self.enforcer, self.service)
        return problems_after_grace([finding for part in parts for finding in await part.problems()])
