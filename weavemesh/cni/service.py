"""Answers the requests of the CNI executable."""

from weavemesh.base.service import Service
from weavemesh.cni import deferred_deletes
from weavemesh.cni.plugin import Plugin
from weavemesh.cni.result import Dns
from weavemesh.cni.server import CniServer
from weavemesh.dns.client_options import NDOTS
from weavemesh.host import Host
from weavemesh.pods.delegated import DelegatedPods
from weavemesh.pods.model import GATEWAY_IPV4
from weavemesh.pods.service import PodService

CNI_SOCKET_NAME = "cni.sock"
"""In the run folder."""


class CniService(Service):
    """Accepts requests from `open` on, and answers them while it runs."""

    def __init__(self, host: Host) -> None:
        self._path = host.config.run_dir / CNI_SOCKET_NAME
        pods = host.service(PodService)
        domain = pods.dns_domain
        self.plugin = Plugin(
            addresses=pods.addresses,
            wiring=pods.wiring,
            mtu=pods.mtu,
            lock=pods.lock,
            dns=Dns(nameservers=[str(GATEWAY_IPV4)], search=[domain], options=[NDOTS]) if domain else Dns(),
            delegated=DelegatedPods(pods.addresses, host.folder),
        )

    async def open(self) -> None:
        self._server = CniServer.open(self._path, deferred_deletes=deferred_deletes.FOLDER)

    async def run(self) -> None:
        await self._server.serve(self.plugin)

    async def close(self) -> None:
        self._server.close()
