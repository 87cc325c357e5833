"""Derives the metrics that tell of hosts whose own metrics may be out of reach, or missing."""

from collections import Counter
from collections.abc import Iterator, Sequence

from prometheus_client.core import GaugeMetricFamily, Metric

from weavemesh.mesh.directory.places import LABELS_MAX, UNKNOWN
from weavemesh.operations.status.report import PeerStatus, StatusReport


def outage_families(report: StatusReport, others: Sequence[PeerStatus]) -> Iterator[Metric]:
    """Yield the families for places that are cut off and for nodes without news. `others` are the mesh's members."""
    own = next((peer.place for peer in report.peers if peer.ourselves), None) or UNKNOWN
    elsewhere = [(peer.place, peer.tunnel) for peer in others if peer.foremost and peer.place and peer.place != own]
    live = Counter(place for place, tunnel in elsewhere if tunnel == "live")
    tunnels = GaugeMetricFamily(
        "weavemesh_place_live_tunnels",
        f"Live tunnels from this host to each of the {LABELS_MAX} largest other places.",
        labels=["own_place", "place"],
    )
    for place, _ in Counter(sorted(place for place, _ in elsewhere)).most_common(LABELS_MAX):
        tunnels.add_metric([own, place], live[place])
    yield tunnels
    unknown = GaugeMetricFamily(
        "weavemesh_node_condition_unknown",
        "1 for up to 20 Ready Kubernetes nodes whose condition `WeavemeshProblem` is stale or unknown.",
        labels=["node"],
    )
    for node in report.unknown_nodes:
        unknown.add_metric([node], 1)
    yield unknown
