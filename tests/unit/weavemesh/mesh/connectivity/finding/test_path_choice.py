"""The rules by which a candidate becomes the path to a peer, and the states through which the path goes."""

from ipaddress import IPv4Address

import pytest
from msgspec.structs import replace

from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.events import Loss
from weavemesh.mesh.connectivity.finding import choice
from weavemesh.mesh.connectivity.finding.choice import CheckPassed, Decision, NamedByPeer, RelayReady, TunnelAnswers
from weavemesh.mesh.connectivity.finding.outbox import Outbox
from weavemesh.mesh.connectivity.finding.path_state import PathState
from weavemesh.mesh.connectivity.finding.path_table import PathTable
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath, RelayAllocation
from weavemesh.mesh.connectivity.finding.roaming import Reaction, react_to_roaming
from weavemesh.mesh.limits.lineages import unrelated
from weavemesh.mesh.limits.timeouts import SharedTimeouts
from weavemesh.mesh.peers.peer import PathPeer

LAN = Candidate(PathKind.DIRECT, Endpoint(IPv4Address("198.51.100.1"), 6783))
VPN = Candidate(PathKind.DIRECT, Endpoint(IPv4Address("198.51.100.2"), 6783))
TO_RELAY = Candidate(PathKind.DIRECT, Endpoint(IPv4Address("198.51.100.3"), 6783))
RELAYED = Candidate(PathKind.RELAYED, Endpoint(TO_RELAY.endpoint.address, 26783), "relay")
STREAM = Candidate(PathKind.STREAM, Endpoint(IPv4Address("127.87.1.1"), 6784))


def path_over(*used, is_controlling=True):
    """Return a table, and its path to a peer that has used these paths in turn. All but the last have failed."""
    timeouts = SharedTimeouts()
    outbox = Outbox(tuple, timeouts, nonce=0)
    table = PathTable("a" if is_controlling else "z", outbox=outbox, timeouts=timeouts, lineage_of=unrelated)
    table.paths["relay"] = PeerPath("relay", PathPeer((TO_RELAY.endpoint,), range(26783, 26785), reachable=True))
    table.use(table.paths["relay"], TO_RELAY, 0.0)
    path = table.paths["peer"] = PeerPath("peer", PathPeer((LAN.endpoint, VPN.endpoint), range(0), reachable=True))
    for candidate in used:
        table.mark_down(path, 0.0)
        table.use(path, candidate, 0.0)
    return table, path


def after_check(table, path, candidate, *, now=0.0, rtt_s=0.01):
    return choice.choose(table, path, CheckPassed(candidate, rtt_s), now)


def test_the_transitions_lead_through_the_states():
    table, path = path_over()
    assert path.state is PathState.NO_PATH
    for transition, arguments, state in [
        (table.use, (LAN, 1.0), PathState.WORKING),
        (table.verify, (1.0,), PathState.VERIFYING),
        (table.confirm, (1.0,), PathState.WORKING),
        (table.begin_trial, (1.0,), PathState.ON_TRIAL),
        (table.end_trial, (1.0,), PathState.WORKING),
        (table.begin_trial, (1.0,), PathState.ON_TRIAL),
        (table.use, (VPN, 1.0), PathState.WORKING),
        (table.begin_trial, (1.0,), PathState.ON_TRIAL),
        (table.mark_down, (1.0,), PathState.DOWN),
        (table.use, (RELAYED, 1.0), PathState.WORKING),
        (table.mark_down, (1.0,), PathState.DOWN),
        (table.forget, (), PathState.NO_PATH),
    ]:
        transition(path, *arguments)
        assert path.state is state, transition.__name__


@pytest.mark.parametrize(
    ("used", "candidate", "decision"),
    [
        pytest.param((), STREAM, Decision.SWITCH, id="the first response wins"),
        pytest.param((LAN,), LAN, Decision.CONFIRM, id="the current path"),
        pytest.param((LAN,), VPN, Decision.IGNORE, id="another direct path"),
        pytest.param((RELAYED,), STREAM, Decision.IGNORE, id="a worse kind"),
        pytest.param((RELAYED,), LAN, Decision.SWITCH, id="a better kind"),
        pytest.param((LAN, RELAYED), LAN, Decision.START_TRIAL, id="a better kind after a failure"),
        pytest.param((LAN, VPN), LAN, Decision.START_TRIAL, id="the direct path that failed first"),
    ],
)
def test_a_response_to_a_check(used, candidate, decision):
    assert after_check(*path_over(*used), candidate) is decision


def test_only_the_controlling_end_starts_a_trial_and_not_for_an_avoided_kind():
    assert after_check(*path_over(LAN, RELAYED, is_controlling=False), LAN) is Decision.IGNORE
    table, path = path_over(LAN, RELAYED)
    path.history.avoid(PathKind.DIRECT, 0.0)
    assert after_check(table, path, LAN, now=timing.AVOID_S_MIN - 1) is Decision.IGNORE
    assert after_check(table, path, LAN, now=timing.AVOID_S_MIN) is Decision.START_TRIAL


