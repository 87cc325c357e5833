"""The tunnel prober: its verdicts, its estimate of the loss, and its cost."""

from ipaddress import IPv4Address
from itertools import pairwise
from random import Random

import pytest

from gossip import UNPROVEN
from gossip.fair_share import RESERVE
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import events
from weavemesh.mesh.connectivity.probing import probe_schedule, tunnel_state
from weavemesh.mesh.connectivity.probing import tunnel_prober as probing
from weavemesh.mesh.connectivity.probing.path_mtu import PathMtus, SendProbe

FIRST = IPv4Address("10.32.0.1")
A, B = "p0", "p1"
ENDPOINT, OTHER_ENDPOINT = Endpoint.parse("192.0.2.1:6783"), Endpoint.parse("192.0.2.2:6783")


class Tunnels:
    """A prober with its peers, of which the first `used` carry traffic."""

    def __init__(self, peers=1, *, used=0, **options):
        mtus = PathMtus(device_mtu=1420, unproven=1420, adopted={}, rng=Random(2))
        self.prober, self.now, self.rng = probing.Prober(mtus, rng=Random(1), **options), 0.0, Random(3)
        self.names = [f"p{number}" for number in range(peers)]
        self.feed(probing.ProbeTargets({name: FIRST + number for number, name in enumerate(self.names)}))
        self.feed(events.TunnelsInUse(frozenset(self.names[:used])))
        self.deaths = []

    def feed(self, event):
        self.prober.receive(event, self.now)

    @property
    def health(self):
        return self.prober.health(A)

    def run(self, seconds, *, agent=1.0, kernel=None, late_s=0.0):
        """Answer these shares of the probes and of the echoes. Return each probe with its time."""
        until, sent = self.now + seconds, []
        while (due := self.prober.deadline()) is not None and due < until:
            self.now = max(self.now, due + late_s)
            self.prober.tick(self.now)
            while outputs := self.prober.outputs():
                self.deaths += [(self.now, output) for output in outputs if isinstance(output, events.TunnelSilent)]
                for probe in (output for output in outputs if isinstance(output, SendProbe)):
                    sent.append((self.now, probe))
                    name = f"p{int(probe.address) - int(FIRST)}"
                    if probe.has_echo and self.rng.random() < (agent if kernel is None else kernel):
                        self.feed(probing.ProbeAnswered(name, probe.nonce, is_echo=True))
                    if self.rng.random() < agent:
                        self.feed(probing.ProbeAnswered(name, probe.nonce))
        self.now = max(self.now, until)
        return sent


@pytest.fixture
def busy():
    """One tunnel in use, which has answered for ten seconds."""
    tunnels = Tunnels(used=1)
    tunnels.feed(probing.PathSet(A, ENDPOINT))
    tunnels.run(10)
    return tunnels


def test_only_the_right_answer_through_the_right_tunnel_counts_and_only_once():
    tunnels = Tunnels(2)
    (sent_at, probe), _ = tunnels.run(probe_schedule.FIRST_PROBE_AFTER_S + 0.02, agent=0)
    tunnels.feed(probing.ProbeAnswered(B, probe.nonce))
    tunnels.feed(probing.ProbeAnswered(A, probe.nonce ^ 1))
    assert sent_at == probe_schedule.FIRST_PROBE_AFTER_S and tunnels.prober.outputs() == []
    for _ in range(2):
        tunnels.feed(probing.ProbeAnswered(A, probe.nonce))
    assert tunnels.prober.outputs() == [events.TunnelAlive(A, pytest.approx(0.02), is_first=True)]


def test_silence_is_reported_once_within_two_seconds_and_leaves_no_loss_behind(busy):
    busy.run(30, agent=0)
    ((at, death),) = busy.deaths
    assert at < 12 and not death.is_blocked and not busy.health.is_alive and busy.health.loss == 1
    busy.run(2)
    assert busy.health.is_alive and busy.health.loss == 0


def test_silence_on_a_new_path_is_reported_again(busy):
    busy.run(10, agent=0)
    busy.feed(probing.PathSet(A, OTHER_ENDPOINT))
    busy.run(1, agent=0)
    assert [death.is_blocked for _, death in busy.deaths] == [False, False]


@pytest.mark.parametrize("has_answered", [True, False])
def test_a_tunnel_is_blocked_if_it_stays_silent_on_a_path_that_answers_checks(busy, has_answered):
    tunnels = busy if has_answered else Tunnels()
    tunnels.run(5, agent=0)
    tunnels.deaths.clear()
    tunnels.feed(probing.PathSet(A, ENDPOINT))
    due = tunnels.now + tunnel_state.BLOCKED_AFTER_S
    tunnels.run(30, agent=0)
    assert tunnels.deaths == [(pytest.approx(due), events.TunnelSilent(A, is_blocked=True))]


