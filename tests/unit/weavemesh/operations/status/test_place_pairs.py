"""Tests how the reports of several hosts are summed up for each pair of places."""

from itertools import permutations

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.sample import sound_report
from weavemesh.operations.status.by_place import MeshPlaces
from weavemesh.operations.status.place_pairs import ROWS_MAX, TunnelEnd, pairs_table, place_pairs

LIVE = TunnelEnd(is_live=True, rtt_ms=10.0, loss=0.0, tx_bytes=100, rx_bytes=100)


def mesh(places):
    return {host: dict.fromkeys(places, LIVE) for host in places}


def pairs(places, answers, *, is_all=True):
    return {(pair.first, pair.second): pair for pair in place_pairs(places, answers, is_all=is_all)}


def test_no_tunnel_and_no_byte_counts_twice_whoever_is_asked():
    places = {"a1": "a", "a2": "a", "b1": "b"}
    answers = mesh(places)
    answers["b1"]["a1"], answers["a1"]["b1"] = replace(LIVE, tx_bytes=9000), replace(LIVE, rx_bytes=9000)
    for asked in (("a1", "a2", "b1"), ("a1", "a2"), ("a2", "b1")):
        found = pairs(places, {host: answers[host] for host in asked})
        assert {key: (pair.tunnels, pair.live, pair.total_bytes) for key, pair in found.items()} == {
            ("a", "a"): (1, 1, 200),
            ("a", "b"): (2, 2, 9300),
        }
        assert (found["a", "b"].sent_bytes, found["a", "b"].received_bytes) == (200, 9100)


def test_a_host_that_has_booted_loses_no_traffic():
    places = {"a1": "a", "b1": "b"}
    answers = {"a1": {"b1": replace(LIVE, tx_bytes=0, rx_bytes=0)}, "b1": {"a1": LIVE}}
    assert pairs(places, answers)["a", "b"].total_bytes == 200


@pytest.mark.parametrize("report", [{"a1": replace(LIVE, is_live=False, is_relayed=True, loss=1.0)}, {}])
def test_a_tunnel_is_dead_if_one_end_says_so_or_does_not_know_the_other(report):
    (pair,) = pairs({"a1": "a", "b1": "b"}, {"a1": {"b1": LIVE}, "b1": report}).values()
    assert (pair.tunnels, pair.live, pair.relayed, pair.rtt_ms, pair.loss) == (1, 0, 0, None, None)


def test_relays_times_and_loss():
    places = {"a1": "a", "b1": "b", "b2": "b"}
    answers = mesh(places)
    answers["b2"]["a1"] = replace(LIVE, is_relayed=True, is_lossy=True, rtt_ms=900.0, loss=0.4)
    pair = pairs(places, answers)["a", "b"]
    assert (pair.relayed, pair.lossy, pair.rtt_ms, pair.loss) == (1, 1, 10.0, 0.1)


def test_tunnels_between_hosts_that_did_not_answer_are_unknown():
    places = {"a1": "a", "b1": "b", "b2": "b", "b3": "b", "c1": "c"}
    answers = {"a1": mesh(places)["a1"]}
    counts = {key: (pair.tunnels, pair.unknown) for key, pair in pairs(places, answers).items()}
    assert counts == {("a", "b"): (3, 0), ("a", "c"): (1, 0), ("b", "b"): (0, 3), ("b", "c"): (0, 3)}
    assert list(pairs(places, answers, is_all=False)) == [("a", "b"), ("a", "c")]


@pytest.mark.parametrize(("count", "rows"), [(2, 3), (6, 21), (100, ROWS_MAX)])
def test_a_hundred_hosts_fit_a_screen_with_dead_tunnels_in_sight(monkeypatch, count, rows):
    monkeypatch.setenv("COLUMNS", "80")
    places = {f"h{number:02}": f"behind the NAT 203.0.113.{100 + number % count}" for number in range(100)}
    answers = mesh(places)
    answers["h98"]["h99"] = TunnelEnd()
    table = pairs_table(place_pairs(places, answers, is_all=True))
    lines = str(table).splitlines()
    assert len(table.rows) == rows and len(lines) < 24 and max(map(len, lines)) <= 80
    counts = [[int(word) for word in row[2].text.split(" of ")] for row in table.rows]
    assert [sum(column) for column in zip(*counts, strict=True)] == [4949, 4950]
    assert count < 100 or counts[0] == [0, 1]


def test_the_places_do_not_depend_on_who_answers_first():
    def report(*places, version="0.8.0", live):
        report = sound_report()
        return replace(
            report,
            peers=tuple(replace(peer, place=place) for peer, place in zip(report.peers, places, strict=True)),
            agent=replace(report.agent, version=version),
            encryption=replace(report.encryption, live_tunnels=live),
        )

    best, cut_off = report("a", "b", None, live=1), report("old", "old", "c", live=0)
    for reports in permutations((best, cut_off, report("behind NAT", None, None, version="0.7.0", live=2))):
        places = MeshPlaces()
        for one in reports:
            places.add(one)
        assert [places.of(name, peer=None) for name in ("n1", "root@n2", "n3")] == ["a", "b", "c"]
