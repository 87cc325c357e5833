"""The path finder's outbox: every check has its own nonce, and only one timely response from the right peer matches."""

from ipaddress import IPv4Address

import pytest

from gossip import PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.events import ConnectivityCheck, SendSignal, SignalMessage
from weavemesh.mesh.connectivity.finding.outbox import Outbox
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath, RelayAllocation
from weavemesh.mesh.connectivity.timing import CHECK_TIMEOUT_S
from weavemesh.mesh.limits.timeouts import SharedTimeouts
from weavemesh.mesh.peers.peer import PathPeer

A, B, C = PeerName("a"), PeerName("b"), PeerName("c")
AT = Endpoint(IPv4Address("198.51.100.1"), 6783)


def test_a_check_has_one_answer_and_from_its_receiver():
    outbox = Outbox(lambda: (), SharedTimeouts(), nonce=41)
    outbox.send_check(A, AT, 0.0)
    assert outbox.outputs() == [ConnectivityCheck(A, AT, 42)]
    assert outbox.match_answer(B, 42, 0.1) is None
    assert outbox.match_answer(A, 43, 0.1) is None
    assert outbox.match_answer(A, 42, 0.5) == (AT, None, 0.5)
    assert outbox.match_answer(A, 42, 0.5) is None


def test_a_late_answer_is_ignored():
    outbox = Outbox(lambda: (), SharedTimeouts(), nonce=0)
    outbox.send_check(A, AT, 0.0, allocate_for=B)
    assert outbox.match_answer(A, 1, CHECK_TIMEOUT_S + 0.1) is None
    assert outbox.match_answer(A, 1, 0.0) is None


def test_answers_may_come_later_when_processor_time_is_short():
    timeouts = SharedTimeouts()
    outbox = Outbox(lambda: (), timeouts, nonce=0)
    outbox.send_check(A, AT, 0.0)
    timeouts.timer_fired(0.0, 1.0)
    assert outbox.match_answer(A, 1, 20.0) == (AT, None, 20.0)


def test_signals_are_merged_and_need_a_reachable_peer():
    outbox = Outbox(lambda: (AT,), SharedTimeouts(), nonce=0)
    paths = {
        A: PeerPath("a", PathPeer((), range(0), reachable=True)),
        B: PeerPath(B, PathPeer((), range(0), reachable=False)),
    }
    outbox.signal(A, wants_reply=True)
    outbox.signal(A)
    outbox.signal(B)
    outbox.send_signals(paths, 0.0)
    assert outbox.outputs() == [SendSignal(A, SignalMessage((AT,), (), (), has_no_path=True, wants_reply=True))]


@pytest.mark.parametrize(("late_s", "signals"), [(0, range(800, 950)), (3, range(100, 120))], ids=["idle", "busy"])
def test_a_busy_host_sends_fewer_signals_in_a_minute(late_s, signals):
    timeouts = SharedTimeouts()
    outbox = Outbox(tuple, timeouts, nonce=0)
    paths = {name: PeerPath(name, PathPeer((), range(0), reachable=True)) for name in map(str, range(30))}
    for now in range(60):
        timeouts.timer_fired(now - late_s, now)
        for name in paths:
            outbox.signal(name)
        outbox.send_signals(paths, now)
    assert len(outbox.outputs()) in signals


def test_each_signal_names_our_relay_allocations():
    outbox = Outbox(lambda: (), SharedTimeouts(), nonce=0)
    path = PeerPath("a", PathPeer((), range(0), reachable=True))
    path.current, path.down_since = Candidate(PathKind.RELAYED, AT, B), None
    path.relays.allocations = {relay: RelayAllocation(AT, started_at=0.0, next_at=0.0) for relay in (C, B)}
    outbox.signal(A, wants_reply=True)
    outbox.send_signals({A: path}, 0.0)
    assert outbox.outputs() == [SendSignal(A, SignalMessage((), (), (B, C), has_no_path=False, wants_reply=True))]


def test_nonces_for_relays_follow_the_clock():
    """A clone of this machine has the same identity, so the original's nonces must not fall behind the clone's."""
    ours, copy = (Outbox(lambda: (), SharedTimeouts(), nonce=0) for _ in range(2))
    numbers = []
    for outbox, now in ((ours, 1.0), (copy, 5.0), (ours, 6.0)):
        outbox.send_check(A, AT, now, allocate_for=B)
        numbers += [output.nonce for output in outbox.outputs() if isinstance(output, ConnectivityCheck)]
    assert numbers == sorted(set(numbers))


def test_a_peer_that_provokes_signals_leaves_some_for_others():
    paths = {name: PeerPath(name, PathPeer((), range(0), reachable=True)) for name in ("noisy", "quiet")}
    outbox = Outbox(tuple, SharedTimeouts(), nonce=0)
    for name in (*["noisy"] * 1000, "quiet"):
        outbox.signal(name)
        outbox.send_signals(paths, 0.0)
    sent = [output.peer for output in outbox.outputs()]
    assert len(sent) < 1000 and sent[-1] == "quiet"
