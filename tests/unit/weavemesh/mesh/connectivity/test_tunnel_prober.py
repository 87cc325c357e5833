"""Step-by-step tests of the tunnel prober."""

from ipaddress import IPv4Address
from itertools import pairwise
from random import Random

import pytest

from gossip import UNPROVEN
from gossip.fair_share import RESERVE
from weavemesh.mesh.connectivity import tunnel_prober as probing
from weavemesh.mesh.connectivity.tunnel_prober import Prober
from weavemesh.mesh.peers.peer import ProbeName

A, B = ProbeName("a"), ProbeName("b")
ADDRESS_A, ADDRESS_B = IPv4Address("10.32.0.1"), IPv4Address("10.40.0.1")


def prober(**addresses):
    machine = Prober(rng=Random(1))
    machine.receive(probing.ProbeTargets({ProbeName(name): IPv4Address(text) for name, text in addresses.items()}), 0.0)
    return machine


def next_probe(machine):
    """Advance to the next probe that is sent."""
    for _ in range(100):
        now = machine.deadline()
        assert now is not None
        machine.tick(now)
        for output in machine.outputs():
            if isinstance(output, probing.SendProbe):
                return output, now
    raise AssertionError("no probe was sent")


@pytest.fixture
def machine():
    """A prober whose only peer is A, at ADDRESS_A."""
    return prober(a="10.32.0.1")


def test_without_peers_there_is_no_timer():
    assert Prober(rng=Random(1)).deadline() is None


def test_a_new_peer_is_first_probed_after_the_settle_time(machine):
    assert machine.deadline() == probing.SETTLE_S
    probe, _ = next_probe(machine)
    assert probe.address == ADDRESS_A


def test_the_next_timer_is_the_next_probe():
    machine = prober(a="10.32.0.1", b="10.40.0.1")
    for _ in range(10):
        probe, now = next_probe(machine)
        machine.receive(probing.ProbeAnswered(probe.nonce, probe.address), now + 0.001)
    machine.outputs()
    for _ in range(10):
        due = machine.deadline()
        assert due is not None
        machine.tick(due)
        (output,) = machine.outputs()
        assert isinstance(output, probing.SendProbe)
        machine.receive(probing.ProbeAnswered(output.nonce, output.address), due + 0.001)
        machine.outputs()


def test_an_answer_gives_the_round_trip_time(machine):
    probe, now = next_probe(machine)
    machine.receive(probing.ProbeAnswered(probe.nonce, ADDRESS_A), now + 0.02)
    (alive,) = machine.outputs()
    assert isinstance(alive, probing.TunnelAlive) and alive.is_first
    assert abs(alive.rtt_s - 0.02) < 1e-9
    health = machine.health(A)
    assert health is not None and health.rtt_s is not None
    assert abs(health.rtt_s - 0.02) < 1e-9
    assert health.is_alive(now + 0.02)
    assert health.loss == 0
    probe, now = next_probe(machine)
    machine.receive(probing.ProbeAnswered(probe.nonce, ADDRESS_A), now + 0.02)
    (alive,) = machine.outputs()
    assert isinstance(alive, probing.TunnelAlive) and not alive.is_first


def test_an_answer_through_another_tunnel_is_ignored():
    machine = prober(a="10.32.0.1", b="10.40.0.1")
    probe, now = next_probe(machine)
    other = ADDRESS_B if probe.address == ADDRESS_A else ADDRESS_A
    machine.receive(probing.ProbeAnswered(probe.nonce, other), now)
    assert not [output for output in machine.outputs() if isinstance(output, probing.TunnelAlive)]


def test_forged_and_duplicated_answers_are_ignored(machine):
    probe, now = next_probe(machine)
    machine.receive(probing.ProbeAnswered(probe.nonce ^ 1, ADDRESS_A), now)
    assert machine.health(A) is not None and machine.outputs() == []
    machine.receive(probing.ProbeAnswered(probe.nonce, ADDRESS_A), now + 0.01)
    first = machine.health(A)
    machine.receive(probing.ProbeAnswered(probe.nonce, ADDRESS_A), now + 5)
    assert machine.health(A) == first


def test_a_silent_tunnel_is_dead_until_it_answers(machine):
    probe, answered = next_probe(machine)
    machine.receive(probing.ProbeAnswered(probe.nonce, ADDRESS_A), answered)
    machine.outputs()
    now = answered
    while now < answered + probing.SILENT_AFTER_S + probing.ANSWER_TIMEOUT_S:
        probe, now = next_probe(machine)
    health = machine.health(A)
    assert health is not None and health.loss > 0.5
    assert not health.is_alive(now)
    machine.receive(probing.ProbeAnswered(probe.nonce, ADDRESS_A), now)
    assert machine.outputs() == [probing.TunnelAlive(A, 0.0, is_first=True)]


