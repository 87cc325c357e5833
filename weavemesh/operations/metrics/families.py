"""Derives the agent's metrics from a status report.

Metric names are part of the public interface. Metrics that have the same meaning as in Weave Net keep its names
(`weave_*`), and all others begin with `weavemesh_`. PEERS_MAX limits the number of series in a large mesh.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from ipaddress import ip_network
from typing import Final, get_args

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from weavemesh.operations.metrics.counts import Counts
from weavemesh.operations.metrics.outages import outage_families
from weavemesh.operations.status.diagnose import departed_peers
from weavemesh.operations.status.report import ConnectionState, PeerStatus, StatusReport, TunnelState
from weavemesh.policy.requests import PolicyStatus

PEERS_MAX: Final = 1000
"""Maximum number of peers that get their own time series. Proven peers are preferred, and `weavemesh_peers_untold`
counts the omitted ones.
"""
LABEL_CHARACTERS_MAX: Final = 64
"""Length to which nicknames are truncated in label values."""

_FamilyType = type[GaugeMetricFamily] | type[CounterMetricFamily]


def families(report: StatusReport, counts: Counts | None = None) -> tuple[Metric, ...]:
    """Return all metric families for a status report. A counter's `_total` suffix appears only on its samples."""
    departed = departed_peers(report.peers, report.ipam)
    others = [peer for peer in report.peers if not peer.ourselves and peer.name not in departed]
    return (
        *_of_weave_net(report),
        *_of_agent(report),
        *_of_mesh(report, others),
        *_of_ring(report),
        *(() if report.policy is None else _of_policy(report.policy)),
        *(() if counts is None else _of_counts(counts)),
        *_of_routes(report),
        *outage_families(report, others),
        *_of_peers(others),
    )


def _gauge(name: str, help_: str, value: float, **labels: str) -> Metric:
    family = GaugeMetricFamily(name, help_, labels=list(labels))
    family.add_metric(list(labels.values()), value)
    return family


def _by(
    name: str, help_: str, label: str, values: Iterable[tuple[str, float]], *, kind: _FamilyType = GaugeMetricFamily
) -> Metric:
    """Return a metric family with a single label, and one sample for each pair of label value and number."""
    family = kind(name, help_, labels=[label])
    for label_value, value in values:
        family.add_metric([label_value], value)
    return family


def _of_routes(report: StatusReport) -> Iterator[Metric]:
    routes = GaugeMetricFamily(
        "weavemesh_route_info",
        "A route of this host, with its state as in `weavemesh route list`, and the gateway in use.",
        labels=["network", "state", "gateway"],
    )
    for route in report.routes:
        routes.add_metric([route.network, route.state, route.gateway or ""], 1)
    yield routes


def _of_weave_net(report: StatusReport) -> Iterator[Metric]:
    ipam = report.ipam
    states = Counter(connection.state for connection in report.router.connections)
    datapath = report.encryption.datapath.partition(" ")[0]
    connections = GaugeMetricFamily(
        "weave_connections",
        "Control links of this host, by state. `type` is the data path.",
        labels=["state", "type", "encryption"],
    )
    for state in get_args(ConnectionState):
        connections.add_metric([state, datapath, "yes"], states[state])
    yield connections
    yield CounterMetricFamily("weave_connection_terminations", "Control links that ended.", report.router.terminations)
    yield _gauge("weave_ips", "Addresses in use on this host.", len(ipam.active), state="local-used")
    yield _gauge("weave_max_ips", "Addresses in the range of the mesh.", ip_network(ipam.range).num_addresses)
    lost = [entry for entry in ipam.entries if not entry.reachable and not entry.is_ephemeral]
    yield _gauge("weave_ipam_unreachable_count", "Permanent hosts that own addresses and are not reachable.", len(lost))
    yield _gauge(
        "weave_ipam_unreachable_percentage",
        "Percentage of the range that unreachable permanent hosts own.",
        sum(entry.percent for entry in lost),
    )
    if report.dns is not None:
        yield _gauge("weave_dns_entries", "Names in the mesh.", report.dns.entries)
        yield CounterMetricFamily(
            "weavemesh_dns_questions", "DNS queries that this host answered.", report.dns.answered
        )
        yield CounterMetricFamily("weavemesh_dns_questions_dropped", "DNS queries above the limit.", report.dns.dropped)
    claims = sum(pending.claims is not None for pending in ipam.pending)
    yield _gauge("weave_ipam_pending_allocates", "Pods that wait for an address.", len(report.ipam.pending) - claims)
    yield _gauge("weave_ipam_pending_claims", "Pods that wait for a specific address.", claims)