def test_a_response_to_a_check_of_the_last_trial_starts_no_other():
    table, path = path_over(LAN, RELAYED)
    table.begin_trial(path, 1.0)
    assert after_check(table, path, LAN, now=2.0) is Decision.IGNORE
    table.end_trial(path, 3.0)
    assert after_check(table, path, LAN, now=3.1, rtt_s=0.2) is Decision.IGNORE
    assert after_check(table, path, LAN, now=3.3, rtt_s=0.2) is Decision.START_TRIAL


def test_a_recovered_direct_path_must_not_be_slower_than_its_replacement():
    table, path = path_over(LAN, VPN)
    path.rtt_s = 0.01
    assert after_check(table, path, LAN, rtt_s=0.011) is Decision.START_TRIAL
    assert after_check(table, path, LAN, rtt_s=0.02) is Decision.IGNORE


@pytest.mark.parametrize(
    ("used", "candidate", "wait_s"),
    [((LAN,), STREAM, timing.LAST_ENDPOINT_HEAD_START_S), ((LAN, RELAYED), LAN, timing.BAD_DIRECT_PATH_AFTER_S)],
)
def test_a_doubtful_candidate_replaces_a_path_that_is_down_only_later(used, candidate, wait_s):
    table, path = path_over(*used)
    table.mark_down(path, 0.0)
    assert after_check(table, path, used[-1]) is Decision.SWITCH
    assert after_check(table, path, candidate, now=wait_s - 0.01) is Decision.IGNORE
    assert after_check(table, path, candidate, now=wait_s) is Decision.SWITCH


def test_after_a_restart_the_endpoint_on_the_device_has_a_head_start():
    table, path = path_over()
    path.device_endpoint = LAN.endpoint
    assert after_check(table, path, LAN) is Decision.SWITCH
    assert after_check(table, path, VPN) is Decision.IGNORE


def test_the_other_end_takes_a_relay_only_after_the_controlling_end():
    unused, used = RelayReady(RELAYED, is_used_by_peer=False), RelayReady(RELAYED, is_used_by_peer=True)
    assert choice.choose(*path_over(), unused, 0.0) is Decision.SWITCH
    assert choice.choose(*path_over(is_controlling=False), unused, 0.0) is Decision.IGNORE
    assert choice.choose(*path_over(is_controlling=False), used, 0.0) is Decision.SWITCH
    assert choice.choose(*path_over(LAN, is_controlling=False), used, 0.0) is Decision.IGNORE


def test_the_tunnel_proves_an_endpoint_only_if_no_relay_can_have_carried_it():
    table, path = path_over()
    assert choice.choose(table, path, TunnelAnswers(LAN), 0.0) is Decision.ADOPT
    path.relays.allocations["relay"] = RelayAllocation(RELAYED.endpoint, 0.0, 0.0, both_allocated=True)
    assert choice.choose(table, path, TunnelAnswers(LAN), 0.0) is Decision.IGNORE


def test_the_path_that_the_peer_names_is_taken_unless_this_end_has_just_switched():
    table, path = path_over(LAN, RELAYED, is_controlling=False)
    later = timing.FOLLOW_PEER_AFTER_S + 1
    assert choice.choose(table, path, NamedByPeer(LAN), 1.0) is Decision.IGNORE
    assert choice.choose(table, path, NamedByPeer(LAN), later) is Decision.SWITCH
    assert choice.choose(table, path, NamedByPeer(RELAYED), later) is Decision.IGNORE


def test_a_trial_tests_the_best_kind_that_both_ends_have_found_sound():
    table, path = path_over(LAN)
    sound = {STREAM: 0.01, RELAYED: 0.02}
    assert choice.candidate_to_test(table, path, sound, 0.0) is None
    path.tunnel.heavy_loss = Loss(0.5)
    assert choice.candidate_to_test(table, path, sound, 0.0) == STREAM
    path.signal = replace(path.signal, allocations=("relay",))
    assert choice.candidate_to_test(table, path, sound, 0.0) == RELAYED


def test_a_kind_of_path_is_avoided_ever_longer_until_it_has_long_been_sound():
    history, now, durations = path_over()[1].history, 0.0, []
    for pause_s in (0, 0, 0, 0, timing.AVOID_RESET_AFTER_S):
        history.avoid(PathKind.DIRECT, now + pause_s)
        now = history.avoided[PathKind.DIRECT].until
        durations.append(history.avoided[PathKind.DIRECT].duration_s)
    assert durations == [30, 120, 480, 600, 30]


@pytest.mark.parametrize(
    ("used", "roamed_to", "reaction"),
    [
        ((LAN,), VPN, Reaction.CHECK_NEW),
        ((LAN,), RELAYED, Reaction.VERIFY_CURRENT),
        ((LAN, VPN), LAN, Reaction.VERIFY_CURRENT),
        ((RELAYED,), LAN, Reaction.CHECK_NEW),
        ((LAN, RELAYED), LAN, Reaction.RESTORE_CURRENT),
        ((), RELAYED, Reaction.IGNORE),
    ],
)
def test_wireguard_roams(used, roamed_to, reaction):
    table, path = path_over(*used)
    assert react_to_roaming(table.paths, path, roamed_to.endpoint) is reaction
