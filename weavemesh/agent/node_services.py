"""The agent's services that the controller of a Kubernetes node calls. `weavemesh.kube` has the controller."""

from collections.abc import Callable
from typing import NamedTuple

from weavemesh.agent.process import AgentProcess
from weavemesh.agent.rollout_gate import RolloutGate
from weavemesh.base.service import Service
from weavemesh.containers.ipam.service import IpamService
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.mesh.control.membership import Membership
from weavemesh.mesh.control.mesh_service import MeshService
from weavemesh.mesh.control.targets import Targets
from weavemesh.mesh.directory.nodes import NodeTable
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.peers.routes import RouteTable
from weavemesh.operations.status.service import StatusService
from weavemesh.policy.service import PolicyService


class NodeServices(NamedTuple):
    """Like all services, these may be used only on the event loop."""

    directory: Directory
    nodes: NodeTable
    policy: PolicyService
    mesh: MeshService
    targets: Targets
    membership: Membership
    ipam: IpamService
    status: StatusService
    process: AgentProcess
    rollout_gate: RolloutGate
    routes: RouteTable
    kernel: HostKernel


Controller = Callable[[NodeServices], Service]
"""Creates the service that connects the agent to its cluster."""