def test_late_timers_of_this_host_do_not_make_a_tunnel_silent(machine):
    probe, answered = next_probe(machine)
    machine.receive(probing.ProbeAnswered(probe.nonce, ADDRESS_A), answered)
    machine.receive(probing.TunnelsInUse(frozenset({A})), answered)
    machine.outputs()
    # This host is stalled between ticks, so it reads no responses.
    for _ in range(20):
        due = machine.deadline()
        assert due is not None
        machine.tick(due + 1.0)
        assert not [output for output in machine.outputs() if isinstance(output, probing.TunnelDead)]
    health = machine.health(A)
    assert health is not None and not health.silent


def test_after_a_late_timer_answers_may_come_later(machine):
    probe, answered = next_probe(machine)
    machine.receive(probing.ProbeAnswered(probe.nonce, ADDRESS_A), answered)
    sent_at = []
    due = machine.deadline()
    assert due is not None
    machine.tick(due + 1.0)
    (probe,) = [output for output in machine.outputs() if isinstance(output, probing.SendProbe)]
    while (now := machine.deadline()) is not None and now < due + probing.ANSWER_TIMEOUT_S + 2.0:
        machine.tick(now)
        sent_at += [now for output in machine.outputs() if isinstance(output, probing.SendProbe)]
    assert len(sent_at) <= 3, sent_at
    machine.receive(probing.ProbeAnswered(probe.nonce, ADDRESS_A), due + probing.ANSWER_TIMEOUT_S + 2.0)
    (alive,) = machine.outputs()
    assert isinstance(alive, probing.TunnelAlive)


def test_probes_from_before_the_first_answer_distort_neither_loss_nor_round_trip_time(machine):
    for _ in range(12):
        probe, now = next_probe(machine)
    machine.receive(probing.ProbeAnswered(probe.nonce, ADDRESS_A), now + 0.4)
    for _ in range(4):
        machine.outputs()
        probe, now = next_probe(machine)
        machine.receive(probing.ProbeAnswered(probe.nonce, ADDRESS_A), now + 0.003)
    health = machine.health(A)
    assert health.loss == 0 and abs(health.rtt_s - 0.003) < 1e-9


def test_loss_is_computed_over_a_limited_window(machine):
    for _ in range(3 * probing.LOSS_WINDOW):
        next_probe(machine)
    health = machine.health(A)
    assert health is not None and health.loss == 1.0


def test_removed_and_moved_peers_are_forgotten(machine):
    probe, now = next_probe(machine)
    machine.receive(probing.ProbeAnswered(probe.nonce, ADDRESS_A), now)
    machine.outputs()
    machine.receive(probing.ProbeTargets({A: ADDRESS_B}), now)
    health = machine.health(A)
    assert health is not None and health.last_answer is None
    machine.receive(probing.ProbeTargets({}), now)
    machine.tick(now + 60)
    assert machine.health(A) is None
    assert machine.outputs() == []
    assert machine.deadline() is None


def sent_until(machine, horizon_s):
    sent = []
    while (now := machine.deadline()) is not None and now < horizon_s:
        machine.tick(now)
        sent += [(now, output) for output in machine.outputs() if isinstance(output, probing.SendProbe)]
    return sent


def test_the_cost_of_probing_does_not_grow_with_the_mesh():
    peers = {f"p{i:04}": str(IPv4Address(0x0A200000 + i)) for i in range(1000)}
    sent = sent_until(prober(**peers), 1500.0)
    first_round_s = len(peers) / probing.PROBES_PER_SECOND_MAX
    assert len({probe.address for when, probe in sent if when <= first_round_s + 1}) == len(peers)
    later = [when for when, _ in sent if when > first_round_s + 1]
    assert len(later) <= probing.IDLE_PROBES_PER_SECOND * 1.1 * (1500.0 - first_round_s)
    assert len(later) >= probing.IDLE_PROBES_PER_SECOND * 0.8 * (
        1500.0 - first_round_s - len(peers) / probing.IDLE_PROBES_PER_SECOND
    )


def test_first_probes_are_limited():
    sent = sent_until(prober(**{f"p{i:02}": f"10.32.0.{i}" for i in range(1, 51)}), 3.0)
    assert max(when for when, _ in sent[: probing.BURST]) < probing.SETTLE_S + 0.001
    gaps = [later - earlier for (earlier, _), (later, _) in pairwise(sent[int(probing.BURST * (1 + RESERVE)) : 50])]
    assert min(gaps) > 0.99 / probing.PROBES_PER_SECOND_MAX