def _of_agent(report: StatusReport) -> Iterator[Metric]:
    agent = report.agent
    yield _gauge(
        "weavemesh_info",
        "Version, name and settings of this agent.",
        1,
        version=agent.version,
        peer=agent.name,
        nickname=_cut(agent.nickname),
        datapath=report.encryption.datapath,
        interface=agent.interface,
        ring=report.ipam.ring_id or "",
    )
    yield _gauge("weavemesh_ready", "Whether the agent is ready: 1 or 0.", agent.ready)
    yield _gauge("weavemesh_ok", "Whether `weavemesh status` finds no problem: 1 or 0.", report.ok)
    yield _gauge("weavemesh_problems", "Number of problems that `weavemesh status` finds.", len(report.problems))
    codes = Counter(problem.code for problem in report.problems)
    yield _by(
        "weavemesh_problem",
        "Those problems by their code, which `weavemesh help CODE` explains. A code without a problem is missing.",
        "code",
        sorted(codes.items()),
    )
    yield _gauge(
        "weavemesh_own_problems", "Those problems that are about this host, not about others.", len(report.own_problems)
    )
    yield CounterMetricFamily(
        "weavemesh_internal_errors", "Unexpected errors that the agent survived.", agent.internal_errors
    )
    yield _gauge("weavemesh_start_time_seconds", "Unix time at which the agent started.", agent.started_at)
    connected = [pod for pod in report.pods_without_devices if not pod.is_disconnected]
    yield _gauge("weavemesh_pods", "Pods of this host that have addresses.", len(connected))
    if agent.mtu is not None:
        yield _gauge("weavemesh_mtu_bytes", "MTU of the tunnel device.", agent.mtu)
    if agent.conntrack_count is not None and agent.conntrack_max is not None:
        yield _gauge("weavemesh_conntrack_entries", "Connections that the host's kernel tracks.", agent.conntrack_count)
        yield _gauge(
            "weavemesh_conntrack_entries_limit", "Limit for tracked connections; 0 for none.", agent.conntrack_max
        )


def _of_mesh(report: StatusReport, others: Sequence[PeerStatus]) -> Iterator[Metric]:
    tunnels = Counter(peer.tunnel for peer in others)
    paths = Counter("direct" if peer.via == "direct" else "relayed" if peer.via else "none" for peer in others)
    yield _by(
        "weavemesh_peers",
        "Other hosts, by the state of the tunnel to them.",
        "tunnel",
        ((state, tunnels[state]) for state in get_args(TunnelState)),
    )
    yield _by(
        "weavemesh_paths",
        "Other hosts, by the path to them.",
        "way",
        ((path, paths[path]) for path in ("direct", "relayed", "none")),
    )
    yield _gauge(
        "weavemesh_paths_over_tcp",
        "Other hosts to which the path uses TCP, because UDP is blocked.",
        sum(peer.transport == "tcp" for peer in others),
    )
    yield _gauge("weavemesh_streams", "TCP connections of this host that carry packets.", len(report.router.streams))
    yield _gauge(
        "weavemesh_peers_unreachable",
        "Other hosts that control messages do not reach.",
        sum(not peer.reachable for peer in others),
    )
    relayed = report.router.relayed
    yield _gauge("weavemesh_relayed_pairs", "Pairs of other hosts that use this host as a relay.", len(relayed))
    yield _gauge(
        "weavemesh_relayed_bytes", "Bytes forwarded for these pairs so far.", sum(pair.octets for pair in relayed)
    )
    yield _by(
        "weavemesh_gossip_refused",
        "Messages that gossip has rejected, by reason. A few are normal.",
        "reason",
        sorted(report.router.counters.items()),
        kind=CounterMetricFamily,
    )


def _of_ring(report: StatusReport) -> Iterator[Metric]:
    ipam = report.ipam
    ours = [entry for entry in ipam.entries if entry.peer == report.agent.name]
    yield _gauge("weavemesh_ipam_ready", "Whether this host has the address ring: 1 or 0.", ipam.ready)
    yield _gauge("weavemesh_ipam_owners", "Hosts that own addresses.", len(ipam.entries))
    yield _gauge("weavemesh_ipam_ranges", "Blocks in the ring.", sum(entry.range_count for entry in ipam.entries))
    yield _by(
        "weavemesh_ipam_addresses",
        "Addresses of this host, by state.",
        "state",
        (
            ("owned", sum(entry.ips for entry in ours)),
            ("free", sum(entry.free or 0 for entry in ours)),
            ("used", len(ipam.active)),
        ),
    )
    yield _gauge("weavemesh_ipam_gone_peers", "Removed hosts that still own addresses.", len(ipam.gone))


