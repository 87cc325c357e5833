"""What every service above the directory may read. A service is built from this object alone."""

from typing import TypeVar

from msgspec import Struct

from weavemesh.api.readiness import ReadinessLog
from weavemesh.base.service import Service
from weavemesh.base.state_folder import StateFolder
from weavemesh.config.agent_config import AgentConfig
from weavemesh.control.address_pool import AddressPool
from weavemesh.control.membership import Membership
from weavemesh.control.mesh_service import MeshService
from weavemesh.credentials.identity import Identity
from weavemesh.directory.service import Directory
from weavemesh.peers.table import PeerTable

ServiceT = TypeVar("ServiceT", bound=Service)


class Host(Struct, frozen=True, kw_only=True):
    """The parts of the agent that are built first."""

    config: AgentConfig
    identity: Identity
    folder: StateFolder
    readiness: ReadinessLog
    mesh: MeshService
    peers: PeerTable
    pool: AddressPool
    membership: Membership
    directory: Directory
    services: list[Service]
    """Those that are built so far."""

    def service(self, kind: type[ServiceT]) -> ServiceT:
        """The service of this class. In a constructor, it must be earlier in the agent's list."""
        return next(service for service in self.services if isinstance(service, kind))