def test_a_rarely_probed_tunnel_counts_as_alive_for_longer():
    machine = prober(**{f"p{i:02}": f"10.32.0.{i}" for i in range(1, 101)})
    answer_all_probes(machine, until=10.0)
    health = machine.health(ProbeName("p01"))
    assert health is not None and health.last_answer is not None
    now, turn_s = health.last_answer, 100 / probing.IDLE_PROBES_PER_SECOND
    assert health.is_alive(now + 2 * turn_s) and not health.is_alive(now + 3 * turn_s)


def answer_all_probes(machine, *, until):
    """Answer every probe immediately until the given time, and return the number of probes."""
    probe_count = 0
    while (now := machine.deadline()) is not None and now < until:
        machine.tick(now)
        for output in machine.outputs():
            if isinstance(output, probing.SendProbe):
                probe_count += 1
                machine.receive(probing.ProbeAnswered(output.nonce, output.address), now)
        machine.outputs()
    return probe_count


def test_tunnels_in_use_are_probed_every_second_and_all_others_together_rarely():
    peers = {ProbeName(f"p{i:04}"): IPv4Address(0x0A200000 + i) for i in range(200)}
    machine = prober(**peers)
    answer_all_probes(machine, until=300.0)
    machine.receive(probing.TunnelsInUse(frozenset(list(peers)[:10])), 300.0)
    answer_all_probes(machine, until=400.0)
    probe_count = answer_all_probes(machine, until=500.0)
    # The expected count is 100 s at a rate of 10 / 0.94 + 0.5 probes per second.
    assert 1050 <= probe_count <= 1150


def test_probes_of_peers_that_joined_together_are_spread_over_time():
    machine = prober(**{f"p{i:04}": f"10.32.0.{i}" for i in range(100)})
    answer_all_probes(machine, until=200.0)
    counts = [answer_all_probes(machine, until=until) for until in range(220, 600, 20)]
    assert max(counts) <= 2 * 20 * probing.IDLE_PROBES_PER_SECOND and min(counts) >= 3


def test_a_few_idle_tunnels_are_probed_at_the_shortest_interval():
    machine = prober(a="10.32.0.1", b="10.36.0.1")
    answer_all_probes(machine, until=100.0)
    probe_count = answer_all_probes(machine, until=200.0)
    assert 45 <= probe_count <= 55


def test_silence_of_a_used_tunnel_is_reported_once_within_two_seconds(machine):
    machine.receive(probing.TunnelsInUse(frozenset({A})), 0.0)
    answer_all_probes(machine, until=10.0)
    dead_at = []
    while (now := machine.deadline()) is not None and now < 30.0:
        machine.tick(now)
        dead_at += [now for output in machine.outputs() if isinstance(output, probing.TunnelDead)]
    assert len(dead_at) == 1 and dead_at[0] - 10.0 <= 2.3


def test_silence_of_an_idle_tunnel_is_found_within_two_seconds_while_somebody_watches():
    names = {f"peer{number}": f"10.32.0.{number}" for number in range(1, 31)}
    machine = prober(**names)
    now = 0.0
    # Run until every peer has answered and is idle.
    while now < 2 * len(names) / probing.IDLE_PROBES_PER_SECOND:
        now = machine.deadline() or 0
        machine.tick(now)
        for probe in machine.outputs():
            if isinstance(probe, probing.SendProbe):
                machine.receive(probing.ProbeAnswered(probe.nonce, probe.address), now)
    machine.receive(probing.Watched(), now)
    watched_at = now
    dead = set()
    # From now on, no probe is answered.
    while len(dead) < len(names):
        now = (machine.deadline() or 0) + 0.001
        machine.tick(now)
        dead |= {output.peer for output in machine.outputs() if isinstance(output, probing.TunnelDead)}
    assert now - watched_at < 2.0


@pytest.mark.slow
@pytest.mark.parametrize("hosts", [4, 50, 300])
def test_a_sparing_watcher_gets_the_same_few_probes_in_any_mesh_and_does_not_slow_another(hosts):
    machine = Prober(rng=Random(1))
    peers = {ProbeName(f"p{number}"): IPv4Address(0x0A200000 + number) for number in range(1, hosts)}
    machine.receive(probing.ProbeTargets(peers), 0.0)
    answer_all_probes(machine, until=1000.0)

    def probes_per_s(began, *rates, pause_s=10):
        count = 0
        for now in range(began, began + 800, pause_s):
            for rate in rates:
                machine.receive(probing.Watched(rate), now)
            count += answer_all_probes(machine, until=now + pause_s)
        return count / 800

    sparing, close = probing.SPARING_PROBES_PER_SECOND, probing.WATCHED_PROBES_PER_SECOND
    assert probes_per_s(1000, sparing) == pytest.approx(sparing, rel=0.1)
    assert probes_per_s(1800, sparing, pause_s=16) < 1.2 * sparing
    assert probes_per_s(2600, close, sparing) == pytest.approx(min(close, len(peers) / 0.94), rel=0.1)