def test_the_silence_of_a_tunnel_that_never_had_a_path_is_not_reported():
    tunnels = Tunnels()
    tunnels.run(60, agent=0)
    assert tunnels.health.silent and not tunnels.deaths


def test_a_new_tunnel_in_a_starved_crowd_is_blocked_only_once_gossip_has_had_its_time():
    tunnels = Tunnels(50)
    for _ in range(100):
        tunnels.prober.timeouts.answered(6.0)
    tunnels.feed(probing.PathSet(A, ENDPOINT))
    tunnels.run(100, agent=0)
    assert not tunnels.deaths
    tunnels.run(100, agent=0)
    assert [death for _, death in tunnels.deaths] == [events.TunnelSilent(A, is_blocked=True)]


def test_a_stopped_agent_is_neither_silence_nor_loss_and_gets_no_more_probes(busy):
    sent = busy.run(60, agent=0, kernel=1)
    assert len(sent) < 70 and sum(probe.packet_bytes > 0 for _, probe in sent) == 1
    assert busy.health.is_alive and busy.health.loss == 0 and 10 <= busy.health.agent_silent_since < 11.1
    assert len(busy.run(10)) < 13
    assert not busy.deaths and busy.health.loss == 0 and busy.health.agent_silent_since is None


def test_a_host_whose_timers_are_always_late_still_finds_the_dead_tunnels_and_only_those():
    tunnels = Tunnels(400, used=400)
    tunnels.run(25)
    tunnels.run(10, late_s=0.5)
    assert not tunnels.deaths
    tunnels.run(30, agent=0, late_s=0.5)
    assert len(tunnels.deaths) == 400


@pytest.mark.parametrize("loss", [0.3, 0.6, 0.8])
@pytest.mark.parametrize("kernel", [None, 0], ids=["ICMP", "no ICMP"])
@pytest.mark.parametrize("used", [0, 1], ids=["idle", "busy"])
def test_the_true_loss_is_shown_until_it_ends(loss, kernel, used):
    tunnels = Tunnels(used=used)
    tunnels.run(10)
    tunnels.run(60, agent=1 - loss, kernel=kernel)
    shown = [tunnels.health for _ in range(30) if tunnels.run(10, agent=1 - loss, kernel=kernel)]
    assert sum(health.loss for health in shown) / len(shown) == pytest.approx(loss, abs=0.07)
    assert all(health.is_lossy or health.silent for health in shown)
    tunnels.run(35)
    assert tunnels.health.loss == 0 and not tunnels.health.is_lossy


def test_one_lost_probe_speeds_up_probing_for_a_moment(busy):
    while not busy.run(0.05, agent=0):
        pass
    assert len({at for at, _ in busy.run(4)}) > 12 and len(busy.run(10)) < 13
    assert not busy.deaths and 0 < busy.health.loss < 0.1


def test_an_idle_tunnel_gets_no_fast_probes_after_a_loss():
    tunnels = Tunnels()
    tunnels.run(10)
    while not tunnels.run(0.05, agent=0):
        pass
    assert len(tunnels.run(10)) <= 1 + 10 / probe_schedule.ONLY_IDLE_TUNNEL_INTERVAL_S


def test_heavy_loss_that_has_ended_does_not_return_with_a_single_lost_probe():
    tunnels = Tunnels()
    tunnels.run(200, agent=0.5)
    assert tunnels.health.is_lossy
    tunnels.run(60)
    while not tunnels.run(0.05, agent=0):
        pass
    tunnels.run(10)
    assert not tunnels.health.is_lossy


def rarely_probed_tunnel_that_has_just_become_silent():
    tunnels = Tunnels(50)
    tunnels.run(300)
    while not tunnels.health.silent:
        tunnels.run(0.5, agent=0)
    return tunnels


def is_silence_reported(tunnels):
    return any(death.peer == A for _, death in tunnels.deaths)


def test_a_rarely_probed_tunnel_gets_time_for_more_handshakes_before_its_silence_is_reported():
    tunnels = rarely_probed_tunnel_that_has_just_become_silent()
    tunnels.run(tunnel_state.POSTPONED_REPORT_S - 1, agent=0)
    assert not is_silence_reported(tunnels)
    tunnels.run(2, agent=0)
    assert is_silence_reported(tunnels)


@pytest.mark.parametrize("event", [events.ProbeTunnel(A), events.TunnelsInUse(frozenset({A}))], ids=["request", "use"])
def test_a_postponed_report_of_silence_is_made_once_it_is_urgent(event):
    tunnels = rarely_probed_tunnel_that_has_just_become_silent()
    tunnels.feed(event)
    tunnels.run(0.2, agent=0)
    assert is_silence_reported(tunnels)


