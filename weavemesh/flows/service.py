"""Answers the requests about the connections of this host's pods."""

from typing import TYPE_CHECKING

from weavemesh.base.on_demand import OnDemand
from weavemesh.base.service import Answers, Service
from weavemesh.flows import requests
from weavemesh.host import Host
from weavemesh.policy.service import PolicyService

if TYPE_CHECKING:
    from weavemesh.flows.collector import Collector


class FlowService(Service):
    """Passes requests to the `Collector`, which starts with the first one."""

    def __init__(self, host: Host) -> None:
        self._directory, self._policy = host.directory, host.service(PolicyService)
        self._collector = OnDemand(self._build_collector)

    def _build_collector(self) -> "Collector":
        from weavemesh.flows.collector import Collector  # not at the top: few agents are asked

        return Collector(self._directory, self._policy)

    async def run(self) -> None:
        collector = await self._collector.wait()
        await collector.run()

    def answers(self) -> Answers:
        return {
            requests.FLOWS: lambda _: self._collector.get().flows(),
            requests.FLOW_NEWS: lambda poll: self._collector.get().news(poll),
        }
