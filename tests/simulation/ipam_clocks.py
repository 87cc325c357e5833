"""Address rings in which the wall clock of one host is wrong: for seconds or for good, also at a start."""

import random
from functools import partial

from ipam_crdt import Allocate, ClockChanged, Gone
from tests.simulation.ipam_chaos import LEASE_S, LyingSimulator, allocate, leave, release
from tests.simulation.ipam_simulator import UNIX_OFFSET, IpamHost, IpamSimulator

HOUR_S, DAY_S, YEAR_S = 3_600, 86_400, 365 * 86_400


def set_clock(sim: IpamSimulator, host: IpamHost, error_s: float) -> None:
    host.clock_error_s = error_s
    sim.feed(host, ClockChanged(UNIX_OFFSET + error_s))


def run_wrong_clock(seed: int) -> IpamSimulator:
    """While the clock is wrong, hosts need addresses, restart, leave, and are declared gone although they come back."""
    rng = random.Random(seed)
    count, liars = rng.randint(2, 5), rng.choice([0, 0, 1])
    sim = LyingSimulator(
        seed=seed, host_count=count, universe="10.32.0.0/25", liars=liars, lease_s=LEASE_S, interval_s=20.0
    )
    sim.false_dates_s, sim.false_leases_s = (0,), (1, LEASE_S)  # otherwise a liar can confirm the wrong clock
    wrong = rng.choice([sim.hosts[0], rng.choice(sim.hosts)])
    error_s = rng.choice([1, 1, -1]) * rng.choice([5 * HOUR_S, 3 * DAY_S, YEAR_S])
    duration_s = rng.choice([8, 60, 3 * LEASE_S])
    with sim.reporting():
        for host in sim.hosts:
            sim.start(host)
            sim.at(20, partial(sim.feed, host, Allocate("weavemesh:host", 60)))
        sim.run(rng.uniform(100, 2 * LEASE_S))
        set_clock(sim, wrong, error_s)
        for _ in range(rng.randint(5, 25)):
            deed = rng.choice([allocate, allocate, allocate, allocate, release, restart, be_removed, leave])
            sim.at(sim.now + rng.uniform(0, duration_s), partial(deed, sim, rng, rng.choice(sim.hosts), wrong))
        for _ in range(30 * liars):
            sim.at(sim.now + rng.uniform(0, duration_s), sim.lie)
        sim.run(duration_s)
        is_corrected = rng.random() < 0.7
        if is_corrected:
            set_clock(sim, wrong, 0)
        sim.run(LEASE_S)
        sim.settle(at_most_s=25 * LEASE_S)
        for host in sim.living() if not liars else ():
            assert_nothing_is_lost(sim, host)
            told = [finding.sentence for finding in host.core.status().findings if not wrong.is_dead or is_corrected]
            subject = "this host" if host is wrong else wrong.name
            is_named = [sentence.startswith(f"the clock of {subject} is about") for sentence in told]
            assert is_named == [True] * (not is_corrected and not wrong.is_dead), f"{host.name} says {told}"
    return sim


def run_late_return(seed: int, *, is_slow: bool = False) -> IpamSimulator:
    """A removed host comes back too late, perhaps with a clock that has stood still meanwhile."""
    sim = IpamSimulator(seed=seed, host_count=3, universe="10.32.0.0/25", lease_s=LEASE_S, interval_s=20.0)
    first, _, late = sim.hosts
    with sim.reporting():
        for host in sim.hosts:
            sim.start(host)
            sim.feed(host, Allocate("weavemesh:host", 200))
        sim.run(200)
        sim.crash(late)
        sim.run(30)
        sim.feed(first, Gone(late.name))
        sim.run(3 * LEASE_S)
        late.clock_error_s = -3 * LEASE_S if is_slow else 0
        late.is_outdated = is_slow  # until it has heard the others, it cannot know
        sim.start(late)
        assert is_slow or not late.core.usable(), "it uses its former blocks"
        sim.settle()
        assert not late.owned
    return sim


def assert_nothing_is_lost(sim: IpamSimulator, host: IpamHost) -> None:
    if sum(other.is_dead for other in sim.hosts) == 0:  # blocks of a host that has left may still be held
        assert host.core.usable() == host.core.owned(host.name), f"{host.name} does not use what it owns"
    assert not host.lost, f"{host.name} has lost addresses"


def restart(sim: IpamSimulator, rng: random.Random, _: IpamHost, wrong: IpamHost) -> None:
    if wrong.is_up and not wrong.is_dead:
        sim.crash(wrong)
        sim.at(sim.now + rng.uniform(0, 5), partial(sim.start, wrong))


def be_removed(sim: IpamSimulator, rng: random.Random, one: IpamHost, wrong: IpamHost) -> None:
    """A host is declared gone, but comes back long before its lease is over."""
    if one.is_up and one is not wrong and sim.silence(one) < 0.05:
        sim.crash(one)
        sim.at(sim.now + 15, partial(sim.feed, wrong, Gone(one.name)))
        sim.at(sim.now + rng.uniform(0.05, 0.3) * LEASE_S, partial(sim.start, one))
