"""Tests that connection throughput is computed correctly from two samples of the counters."""

import pytest

from weavemesh.linux.netlink.conntrack import Counters
from weavemesh.operations.flows import rates
from weavemesh.operations.flows.rates import History


def held(ident, bytes_, *, is_closed=False, timeout_s=100):
    return Counters(ident, 1, bytes_, is_closed, timeout_s)


def rate(history, now, *connections):
    before = history.add(connections, now)
    return None if before is None else sum(map(before.bytes_since, connections)) / (now - before.at)


@pytest.mark.parametrize(
    ("before", "after", "bytes_"),
    [
        pytest.param(held(1, 500), held(1, 700, timeout_s=110), 200, id="goes-on"),
        pytest.param(held(1, 500), held(1, 700, is_closed=True, timeout_s=110), 200, id="ends"),
        pytest.param(held(1, 500, is_closed=True), held(1, 500, is_closed=True, timeout_s=90), 0, id="has-ended"),
        pytest.param(held(1, 500), held(2, 500), 500, id="another"),
        pytest.param(held(1, 500), held(1, 300), 300, id="same-ports-fewer-bytes"),
        pytest.param(held(1, 500, is_closed=True), held(1, 500, is_closed=True, timeout_s=110), 500, id="same-ports"),
    ],
)
def test_only_new_bytes_count(before, after, bytes_):
    history = History()
    assert rate(history, 0, before) is None
    assert rate(history, 10, after) == bytes_ / 10


def test_a_second_viewer_gets_the_rate_of_more_than_a_moment():
    history = History()
    assert rate(history, 0, held(1, 0)) is None
    assert rate(history, 0.5, held(1, 0)) is None
    assert rate(history, 9.5, held(1, 950)) == 100
    assert rate(history, 10, held(1, 950)) == 95
    assert rate(history, 19.5, held(1, 2950)) == 200


def test_connections_beyond_the_limit_neither_displace_large_ones_nor_count_again(monkeypatch):
    monkeypatch.setattr(rates, "REMEMBERED_MAX", 10)
    history, scan = History(), [held(ident, 60) for ident in range(100)]
    history.add([*scan, held(100, 5000)], 0)
    before = history.add([*scan, held(100, 6000)], 10)
    assert len(before.counters) == 10
    assert sum(map(before.bytes_since, scan)) == 0
    assert before.bytes_since(held(100, 6000)) == 1000
