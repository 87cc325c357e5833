"""Streams are dialled sparingly where hosts may only be slow, because TLS handshakes would keep them overloaded."""

from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest

from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import events
from weavemesh.mesh.connectivity.finding.path_finder import PathFinder
from weavemesh.mesh.connectivity.finding.peer_path import Dials
from weavemesh.mesh.connectivity.finding.stream_demand import StreamDemand
from weavemesh.mesh.limits.lineages import unrelated
from weavemesh.mesh.limits.timeouts import SharedTimeouts
from weavemesh.mesh.peers.peer import PathPeer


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


@pytest.mark.parametrize(("direct_paths", "seconds"), [(0, range(2, 4)), (8, range(2, 4)), (28, range(11, 13))])
def test_a_host_with_many_direct_paths_gives_a_new_peer_the_time_to_dial(direct_paths, seconds):
    endpoint = Endpoint(IPv4Address("198.51.100.1"), 6783)
    peer = PathPeer((endpoint,), range(0), reachable=True, is_dialled=True)
    finder = PathFinder(name="host", nonce=0)
    finder.receive(events.PathPeers(dict.fromkeys(["new", *map(str, range(direct_paths))], peer)), 0.0)
    finder.tick(0.0)
    for check in finder.outputs():
        if check.peer != "new":
            finder.receive(events.CheckAnswered(check.peer, check.nonce, endpoint), 0.0)
    no_path = events.SignalMessage((), (), (), has_no_path=True, wants_reply=False)
    for now in range(1, 60):
        finder.receive(events.SignalReceived("new", no_path), now)
        if events.OpenStream("new") in finder.outputs():
            break
    assert now in seconds