def _of_policy(policy: PolicyStatus) -> Iterator[Metric]:
    yield _gauge("weavemesh_policies", "Network policies that apply on this host.", policy.policies)
    yield _gauge("weavemesh_policy_pods", "Pods of this host that a network policy selects.", policy.pods)
    yield _by(
        "weavemesh_policy_denied_packets",
        "Packets that network policies deny, by the direction of the policy. With `--policy observe` they pass.",
        "direction",
        (("ingress", policy.denied_ingress), ("egress", policy.denied_egress)),
        kind=CounterMetricFamily,
    )


def _of_counts(counts: Counts) -> Iterator[Metric]:
    # The Prometheus Operator would rename a label `namespace`, because it adds that of the agent's own pod.
    denied = CounterMetricFamily(
        "weavemesh_denied_packets",
        "Packets that network policies deny, by the namespace of this host's pod and the policy.",
        labels=["pod_namespace", "policy", "direction"],
    )
    for labels, count in counts.denied:
        denied.add_metric([labels.namespace, labels.subject, labels.direction], count.packets)
    yield denied
    traffic = CounterMetricFamily(
        "weavemesh_traffic_bytes",
        "Bytes through the tunnels, by the namespace of this host's pod and the place of the other side.",
        labels=["pod_namespace", "place", "direction"],
    )
    for labels, count in counts.traffic:
        traffic.add_metric([labels.namespace, labels.subject, labels.direction], count.octets)
    yield traffic
    yield _gauge("weavemesh_place_info", "The place of this host.", 1, place=counts.own_place)


def _of_peers(others: Sequence[PeerStatus]) -> Iterator[Metric]:
    shown = sorted((peer for peer in others if peer.foremost), key=lambda peer: (peer.rank, peer.name))[:PEERS_MAX]

    def per_peer(
        name: str, help_: str, value_of: Callable[[PeerStatus], float | None], *, kind: _FamilyType = GaugeMetricFamily
    ) -> Metric:
        values = ((peer.name, value) for peer in shown if (value := value_of(peer)) is not None)
        return _by(name, help_, "peer", values, kind=kind)

    yield _gauge("weavemesh_peers_untold", "Hosts without their own series.", len(others) - len(shown))
    info = GaugeMetricFamily(
        "weavemesh_peer_info", "Name of another host, to join with the metrics below.", labels=["peer", "nickname"]
    )
    for shown_peer in shown:
        info.add_metric([shown_peer.name, _cut(shown_peer.nickname)], 1)
    yield info
    yield per_peer("weavemesh_peer_live", "Whether its tunnel answers: 1 or 0.", lambda peer: peer.tunnel == "live")
    yield per_peer(
        "weavemesh_peer_relayed",
        "Whether the path to it uses a relay: 1 or 0. Missing if there is no path.",
        lambda peer: None if peer.via is None else peer.via != "direct",
    )
    yield per_peer(
        "weavemesh_peer_over_tcp",
        "Whether the path to it uses TCP: 1 or 0. Missing if there is no path.",
        lambda peer: None if peer.transport is None else peer.transport == "tcp",
    )
    yield per_peer(
        "weavemesh_peer_rtt_seconds",
        "Round-trip time through the tunnel.",
        lambda peer: None if peer.rtt_ms is None else peer.rtt_ms / 1000,
    )
    yield per_peer(
        "weavemesh_peer_loss",
        "Share of the last probes through the tunnel that were lost, 0 to 1.",
        lambda peer: peer.loss,
    )
    yield per_peer("weavemesh_peer_mtu_bytes", "MTU of the path to it.", lambda peer: peer.mtu)
    yield per_peer(
        "weavemesh_peer_handshake_age_seconds",
        "Time since the last WireGuard handshake.",
        lambda peer: peer.last_handshake_s,
    )
    yield per_peer(
        "weavemesh_peer_rx_bytes", "Bytes received from it.", lambda peer: peer.rx_bytes, kind=CounterMetricFamily
    )
    yield per_peer("weavemesh_peer_tx_bytes", "Bytes sent to it.", lambda peer: peer.tx_bytes, kind=CounterMetricFamily)


def _cut(text: str) -> str:
    return text[:LABEL_CHARACTERS_MAX]
