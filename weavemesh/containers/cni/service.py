"""The agent's service that handles the calls of the CNI executable, and cleans up after exited containers."""

from weavemesh.base import supervision
from weavemesh.base.service import Service
from weavemesh.base.state_directory import StateDirectory
from weavemesh.config.agent_config import AgentConfig
from weavemesh.containers.cni import deferred_deletes
from weavemesh.containers.cni.engine_labels import EngineLabels, Follower
from weavemesh.containers.cni.frame import Answer, Call
from weavemesh.containers.cni.plugin import Netavark, Plugin
from weavemesh.containers.cni.result import Dns
from weavemesh.containers.cni.server import CniServer
from weavemesh.containers.dns.client_options import NDOTS
from weavemesh.containers.pods.delegated import DelegatedPods
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.containers.pods.service import PodService
from weavemesh.mesh.directory.service import Directory

SOCKET_NAME = "cni.sock"
"""Name of the CNI socket in the agent's run directory."""


class CniService(Service):
    """Serves the CNI socket. Connections are queued from `open` onwards, and handled once `run` has started."""

    def __init__(
        self,
        config: AgentConfig,
        *,
        folder: StateDirectory,
        pods: PodService,
        directory: Directory,
        netavark: Netavark,
        podman: Follower,
    ) -> None:
        self._path = config.run_dir / SOCKET_NAME
        domain = pods.dns_domain
        self._plugin = Plugin(
            addresses=pods.addresses,
            wiring=pods.wiring,
            mtu=pods.mtu,
            lock=pods.lock,
            dns=Dns(nameservers=[str(GATEWAY_IPV4)], search=[domain], options=[NDOTS]) if domain else Dns(),
            delegated=DelegatedPods(pods.addresses, folder),
            labels=EngineLabels(directory, podman),
            netavark=netavark,
        )

    async def open(self) -> None:
        self._server = CniServer(self._path, self._plugin, deferred_deletes=deferred_deletes.FOLDER)

    async def run(self) -> None:
        await self._server.replay_deferred_deletes()
        await supervision.supervise(self._server.serve, self._plugin.garbage_collector.run)

    async def close(self) -> None:
        self._server.close()

    async def perform(self, call: Call) -> Answer:
        """Execute a CNI call that originates in the agent itself. The caller must close the file descriptors."""
        return await self._plugin.perform(call)