def test_watching_does_not_make_a_rarely_probed_tunnel_dead():
    machine = prober(**{f"peer{number}": f"10.32.0.{number}" for number in range(1, 101)})
    answer_all_probes(machine, until=10.0)
    later = 100.0
    machine.receive(probing.Watched(), later)
    health = machine.health(ProbeName("peer1"))
    assert health is not None and health.is_alive(later)


def test_silence_on_a_new_path_is_reported_again(machine):
    machine.receive(probing.TunnelsInUse(frozenset({A})), 0.0)
    answer_all_probes(machine, until=10.0)
    dead_at = []
    is_changed = False
    while (now := machine.deadline()) is not None and now < 40.0:
        if now > 20.0 and not is_changed:
            machine.receive(probing.ProbeNow(A), now)
            is_changed = True
        machine.tick(now)
        dead_at += [now for output in machine.outputs() if isinstance(output, probing.TunnelDead)]
    assert len(dead_at) == 2 and 20.0 < dead_at[1] < 26.0


def test_one_lost_probe_does_not_make_a_tunnel_silent(machine):
    machine.receive(probing.TunnelsInUse(frozenset({A})), 0.0)
    answer_all_probes(machine, until=10.0)
    next_probe(machine)
    now = machine.deadline()
    assert now is not None
    machine.tick(now)
    (again,) = machine.outputs()
    assert isinstance(again, probing.SendProbe)
    machine.receive(probing.ProbeAnswered(again.nonce, ADDRESS_A), now)
    assert not [output for output in machine.outputs() if isinstance(output, probing.TunnelDead)]


def test_a_peer_with_a_new_path_is_probed_at_once(machine):
    answer_all_probes(machine, until=10.0)
    machine.receive(probing.ProbeNow(A), 10.1)
    assert machine.deadline() == 10.1


def test_invented_hosts_are_hardly_probed_and_delay_no_other_probe():
    machine = Prober(
        rng=Random(1), lineage_of=lambda peer: (UNPROVEN, peer) if peer == A else (UNPROVEN, "mallory", peer)
    )
    ghosts = {ProbeName(f"ghost{number}"): IPv4Address(0x0A300000 + number) for number in range(1100)}
    machine.receive(probing.ProbeTargets({A: ADDRESS_A, **ghosts}), 0.0)
    assert len(sent_until(machine, 100.0)) < 20
    for name in (*[*ghosts][:500], A, *[*ghosts][500:]):
        machine.receive(probing.ProbeNow(name), 100.0)
    times = [when for when, probe in sent_until(machine, 102.0) if probe.peer == A]
    assert times[0] < 100.1 and len(times) >= 3, "it is also repeated as in a small mesh"


def test_a_rarely_probed_tunnel_stays_alive_when_it_comes_into_use():
    machine = prober(**{f"peer{number}": f"10.32.{number}.1" for number in range(30)})
    now = 0.0
    while now < 200:
        probe, now = next_probe(machine)
        machine.receive(probing.ProbeAnswered(probe.nonce, probe.address), now)
    oldest = min((ProbeName(f"peer{number}") for number in range(30)), key=lambda n: machine.health(n).last_answer)
    assert now - machine.health(oldest).last_answer > probing.SILENT_AFTER_S
    machine.receive(probing.TunnelsInUse(frozenset({oldest})), now)
    assert machine.health(oldest).is_alive(now + 1)
    assert not machine.health(oldest).is_alive(now + probing.SILENT_AFTER_S + 1)


def test_a_path_that_is_found_before_its_peer_is_a_target_leads_to_a_prompt_probe():
    machine = Prober(rng=Random(1), lineage_of=lambda name: (UNPROVEN, name))
    addresses = {ProbeName(f"peer{number}"): IPv4Address(f"10.32.{number}.1") for number in range(30)}
    machine.receive(probing.ProbeNow(A), 0.0)
    machine.receive(probing.ProbeTargets({**addresses, A: ADDRESS_B}), 0.0)
    probe, now = next_probe(machine)
    assert (probe.peer, now) == (A, probing.SETTLE_S)
