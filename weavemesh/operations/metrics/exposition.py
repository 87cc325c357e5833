"""Renders a status report in the text format of Prometheus."""

from collections.abc import Iterable
from typing import Final

from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from weavemesh.operations.metrics.counts import Counts
from weavemesh.operations.metrics.families import families
from weavemesh.operations.status.report import StatusReport

CONTENT_TYPE: Final = CONTENT_TYPE_LATEST


class StatusCollector(Collector):
    """A Prometheus collector that yields the metrics of one status report."""

    def __init__(self, report: StatusReport, counts: Counts | None) -> None:
        self._report, self._counts = report, counts

    def collect(self) -> Iterable[Metric]:
        return families(self._report, self._counts)


def exposition(report: StatusReport, counts: Counts | None = None) -> bytes:
    """Return the body of a scrape response. For 1,000 peers, it is half a MiB and takes about 60 ms of CPU time."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(StatusCollector(report, counts))
    ProcessCollector(registry=registry)
    return generate_latest(registry)
