"""Lets the kernel count the bytes of connections, and answers the requests about those of this host's pods."""

from functools import partial
from logging import INFO
from typing import TYPE_CHECKING

from weavemesh.base.logs import Event, log
from weavemesh.base.on_demand import OnDemand
from weavemesh.base.service import Answers, Service
from weavemesh.flows import requests
from weavemesh.flows.former_pods import FormerPods
from weavemesh.host import Host
from weavemesh.linux import original_settings
from weavemesh.linux.sysctl import ACCOUNTING, Settings
from weavemesh.pods.service import PodService
from weavemesh.policy.service import PolicyService

if TYPE_CHECKING:
    from weavemesh.flows.collector import Collector


class FlowService(Service):
    """Passes requests to the `Collector`, which starts with the first one."""

    def __init__(self, host: Host, *, pods: PodService, policy: PolicyService) -> None:
        self._directory, self._policy = host.directory, policy
        self._config, self._pods = host.config, pods
        self._former = FormerPods(host.directory, host.peers.own_name, host.mesh.core.document)
        host.directory.own_changed.watch(self._former.note_own)
        host.mesh.watch_documents(self._former.note_document)
        self._collector = OnDemand(self._build_collector)

    def _build_collector(self) -> "Collector":
        from weavemesh.flows.collector import Collector  # not at the top: few agents are asked

        return Collector(self._directory, self._policy, self._former.departures)

    async def run(self) -> None:
        await self._enable_accounting()
        collector = await self._collector.wait()
        await collector.run()

    async def _enable_accounting(self) -> None:
        """Not at the first request: older connections would never be counted. The answers say if it has failed."""
        record = partial(original_settings.record, self._config.run_dir) if self._config.node is None else None
        settings = Settings(record=record)
        if settings.read(ACCOUNTING) is None:  # the packet filter loads the kernel's module
            await self._pods.wait_filtered()
        settings.enable_accounting()
        for change in settings.changed:
            log(INFO, Event.KERNEL_CHANGED, setting=str(change))

    def answers(self) -> Answers:
        return {
            requests.FLOWS: lambda _: self._collector.get().flows(),
            requests.FLOW_NEWS: lambda poll: self._collector.get().news(poll),
        }
