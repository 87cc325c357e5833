"""Step-by-step tests of the path finder. `tests/simulation/test_path.py` tests it in whole networks."""

from ipaddress import IPv4Address
from random import Random

import pytest

from gossip import UNPROVEN, PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import events, timing
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.finding.path_finder import PathFinder
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath
from weavemesh.mesh.limits.timeouts import SharedTimeouts
from weavemesh.mesh.peers.peer import PathPeer

US, PEER, LATER = PeerName("a"), PeerName("b"), PeerName("c")
FIRST, SECOND, ELSEWHERE = (Endpoint(IPv4Address(f"198.51.100.{number}"), 6783) for number in (1, 2, 3))
OURS = Endpoint(IPv4Address("203.0.113.1"), 20000)


def path_finder(*endpoints):
    paths = PathFinder(name=US, nonce=100)
    paths.receive(events.PathPeers({PEER: PathPeer(endpoints, range(0), reachable=True)}), 0.0)
    return paths


def checks_at(output, endpoint):
    return isinstance(output, events.ConnectivityCheck) and output.endpoint == endpoint


def run(paths, *, until):
    outputs = []
    while (now := paths.deadline()) is not None and now <= until:
        paths.tick(now)
        outputs += paths.outputs()
    return outputs


def with_direct_path():
    """Return a path finder whose check 101, to FIRST, has just been answered."""
    paths = path_finder(FIRST)
    run(paths, until=0.0)
    paths.receive(events.CheckAnswered(PEER, 101, OURS), 0.02)
    return paths


def test_all_endpoints_are_checked_together_and_a_silent_peer_is_signalled():
    paths = path_finder(FIRST, SECOND)
    assert run(paths, until=timing.ROUND_INTERVAL_S_MIN / 2) == [
        events.ConnectivityCheck(PEER, FIRST, 101),
        events.ConnectivityCheck(PEER, SECOND, 102),
    ]
    assert events.SendSignal(PEER, events.SignalMessage((), (), (), has_no_path=True, wants_reply=True)) in run(
        paths, until=timing.ROUND_INTERVAL_S_MIN * 1.5
    )


def test_a_peer_that_answers_at_once_is_not_signalled():
    paths = path_finder(FIRST)
    run(paths, until=0.0)
    paths.receive(events.CheckAnswered(PEER, 101, OURS), timing.ROUND_INTERVAL_S_MIN / 2)
    assert not [output for output in run(paths, until=10.0) if isinstance(output, events.SendSignal)]


def test_signals_are_delayed_when_processor_time_is_short():
    paths = path_finder(FIRST)
    # This tick was due at time 0.
    paths.tick(1.0)
    paths.outputs()
    paths.receive(events.PathPeers({LATER: PathPeer((SECOND,), range(0), reachable=True)}), 1.0)
    soon = run(paths, until=1.0 + 5 * timing.ROUND_INTERVAL_S_MIN)
    assert events.ConnectivityCheck(LATER, SECOND, 102) in soon
    assert not [output for output in soon if isinstance(output, events.SendSignal)]
    assert [output for output in run(paths, until=10.0) if isinstance(output, events.SendSignal)]


def among_silent_peers(count, *, answer_s):
    """Return a path finder to which PEER and `count` others are new, while responses take `answer_s`."""
    timeouts = SharedTimeouts()
    for _ in range(100):
        timeouts.answered(answer_s)
    timeouts.timer_fired(None, 0.0)
    paths = PathFinder(name=US, nonce=100, timeouts=timeouts)
    peer = PathPeer((FIRST,), range(0), reachable=True, is_dialled=True)
    names = [PEER, *(PeerName(f"silent{number}") for number in range(count))]
    paths.receive(events.PathPeers(dict.fromkeys(names, peer)), 0.0)
    return paths


def reactions_to_a_peer_without_a_path(paths, now):
    signal = events.SignalMessage((), (), (), has_no_path=True, wants_reply=True)
    paths.receive(events.SignalReceived(PEER, signal), now)
    return {type(output) for output in paths.outputs()} & {events.SendSignal, events.OpenStream}


