"""Answers the calls of the CNI executable, and cleans up after containers that have ended."""

from functools import cached_property
from typing import TYPE_CHECKING

from weavemesh.base import supervision
from weavemesh.base.service import Service
from weavemesh.cni import deferred_deletes
from weavemesh.cni.frame import Answer, Call
from weavemesh.cni.result import Dns
from weavemesh.cni.server import CniServer
from weavemesh.dns.client_options import NDOTS
from weavemesh.host import Host
from weavemesh.pods.delegated import DelegatedPods
from weavemesh.pods.model import GATEWAY_IPV4
from weavemesh.pods.service import PodService
from weavemesh.pods.wiring import has_pod_links

if TYPE_CHECKING:
    from weavemesh.cni.plugin import Plugin

SOCKET_NAME = "cni.sock"
"""In the run folder."""


class CniService(Service):
    """Accepts calls from `open` on, and answers them while it runs. The first call or pod loads the plugin."""

    def __init__(self, host: Host) -> None:
        self._path = host.config.run_dir / SOCKET_NAME
        self._pods = host.service(PodService)
        self._delegated = DelegatedPods(self._pods.addresses, host.folder)

    async def open(self) -> None:
        self._server = CniServer(self._path, lambda: self._plugin, deferred_deletes=deferred_deletes.FOLDER)

    async def run(self) -> None:
        await self._server.replay_deferred_deletes()
        await supervision.supervise(self._server.serve, self._collect_garbage)

    async def close(self) -> None:
        self._server.close()

    async def perform(self, call: Call) -> Answer:
        """Execute a call of the agent itself. The caller closes the file descriptors."""
        return await self._plugin.perform(call)

    async def _collect_garbage(self) -> None:
        # A crash may have left interfaces or routes of pods that have no address.
        if not (has_pod_links() or self._delegated.has_pods()):
            await self._pods.addresses.wait_for_pods()
        await self._plugin.garbage_collector.run()

    @cached_property
    def _plugin(self) -> "Plugin":
        # Imported here, because a host without pods does not need it.
        from weavemesh.cni.plugin import Plugin

        pods, domain = self._pods, self._pods.dns_domain
        dns = Dns(nameservers=[str(GATEWAY_IPV4)], search=[domain], options=[NDOTS]) if domain else Dns()
        return Plugin(
            addresses=pods.addresses,
            wiring=pods.wiring,
            mtu=pods.mtu,
            lock=pods.lock,
            dns=dns,
            delegated=self._delegated,
        )
