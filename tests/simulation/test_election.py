"""Elections under chaos: never more than one ring, and in the end exactly one."""

import random
from functools import partial
from itertools import combinations

import pytest

from ipam_crdt.paxos import Election
from ipam_crdt.votes import Electorate
from tests.simulation.election_simulator import DECIDED_WITHIN_S, ElectionSimulator
from tests.toolkit.simulator import each_seed, trace_in_another_process

CHAOS_S = 12.0


def a_network(seed, rng):
    return ElectionSimulator(
        seed=seed,
        loss=rng.choice([0.0, 0.05, 0.2, 0.4]),
        delay_s=rng.choice([(0.001, 0.01), (0.001, 0.2), (0.05, 1.0)]),
        crash_rate=rng.choice([0.0, 0.0, 0.02, 0.1]),
    )


def harm(sim, rng):
    """Start all hosts at random times, and disturb them for a while."""
    for host in sim.hosts:
        sim.at(rng.uniform(0, 2), partial(sim.start, host))
    for _ in range(rng.randint(5, 40)):
        sim.at(rng.uniform(0.3, CHAOS_S), partial(rng.choice(DEEDS), sim, rng))
    sim.run(CHAOS_S)


def fall(sim, rng):
    host = rng.choice(sim.hosts)
    if host.is_up:
        sim.crash(host)


def rise(sim, rng):
    sim.start(rng.choice(sim.hosts))


def cut(sim, rng):
    sim.cut(rng.choice(sim.hosts), rng.choice(sim.hosts))


def part(sim, rng):
    some = [host for host in sim.hosts if rng.random() < 0.5]
    sim.part(some, [host for host in sim.hosts if host not in some])


def heal(sim, _):
    sim.heal()


DEEDS = (fall, rise, rise, cut, part, part, heal)


def run_chaos(seed):
    """With equal command lines: disturb the hosts, heal a majority or all, and expect one ring on all of them."""
    rng = random.Random(seed)
    sim = a_network(seed, rng)
    number = rng.randint(1, 7)
    by_count = rng.random() < 0.5
    for index in range(number):
        others = tuple(other for other in range(number) if other != index)
        sim.add(Electorate.counted(number) if by_count else Electorate.addressed(number - 1), others)
    for _ in range(rng.choice([0, 0, 1, 2])):
        sim.add(None)
    if rng.random() < 0.3:
        sim.add(Electorate.addressed(1), (0,))  # a new peer that was given one address
    with sim.reporting():
        harm(sim, rng)
        heal_majority(sim, rng, sim.hosts[:number])
        sim.run_until(lambda: not any(host.index < number for host in sim.undecided()), at_most_s=DECIDED_WITHIN_S)
        (decree,) = sim.decrees
        assert {*decree.owners} <= {host.name for host in sim.hosts[:number]}
    return sim