@pytest.mark.parametrize(
    ("count", "answer_s", "now", "reactions"),
    [
        pytest.param(100, 0.01, 0.05, set(), id="its own check is under way"),
        pytest.param(100, 0.01, 0.2, {events.SendSignal}, id="idle hosts"),
        pytest.param(100, 0.6, 1.1, {events.SendSignal}, id="a satellite link"),
        pytest.param(1, 6.0, 15.0, {events.SendSignal, events.OpenStream}, id="a few starved hosts"),
        pytest.param(100, 6.0, 100.0, set(), id="a starved crowd"),
        pytest.param(1000, 6.0, 120.0, {events.SendSignal, events.OpenStream}, id="any crowd after two minutes"),
    ],
)
def test_a_new_peer_is_told_that_there_is_no_path_only_once_checks_have_had_their_time(count, answer_s, now, reactions):
    paths = among_silent_peers(count, answer_s=answer_s)
    assert reactions_to_a_peer_without_a_path(paths, now) == reactions


def test_a_peer_whose_tunnel_has_outlasted_a_restart_is_not_new():
    paths = among_silent_peers(100, answer_s=6.0)
    paths.receive(events.DeviceEndpoints({PEER: ELSEWHERE}), 0.0)
    assert reactions_to_a_peer_without_a_path(paths, 0.05) == {events.SendSignal}


def test_the_first_endpoint_that_answers_is_set_on_the_device():
    paths = path_finder(FIRST, SECOND)
    run(paths, until=0.0)
    paths.receive(events.CheckAnswered(PEER, 102, OURS), 0.02)
    assert paths.outputs()[-3:] == [
        events.ObservedEndpointsChanged(),
        events.PathsChanged(),
        events.SetEndpoint(PEER, SECOND, send_keepalive=True),
    ]
    paths.receive(events.CheckAnswered(PEER, 101, OURS), 0.03)
    assert paths.outputs() == []
    view = paths.view(PEER)
    assert view is not None and (view.path, view.reason) == (Candidate(PathKind.DIRECT, SECOND), "")
    assert paths.working(PEER).kind is PathKind.DIRECT
    assert paths.observed.endpoints() == (OURS,)


def test_the_endpoint_of_a_new_path_is_set_again_several_times():
    paths = with_direct_path()
    run(paths, until=3.0)
    paths.receive(events.TunnelSilent(PEER), 4.0)
    paths.receive(events.CheckReceived(PEER, ELSEWHERE), 4.0)
    nonce = next(output.nonce for output in run(paths, until=4.0) if checks_at(output, ELSEWHERE))
    paths.receive(events.CheckAnswered(PEER, nonce, OURS), 4.1)
    paths.outputs()
    again = [output for output in run(paths, until=8.0) if isinstance(output, events.SetEndpoint)]
    assert again == [events.SetEndpoint(PEER, ELSEWHERE, send_keepalive=False)] * len(timing.REAPPLY_AFTER_S)


def test_a_path_without_nat_is_rarely_refreshed():
    paths = PathFinder(name=US, nonce=100)
    paths.receive(events.AddressesChanged((OURS.address,)), 0.0)
    paths.receive(events.PathPeers({PEER: PathPeer((FIRST,), range(0), reachable=True, own=(FIRST,))}), 0.0)
    run(paths, until=0.0)
    paths.receive(events.CheckAnswered(PEER, 101, OURS), 0.02)
    paths.outputs()
    checks = [
        output
        for output in run(paths, until=4 * timing.REFRESH_INTERVAL_S)
        if isinstance(output, events.ConnectivityCheck)
    ]
    assert checks == []
    assert events.ConnectivityCheck(PEER, FIRST, 102) in run(paths, until=timing.REFRESH_WITHOUT_NAT_S + 1)


def test_a_check_from_an_unknown_endpoint_triggers_a_check_to_it():
    paths = path_finder(FIRST)
    paths.outputs()
    paths.receive(events.CheckReceived(PEER, ELSEWHERE), 0.01)
    assert paths.outputs() == [events.ConnectivityCheck(PEER, ELSEWHERE, 101)]


