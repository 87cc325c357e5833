"""The parts of the agent that most services need: its options, its identity, and its view of the mesh."""

from msgspec import Struct

from weavemesh.api.readiness import ReadinessLog
from weavemesh.base.state_directory import StateDirectory
from weavemesh.config.agent_config import AgentConfig
from weavemesh.credentials.identity import Identity
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.host_view import HostViewer
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.control.membership import Membership
from weavemesh.mesh.control.mesh_service import MeshService
from weavemesh.mesh.directory.nodes import NodeTable
from weavemesh.mesh.directory.places import Places
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.guard.service import Guard
from weavemesh.mesh.peers.summary import summary_of
from weavemesh.mesh.peers.table import PeerTable


class Host(Struct, frozen=True, kw_only=True):
    """The shared components that are built before the agent's services.

    A service that needs only a few of them takes those as separate arguments instead.
    """

    config: AgentConfig
    identity: Identity
    folder: StateDirectory
    readiness: ReadinessLog
    mesh: MeshService
    peers: PeerTable
    pool: AddressPool
    membership: Membership
    directory: Directory
    nodes: NodeTable
    guard: Guard
    kernel: HostKernel
    viewer: HostViewer

    def places(self) -> Places:
        """Return the current places of this host and the proven peers. It takes time in proportion to their number."""
        views = filter(None, map(self.mesh.core.peer, (self.identity.name, *self.peers.lineages.answered)))
        return Places({view.name: summary for view in views if (summary := summary_of(view))})
