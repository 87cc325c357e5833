"""Enables conntrack accounting, and answers API requests about the connections of this host's pods."""

from functools import partial
from logging import INFO

from weavemesh.base.logs import Event, log
from weavemesh.base.service import Answers, Service
from weavemesh.containers.pods.service import PodService
from weavemesh.linux import original_settings
from weavemesh.linux.sysctl import ACCOUNTING, Settings
from weavemesh.mesh.host import Host
from weavemesh.operations.flows import requests
from weavemesh.operations.flows.collector import Collector
from weavemesh.operations.flows.former_pods import FormerPods
from weavemesh.operations.flows.selection import Selection
from weavemesh.policy.service import PolicyService


class FlowService(Service):
    """The agent service that keeps track of removed pods and passes flow requests to the `Collector`."""

    def __init__(self, host: Host, *, pods: PodService, policy: PolicyService) -> None:
        self._config, self._pods = host.config, pods
        self._former = FormerPods(host.directory, host.peers.own_name)
        host.directory.own_changed.watch(self._former.note_own)
        host.directory.document_changed.watch(self._former.note_document)
        self._collector = Collector(host.directory, policy, self._former.departures)

    async def run(self) -> None:
        await self._enable_accounting()
        await self._collector.run()

    async def _enable_accounting(self) -> None:
        """Enable conntrack's packet and byte counters. If that fails, responses to flow requests include a note.

        This is done at startup rather than on the first request, because existing connections would never be counted.
        """
        record = partial(original_settings.record, self._config.run_dir) if self._config.node is None else None
        settings = Settings(record=record)
        # The sysctl nf_conntrack_acct exists only once the packet filter has caused the conntrack module to be loaded.
        if settings.read(ACCOUNTING) is None:
            await self._pods.wait_filtered()
        settings.enable_accounting()
        for change in settings.changed:
            log(INFO, Event.KERNEL_CHANGED, setting=str(change))

    def answers(self) -> Answers:
        return {
            requests.FLOWS: lambda query: self._collector.flows(Selection.of_query(query)),
            requests.FLOW_UPDATES: self._collector.poll_events,
        }