def test_requests_for_probes_do_not_hasten_a_verdict(busy):
    for _ in range(80):
        busy.feed(events.ProbeTunnel(A))
        busy.run(0.01, agent=0)
    assert not busy.deaths


def test_probes_from_before_the_first_answer_are_no_loss():
    tunnels = Tunnels()
    tunnels.run(10, agent=0)
    tunnels.run(5)
    assert tunnels.health.loss == 0


def test_removed_and_moved_peers_are_forgotten(busy):
    busy.feed(probing.ProbeTargets({A: FIRST + 1}))
    assert busy.health.last_answer is None
    busy.feed(probing.ProbeTargets({}))
    assert busy.health is None and busy.prober.deadline() is None


def test_the_cost_of_probing_silent_peers_does_not_grow_with_the_mesh():
    tunnels = Tunnels(1000)
    first = tunnels.run(1000 / probing.FIRST_PROBES_PER_SECOND_MAX + 1, agent=0)
    assert len({probe.address for _, probe in first}) == 1000
    gaps = [
        later - earlier
        for (earlier, _), (later, _) in pairwise(first[int(probing.FIRST_PROBES_BURST * (1 + RESERVE)) :])
    ]
    assert min(gaps) > 0.99 / probing.FIRST_PROBES_PER_SECOND_MAX
    assert len(tunnels.run(5000, agent=0)) <= 5000 * probe_schedule.PATHLESS_PROBES_PER_SECOND


def test_tunnels_in_use_are_probed_every_second_and_all_others_together_rarely():
    tunnels = Tunnels(200, used=10)
    tunnels.run(400)
    assert 1050 <= len(tunnels.run(100)) <= 1150


@pytest.mark.parametrize("peers", [5, 100])
def test_probes_of_idle_tunnels_are_spread_over_time(peers):
    tunnels = Tunnels(peers)
    tunnels.run(400)
    counts = [len(tunnels.run(40)) for _ in range(20)]
    assert max(counts) <= 2 * 40 * probe_schedule.IDLE_PROBES_PER_SECOND and min(counts) >= 3


@pytest.mark.parametrize(("peers", "interval_s"), [(1, 2), (2, 4), (5, 16), (24, 92)])
def test_an_idle_tunnel_is_probed_more_rarely_in_a_larger_mesh(peers, interval_s):
    tunnels = Tunnels(peers)
    tunnels.run(200)
    assert len(tunnels.run(20 * interval_s)) == pytest.approx(20 * peers, rel=0.1)


def test_silence_of_an_idle_tunnel_is_found_within_two_seconds_while_somebody_watches():
    tunnels = Tunnels(30)
    tunnels.run(120)
    tunnels.feed(probing.Watched())
    tunnels.run(2, agent=0)
    assert len(tunnels.deaths) == 30


@pytest.mark.slow
@pytest.mark.parametrize("peers", [3, 50, 300])
def test_a_sparing_watcher_gets_the_same_few_probes_in_any_mesh_and_does_not_slow_another(peers):
    tunnels = Tunnels(peers)
    tunnels.run(1000)

    def probes_per_s(*rates, pause_s=10):
        count = 0
        for _ in range(0, 800, pause_s):
            for rate in rates:
                tunnels.feed(probing.Watched(rate))
            count += len(tunnels.run(pause_s))
        return count / 800

    sparing, close = probing.SPARING_PROBES_PER_SECOND, probing.WATCHED_PROBES_PER_SECOND
    assert probes_per_s(sparing) == pytest.approx(sparing, rel=0.1)
    assert probes_per_s(sparing, pause_s=16) < 1.2 * sparing
    assert probes_per_s(close, sparing) == pytest.approx(min(close, peers / 0.94), rel=0.1)


def test_invented_hosts_are_hardly_probed_and_delay_no_other_probe():
    tunnels = Tunnels(1100, lineage_of=lambda peer: (UNPROVEN, peer) if peer == A else (UNPROVEN, "mallory", peer))
    assert len(tunnels.run(100, agent=0)) < 20
    for name in (*tunnels.names[500:], *tunnels.names[:500]):
        tunnels.feed(probing.PathSet(name, ENDPOINT))
    times = [at for at, probe in tunnels.run(2, agent=0) if probe.address == FIRST]
    assert times[0] < 100.1 and len(times) >= 3, "it is also repeated as in a small mesh"


def test_a_path_that_is_found_before_its_peer_is_a_target_leads_to_a_prompt_probe():
    tunnels = Tunnels(0, lineage_of=lambda name: (UNPROVEN, name))
    tunnels.feed(probing.PathSet(A, ENDPOINT))
    tunnels.feed(probing.ProbeTargets({f"p{number}": FIRST + number for number in range(30)}))
    (at, probe), *_ = tunnels.run(2)
    assert (at, probe.address) == (probe_schedule.FIRST_PROBE_AFTER_S, FIRST)