def heal_majority(sim, rng, initial):
    """Heal everything. A minority may stay down."""
    sim.heal()
    sim.loss = sim.crash_rate = 0.0
    down = rng.sample(initial, k=rng.choice([0, (len(initial) - 1) // 2]))
    for host in sim.hosts:
        if host in down and host.is_up:
            sim.crash(host)
        if host not in down:
            sim.start(host)


def run_muddle(seed):
    """With command lines that contradict each other, but do not describe two meshes: never two rings."""
    rng = random.Random(seed)
    sim = a_network(seed, rng)
    lists = a_muddle(rng)
    for targets in lists:
        sim.add(Electorate.addressed(len(targets)), targets)
    with sim.reporting():
        harm(sim, rng)
        heal_majority(sim, rng, sim.hosts)
        sim.run(12.0)
        assert len(sim.decrees) <= 1
    return sim


def a_muddle(rng):
    """The addresses given to each of up to 7 hosts: a chain, a circle, a star, or any lists that do not describe two
    meshes.
    """
    while True:
        number = rng.randint(3, 7)
        kind = rng.choice(["chain", "circle", "star", "short", "random", "random", "random"])
        indexes = range(number)
        lists: list[tuple[int, ...]]
        match kind:
            case "chain":
                lists = [(index + 1,) if index + 1 < number else (index - 1,) for index in indexes]
            case "circle":
                lists = [((index + 1) % number,) for index in indexes]
            case "star":
                lists = [(0,) if index else (1,) for index in indexes]
            case "short":
                lists = [tuple(other for other in indexes if other != index) for index in indexes]
                lists[-1] = (0,)
            case _:
                lists = [
                    tuple(sorted(rng.sample([one for one in indexes if one != index], k=rng.randint(1, number - 1))))
                    for index in indexes
                ]
        if not is_two_meshes(lists):
            return lists


def is_two_meshes(lists):
    """Whether there are two separate groups, each a majority of a list whose members name each other."""
    quorums = []
    for index, targets in enumerate(lists):
        mutual = [one for one in targets if index in lists[one] and len(lists[one]) == len(targets)]
        majority = (1 + len(targets)) // 2 + 1
        quorums += [{*group} for group in combinations([index, *mutual], majority)]
    return any(one.isdisjoint(other) for one, other in combinations(quorums, 2))


@each_seed(25)
def test_initial_peers_create_exactly_one_ring(seed):
    run_chaos(seed)


@each_seed(25)
def test_contradicting_command_lines_create_at_most_one_ring(seed):
    run_muddle(seed)


@pytest.mark.slow
def test_same_seed_gives_the_same_trace():
    assert run_chaos(4).trace == trace_in_another_process(run_chaos, 4)


def settled(*lists):
    """Hosts with these addresses, after a while without disturbance."""
    sim = ElectionSimulator()
    for targets in lists:
        sim.add(Electorate.addressed(len(targets)), targets)
    for host in sim.hosts:
        sim.start(host)
    sim.run(20.0)
    return sim


def test_in_a_chain_only_peers_that_name_each_other_create_a_ring():
    sim = settled((1,), (2,), (3,), (2,))
    assert [decree.owners for decree in sim.decrees] == [("host2", "host3")]
    assert [host.name for host in sim.undecided()] == ["host0", "host1"]


def test_circle_creates_no_ring_and_explains_why():
    sim = settled((1,), (2,), (0,))
    assert sim.decrees == []
    for host in sim.hosts:
        assert "together name" in host.core.explain().sentence


def test_contradicting_groups_that_hear_each_other_create_no_ring():
    sim = settled((1, 2), (0, 2), (3, 0), (2, 0))
    assert sim.decrees == []


def test_majority_does_not_wait_for_a_peer_with_a_shorter_list():
    sim = settled((1, 2), (0, 2), (0,))
    assert len(sim.decrees) == 1
    assert [host.name for host in sim.undecided()] == ["host2"]


def test_two_groups_that_name_only_themselves_create_two_meshes():
    """This is the limit of the rule: the groups look like two meshes that happen to be connected."""
    with pytest.raises(AssertionError, match="a second decree"):
        settled((1,), (0,), (3,), (2,))


def test_more_peers_than_counted_create_no_ring():
    sim = ElectionSimulator()
    for _ in range(4):
        sim.add(Electorate.counted(3))
    for host in sim.hosts:
        sim.start(host)
    sim.run(20.0)
    assert sim.decrees == []
    for host in sim.hosts:
        assert "more than 3 initial hosts" in host.core.explain().sentence


def one_less(electorate):
    return max(electorate.expected // 2, 1)


def keep_no_promise(election, vote):
    """Send promises without storing them first."""
    news, before = election._has_changed, election.vote()
    WRITE(election, vote)
    if before is not None and before.accepted == vote.accepted and before.known == vote.known:
        election._has_changed = news


def choose_our_own(election, _):
    return CHOOSE(election, [])


def count_whoever_expects_as_many(own, votes):
    return [vote for vote in votes if vote.electorate == own.electorate]


def never_wake(_):
    return None


WRITE = Election._write
CHOOSE = Election._choose


@pytest.mark.long
@pytest.mark.parametrize(
    ("place", "mutation", "run"),
    [
        ("ipam_crdt.votes.Electorate.quorum", property(one_less), run_chaos),
        ("ipam_crdt.paxos.Election._write", keep_no_promise, run_chaos),
        ("ipam_crdt.paxos.Election._choose", choose_our_own, run_chaos),
        ("ipam_crdt.paxos.voters", count_whoever_expects_as_many, run_muddle),
        ("ipam_crdt.paxos.Election.deadline", never_wake, run_chaos),
    ],
)
def test_simulator_finds_a_deliberate_bug(place, mutation, run, monkeypatch):
    """Each of these bugs breaks an invariant soon. A check that cannot fail proves nothing."""
    monkeypatch.setattr(place, mutation)
    with pytest.raises(AssertionError):
        for seed in range(200):
            run(seed)
