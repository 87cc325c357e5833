"""Serves Docker: its network plugin, and the containers that were attached by hand."""

from collections.abc import Iterable

from weavemesh.base import supervision
from weavemesh.base.problem import Problem, plain
from weavemesh.base.service import Service
from weavemesh.cni.service import CniService
from weavemesh.docker.driver import DockerNetwork
from weavemesh.docker.plugin import Plugin
from weavemesh.docker.reattachment import Reattachment
from weavemesh.host import Host
from weavemesh.pods.service import PodService


class DockerService(Service):
    """Follows dockerd when it is running."""

    def __init__(self, host: Host) -> None:
        pods = host.service(PodService)
        plugin = Plugin(addresses=pods.addresses, wiring=pods.wiring, mtu=pods.mtu, lock=pods.lock)
        self._network = DockerNetwork(plugin, pods.addresses)
        self._reattachment = Reattachment(pods.addresses, pods.wiring, host.service(CniService).plugin.perform)
        self._reattachment.stopped = pods.stopped

    async def run(self) -> None:
        await supervision.supervise(self._network.run, self._reattachment.run)

    async def problems(self) -> Iterable[Problem]:
        return plain(self._network.failures)
