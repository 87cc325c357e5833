"""Serves the metrics if `--metrics-addr` asks for them."""

from functools import partial

from weavemesh.base.service import Service
from weavemesh.host import Host
from weavemesh.metrics.server import MetricsServer
from weavemesh.status.service import StatusService


class MetricsService(Service):
    """Without an address, it does nothing."""

    def __init__(self, host: Host) -> None:
        self._address, self._status = host.config.metrics_addr, host.service(StatusService)

    async def open(self) -> None:
        self._server = MetricsServer.open(self._address)

    async def run(self) -> None:
        await self._server.serve(partial(self._status.report, brief=True))

    async def close(self) -> None:
        self._server.close()
