"""Tests the metrics derived from a status report: their values, their Weave Net names, and the limit on series."""

import msgspec

from tests.unit.weavemesh.sample import A, B, ailing_report
from weavemesh.base.problem import Problem
from weavemesh.operations.metrics.families import LABEL_CHARACTERS_MAX, PEERS_MAX, families
from weavemesh.operations.status.report import IpamGone


def named(report):
    return {family.name: family for family in families(report)}


def value(family, **labels):
    (found,) = [sample.value for sample in family.samples if labels.items() <= dict(sample.labels).items()]
    return found


def test_metrics_of_weave_net_have_its_names():
    assert {name for name in named(ailing_report()) if name.startswith("weave_")} == {
        "weave_connections",
        "weave_connection_terminations",
        "weave_ips",
        "weave_max_ips",
        "weave_ipam_unreachable_count",
        "weave_ipam_unreachable_percentage",
        "weave_ipam_pending_allocates",
        "weave_ipam_pending_claims",
    }


def test_problems_are_counted_by_code():
    problems = [Problem(code=code, sentence="", remedy="") for code in ("no-tunnel", "disk-full", "no-tunnel")]
    family = named(msgspec.structs.replace(ailing_report(), problems=problems))["weavemesh_problem"]
    assert {sample.labels["code"]: sample.value for sample in family.samples} == {"no-tunnel": 2, "disk-full": 1}


def test_each_connection_state_has_a_value():
    report = ailing_report()
    connections = named(report)["weave_connections"]
    states = {sample.labels["state"]: sample.value for sample in connections.samples}
    assert set(states) == {"established", "pending", "retrying", "failed", "connecting"}
    assert sum(states.values()) == len(report.router.connections)
    assert {sample.labels["encryption"] for sample in connections.samples} == {"yes"}


def test_addresses_and_waiting_pods_are_counted():
    report = ailing_report()
    claiming = msgspec.structs.replace(report.ipam.pending[0], claims="10.32.0.9")
    ipam = msgspec.structs.replace(report.ipam, pending=(*report.ipam.pending, claiming))
    found = named(msgspec.structs.replace(report, ipam=ipam))
    assert value(found["weave_ips"], state="local-used") == len(report.ipam.active)
    assert value(found["weave_max_ips"]) == 2**20
    assert value(found["weave_ipam_pending_allocates"]) == len(report.ipam.pending)
    assert value(found["weave_ipam_pending_claims"]) == 1


def test_unreachable_owners_and_their_share_are_counted():
    report = ailing_report()
    lost = [entry for entry in report.ipam.entries if not entry.reachable]
    found = named(report)
    assert value(found["weave_ipam_unreachable_count"]) == len(lost) > 0
    assert value(found["weave_ipam_unreachable_percentage"]) == sum(entry.percent for entry in lost)


def test_only_other_peers_have_series():
    found = named(ailing_report())
    peers = {sample.labels["peer"] for sample in found["weavemesh_peer_live"].samples}
    assert B in peers
    assert A not in peers


def test_removed_peer_has_no_series_until_it_returns():
    report = ailing_report()
    gone = (IpamGone(peer=B, nickname="n2", free_in_s=60.0),)
    for reachable in (False, True):
        peers = [msgspec.structs.replace(peer, reachable=reachable) for peer in report.peers]
        ipam = msgspec.structs.replace(report.ipam, gone=gone)
        live = named(msgspec.structs.replace(report, peers=peers, ipam=ipam))["weavemesh_peer_live"]
        assert (B in {sample.labels["peer"] for sample in live.samples}) is reachable


def test_problems_of_other_hosts_are_not_its_own():
    found = named(ailing_report())
    assert value(found["weavemesh_own_problems"]) == len(ailing_report().own_problems)
    assert value(found["weavemesh_problems"]) > value(found["weavemesh_own_problems"])


def test_unknown_value_has_no_sample():
    report = ailing_report()
    silent = msgspec.structs.replace(report.peers[1], rtt_ms=None, last_handshake_s=None, via=None, loss=None)
    found = named(msgspec.structs.replace(report, peers=(report.peers[0], silent)))
    for name in ("rtt_seconds", "handshake_age_seconds", "relayed", "loss"):
        assert found[f"weavemesh_peer_{name}"].samples == []


def test_all_samples_of_a_metric_have_the_same_labels():
    for family in families(ailing_report()):
        assert len({tuple(sample.labels) for sample in family.samples}) <= 1
        assert family.documentation.endswith((".", "`."))


def test_number_of_series_is_limited():
    report = ailing_report()
    names = [f"{number:016x}" for number in range(PEERS_MAX + 234)]
    crowd = tuple(msgspec.structs.replace(report.peers[1], name=name, nickname="n" * 500) for name in names)
    found = named(msgspec.structs.replace(report, peers=(report.peers[0], *crowd)))
    assert value(found["weavemesh_peers_untold"]) == 234
    assert len(found["weavemesh_peer_live"].samples) == PEERS_MAX
    assert sum(sample.value for sample in found["weavemesh_peers"].samples) == PEERS_MAX + 234
    assert (
        max(len(sample.labels["nickname"]) for sample in found["weavemesh_peer_info"].samples) == LABEL_CHARACTERS_MAX
    )
    assert sum(len(family.samples) for family in found.values()) <= 9 * PEERS_MAX + 100


def test_tracked_connections_have_metrics_if_the_kernel_tracks_them():
    report = ailing_report()
    assert "weavemesh_conntrack_entries" not in named(report)
    agent = msgspec.structs.replace(report.agent, conntrack_count=7, conntrack_max=262_144)
    found = named(msgspec.structs.replace(report, agent=agent))
    assert value(found["weavemesh_conntrack_entries"]) == 7
    assert value(found["weavemesh_conntrack_entries_limit"]) == 262_144


def test_crowd_of_unproven_peers_has_no_series():
    report = ailing_report()
    like = msgspec.structs.replace(report.peers[1], proven=False, foremost=False)
    crowd = [msgspec.structs.replace(like, name=f"{number:016}") for number in range(PEERS_MAX)]
    found = named(msgspec.structs.replace(report, peers=(*crowd, *report.peers)))
    assert found["weavemesh_peer_live"] == named(report)["weavemesh_peer_live"]
    assert value(found["weavemesh_peers_untold"]) == PEERS_MAX


def test_a_place_without_a_live_tunnel_has_the_value_zero():
    report = ailing_report()
    peers = [msgspec.structs.replace(peer, place=f"at-{peer.nickname}") for peer in report.peers]
    tunnels = named(msgspec.structs.replace(report, peers=peers))["weavemesh_place_live_tunnels"]
    found = [(sample.labels["own_place"], sample.labels["place"], sample.value) for sample in tunnels.samples]
    assert found == [("at-n1", "at-n2", 1), ("at-n1", "at-n3", 0)]