def test_triggered_checks_are_limited():
    paths = path_finder(FIRST)
    paths.outputs()
    for moment_s in (0.01, 0.02, 0.03, 0.12):
        paths.receive(events.CheckReceived(PEER, FIRST), moment_s)
    assert paths.outputs() == [events.ConnectivityCheck(PEER, FIRST, 101), events.ConnectivityCheck(PEER, FIRST, 102)]
    # This tick is one second late.
    paths.tick(1.0)
    paths.outputs()
    for moment_s in (1.0, 1.5, 2.0):
        paths.receive(events.CheckReceived(PEER, FIRST), moment_s)
    assert [output for output in paths.outputs() if isinstance(output, events.ConnectivityCheck)] == [
        events.ConnectivityCheck(PEER, FIRST, 104)
    ]


def test_an_unexpected_answer_is_ignored():
    paths = path_finder(FIRST)
    run(paths, until=0.0)
    paths.receive(events.CheckAnswered(PEER, 999, OURS), 0.01)
    paths.receive(events.CheckAnswered(LATER, 101, OURS), 0.01)
    assert paths.outputs() == [] and paths.working(PEER) is None


def test_an_endpoint_found_by_the_device_is_adopted():
    paths = path_finder(FIRST)
    paths.outputs()
    paths.receive(events.TunnelAlive(PEER, 0.01), 0.1)
    paths.receive(events.DeviceEndpoints({PEER: ELSEWHERE}), 0.2)
    assert paths.working(PEER).kind is PathKind.DIRECT
    assert not [output for output in paths.outputs() if isinstance(output, events.SetEndpoint)]


def test_a_relay_is_recognised_by_its_address_and_not_only_by_its_port():
    ports = range(26783, 26911)
    for address, is_relay in ((SECOND.address, True), (ELSEWHERE.address, False)):
        paths = PathFinder(name=US, nonce=100)
        peers = {PEER: PathPeer((FIRST,), ports, reachable=True), LATER: PathPeer((SECOND,), ports, reachable=True)}
        paths.receive(events.PathPeers(peers), 0.0)
        paths.receive(events.TunnelAlive(PEER, 0.01), 0.1)
        paths.receive(events.DeviceEndpoints({PEER: Endpoint(address, ports[3])}), 0.2)
        assert (paths.working(PEER) is None) == is_relay


def test_a_new_endpoint_of_the_device_is_checked_before_use():
    paths = with_direct_path()
    run(paths, until=4.0)
    paths.receive(events.DeviceEndpoints({PEER: ELSEWHERE}), 5.0)
    (check,) = (output for output in paths.outputs() if isinstance(output, events.ConnectivityCheck))
    assert check == events.ConnectivityCheck(PEER, ELSEWHERE, 102)
    paths.receive(events.CheckAnswered(PEER, 102, OURS), 5.1)
    assert events.SetEndpoint(PEER, ELSEWHERE, send_keepalive=True) in paths.outputs()


def test_endpoints_from_a_signal_are_checked():
    paths = path_finder()
    run(paths, until=0.0)
    paths.receive(
        events.SignalReceived(PEER, events.SignalMessage((ELSEWHERE,), (), (), has_no_path=True, wants_reply=False)),
        3.0,
    )
    assert events.ConnectivityCheck(PEER, ELSEWHERE, 101) in run(paths, until=3.0)


@pytest.mark.parametrize("answer", ["check", "probe", None])
def test_a_path_that_the_peer_disputes_stays_if_a_check_or_a_probe_is_answered(answer):
    paths = with_direct_path()
    paths.outputs()
    signal = events.SignalMessage((), (), (LATER,), has_no_path=True, wants_reply=False)
    paths.receive(events.SignalReceived(PEER, signal), 5.0)
    probe, check = paths.outputs()
    assert (probe, check) == (events.ProbeTunnel(PEER), events.ConnectivityCheck(PEER, FIRST, 102))
    if answer is None:
        run(paths, until=6.0)
        assert not paths.working(PEER)
        return
    answers = {"check": events.CheckAnswered(PEER, check.nonce, FIRST), "probe": events.TunnelAlive(PEER, 0.01)}
    paths.receive(answers[answer], 5.1)
    paths.outputs()
    assert run(paths, until=10.0) == [] and paths.working(PEER)


def test_an_answer_over_the_unchanged_endpoint_restores_a_failed_path():
    paths = with_direct_path()
    paths.receive(events.TunnelSilent(PEER), 5.0)
    assert paths.working(PEER) is None and "no longer answers" in paths.view(PEER).reason
    paths.receive(events.TunnelAlive(PEER, 0.01), 5.1)
    assert paths.working(PEER) == Candidate(PathKind.DIRECT, FIRST)


