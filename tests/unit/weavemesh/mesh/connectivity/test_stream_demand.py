"""Overloaded hosts dial fewer streams, because TLS handshakes would keep them overloaded."""

from unittest.mock import Mock

import pytest

from weavemesh.mesh.connectivity.peer_path import Dials
from weavemesh.mesh.connectivity.stream_demand import StreamDemand
from weavemesh.mesh.limits.lineages import unrelated
from weavemesh.mesh.limits.timeouts import SharedTimeouts


@pytest.mark.parametrize(
    ("late_s", "answer_s", "dials"),
    [(0, 0.05, range(60, 71)), (3, 0.05, range(7, 10)), (0, 10, range(7, 12))],
    ids=["idle", "this host is busy", "its peers are busy"],
)
def test_dials_in_a_minute_to_a_hundred_hosts_without_a_path(late_s, answer_s, dials):
    table = Mock(timeouts=SharedTimeouts(), lineage_of=unrelated)
    demand, peer = StreamDemand(table), Mock(is_dialled=False)
    paths = [Mock(peer=peer, stream=None, dials=Dials()) for _ in range(100)]
    for now in range(60):
        table.timeouts.answered(answer_s)
        table.timeouts.timer_fired(now - late_s, now)
        for number, path in enumerate(paths):
            demand.dial(path, for_peer=f"peer{number}", is_last_resort=True, now=now)
    assert table.outbox.emit.call_count in dials
