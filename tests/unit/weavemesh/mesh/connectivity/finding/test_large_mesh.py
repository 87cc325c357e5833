"""In a large mesh, the search for paths does not overload a joining host, and still finds it a relay promptly."""

from ipaddress import IPv4Address

import pytest

from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import events
from weavemesh.mesh.connectivity.finding.path_finder import PathFinder
from weavemesh.mesh.peers.peer import PathPeer

OURS = Endpoint(IPv4Address("203.0.113.1"), 6783)
NEWCOMER, JOINED_AT = "p150", 60.0


def peers(count):
    endpoints = [Endpoint(IPv4Address("198.51.100.1") + number, 6783) for number in range(count)]
    return events.PathPeers(
        {
            f"p{number}": PathPeer((endpoint,), range(26783, 26911), reachable=True)
            for number, endpoint in enumerate(endpoints)
        }
    )


def run(paths, *, until, answers=lambda peer: peer != NEWCOMER):
    """Run the timers, answer the checks to some peers, and return all outputs."""
    outputs = []
    while (now := paths.deadline()) is not None and now <= until:
        paths.tick(now)
        for output in paths.outputs():
            outputs.append(output)
            if isinstance(output, events.ConnectivityCheck) and answers(output.peer):
                paths.receive(events.CheckAnswered(output.peer, output.nonce, OURS), now)
    return outputs


def sent(kind, outputs, *, to=NEWCOMER):
    return [output for output in outputs if isinstance(output, kind) and output.peer == to]


@pytest.fixture
def established():
    """A host that has 150 direct paths, and has just learned of one more peer."""
    paths = PathFinder(name="a", nonce=100)
    paths.receive(peers(150), 0.0)
    run(paths, until=JOINED_AT)
    assert all(map(paths.working, peers(150).peers))
    paths.receive(peers(151), JOINED_AT)
    return paths


def test_a_silent_newcomer_is_checked_at_once_but_retried_slowly(established):
    assert len(sent(events.ConnectivityCheck, run(established, until=JOINED_AT))) == 1
    outputs = run(established, until=JOINED_AT + 60)
    assert 5 <= len(sent(events.ConnectivityCheck, outputs)) <= 12
    assert 1 <= len(sent(events.SendSignal, outputs)) <= 6


def test_a_check_from_the_newcomer_is_returned_at_once(established):
    (check,) = sent(events.ConnectivityCheck, run(established, until=JOINED_AT + 1))
    established.receive(events.CheckReceived(NEWCOMER, check.endpoint), JOINED_AT + 1)
    assert sent(events.ConnectivityCheck, established.outputs())


def test_a_newcomer_that_signals_gets_a_reply_and_a_relay_at_once(established):
    run(established, until=JOINED_AT + 2)
    signal = events.SignalMessage((), (("p7", events.RelayDistance(0.01)),), (), has_no_path=True, wants_reply=True)
    established.receive(events.SignalReceived(NEWCOMER, signal), JOINED_AT + 2)
    outputs = run(established, until=JOINED_AT + 2)
    assert sent(events.SendSignal, outputs) and sent(events.ConnectivityCheck, outputs)
    assert [check.allocate_for for check in sent(events.ConnectivityCheck, outputs, to="p7")] == [NEWCOMER]


def test_an_idle_newcomer_signals_promptly():
    paths = PathFinder(name="a", nonce=100)
    paths.receive(peers(40), 0.0)
    assert sent(events.SendSignal, run(paths, until=1.5, answers=lambda peer: peer != "p0"), to="p0")


def test_a_busy_newcomer_waits_for_late_responses_before_it_signals():
    paths = PathFinder(name="a", nonce=100)
    paths.receive(peers(40), 0.0)
    paths.tick(0.0)
    paths.tick(2.0)
    assert not [output for output in paths.outputs() if isinstance(output, events.SendSignal)]
    assert sent(events.SendSignal, run(paths, until=15.0, answers=lambda peer: peer != "p0"), to="p0")