def test_after_wireguard_has_left_a_direct_path_only_a_check_keeps_it():
    for is_answered in (True, False):
        paths = with_direct_path()
        paths.outputs()
        paths.receive(events.DeviceEndpoints({PEER: Endpoint(IPv4Address("127.87.1.1"), 6784)}), 5.0)
        assert paths.outputs() == [events.ConnectivityCheck(PEER, FIRST, 102)]
        if is_answered:
            paths.receive(events.CheckAnswered(PEER, 102, OURS), 5.1)
            assert paths.outputs() == [events.SetEndpoint(PEER, FIRST, send_keepalive=False)]
        run(paths, until=6.0)
        paths.receive(events.TunnelAlive(PEER, 0.01), 6.0)
        assert bool(paths.working(PEER)) == is_answered


def test_a_missing_path_is_reported_only_while_the_peer_answers():
    paths = with_direct_path()
    paths.receive(events.TunnelSilent(PEER), 5.0)
    assert paths.indirect() == []
    paths.receive(events.SignalReceived(PEER, events.SignalMessage((), (), (), True, False)), 6.0)
    assert paths.indirect() == [PEER]
    paths.receive(events.PathPeers({PEER: PathPeer((FIRST,), range(0), reachable=False)}), 7.0)
    assert paths.indirect() == []


def test_heavy_loss_starts_a_trial_once_the_peer_has_signalled():
    def steps(until):
        return {output.signal.step for output in run(paths, until=until) if isinstance(output, events.SendSignal)}

    paths = with_direct_path()
    paths.receive(events.TunnelAlive(PEER, 0.01, heavy_loss=events.Loss(0.5)), 5.0)
    assert steps(until=6.0) == {None}
    paths.receive(events.SignalReceived(PEER, events.SignalMessage((), (), (), False, False)), 6.0)
    assert steps(until=7.0) == {events.TrialStep.SCREENING}


def test_a_removed_peer_is_forgotten():
    paths = path_finder(FIRST)
    paths.receive(events.PathPeers({}), 1.0)
    assert paths.view(PEER) is None and paths.working(PEER) is None
    assert paths.deadline() is None


def with_ghosts(*, reachable):
    paths = PathFinder(name=US, nonce=100, lineage_of=lambda peer: (UNPROVEN, "mallory", peer))
    ghosts = {PeerName(f"ghost{number}"): PathPeer((FIRST,), range(0), reachable) for number in range(1000)}
    return paths, events.PathPeers(ghosts)


def test_silent_peers_cause_no_pass_over_all_peers(monkeypatch):
    paths, ghosts = with_ghosts(reachable=True)
    paths.receive(ghosts, 0.0)
    run(paths, until=1.0)
    looked = []
    deadline = PeerPath.deadline

    def counted(path):
        looked.append(None)
        return deadline(path)

    monkeypatch.setattr(PeerPath, "deadline", counted)
    outputs = run(paths, until=61.0)
    assert len(outputs) < 1500 and len(looked) < 5000


def test_a_peer_that_has_never_answered_is_searched_only_while_the_mesh_reaches_it():
    paths, reachable = with_ghosts(reachable=True)
    paths.receive(reachable, 0.0)
    run(paths, until=10.0)
    paths.receive(with_ghosts(reachable=False)[1], 10.0)
    run(paths, until=20.0)
    assert paths.deadline() is None
    paths.receive(reachable, 30.0)
    assert run(paths, until=31.0)


def test_a_peer_cannot_answer_a_check_to_the_endpoint_of_another_host():
    paths = PathFinder(name=US, nonce=100, rng=Random(1))
    paths.receive(events.PathPeers({PEER: PathPeer((FIRST, SECOND), range(0), reachable=True)}), 0.0)
    received = next(output for output in run(paths, until=0.0) if checks_at(output, FIRST))
    for guess in (received.nonce, received.nonce + 1, 102):
        paths.receive(events.CheckAnswered(PEER, guess, OURS), 0.01)
    assert paths.checked(PEER) == (FIRST,)
