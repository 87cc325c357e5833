"""Hosts that come and go use up nothing: no addresses, and no room in statements or rings."""

import pytest

from ipam_crdt import Gone, Leave, StatementReceived
from ipam_crdt.wire import GONE_MAX
from tests.simulation.ipam_turnover import LEASE_S, Turnover
from tests.toolkit.simulator import each_seed


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize(("universe", "rounds"), [("10.32.0.0/12", 1_000), ("10.32.0.0/24", 50), ("10.32.0.0/29", 50)])
def test_hosts_that_join_and_leave_change_nothing(universe, rounds):
    mesh = Turnover(universe)
    staying = mesh.first, mesh.join(mesh.first)
    usable = [mesh.peers[name].usable() for name in staying]
    for _ in range(rounds):
        mesh.leave(mesh.join(mesh.rng.choice(staying)))
        assert [mesh.peers[name].usable() for name in staying] == usable
    mesh.wait(10.0)
    mesh.assert_nothing_is_lost()
    assert all(len(mesh.disks[name]) < 700 for name in staying)


@each_seed(6)
def test_nothing_is_lost_if_hosts_join_and_leave_at_the_same_time(seed):
    """Any host may leave, also the first one, the donor of another, and one that has just accepted blocks."""
    mesh = Turnover(("10.32.0.0/12", "10.32.0.0/24")[seed % 2], seed=seed)
    for _ in range(15):
        names = [*mesh.peers]
        leaving = mesh.rng.sample(names, mesh.rng.randrange(len(names)))
        for name in [*leaving, None, None]:
            if len(mesh.peers) < 10:
                mesh.begin_join(mesh.rng.choice([target for target in names if target in mesh.peers]))
            if name is not None:
                mesh.tell(name, Leave())
            mesh.deliver(mesh.rng.randrange(30))
        mesh.wait(12.0, step_s=1.0)
        assert mesh.peers.keys().isdisjoint(leaving)
        mesh.assert_nothing_is_lost()


@pytest.mark.slow
def test_all_hosts_can_be_replaced_again_and_again():
    mesh = Turnover()
    for _ in range(150):
        mesh.join([*mesh.peers][-1])
        if len(mesh.peers) > 4:
            mesh.leave(next(iter(mesh.peers)))
    mesh.assert_nothing_is_lost()
    assert max(len(mesh.statements[name]) for name in mesh.peers) < 1_000


def test_blocks_are_reclaimed_in_time_although_the_host_that_was_joined_has_left():
    mesh = Turnover()
    second = mesh.join(mesh.first)
    third = mesh.join(second)
    mesh.leave(second)
    mesh.wait(10.0)
    mesh.stop(third)
    mesh.tell(mesh.join(mesh.first), Gone(third))
    mesh.wait(2.1 * LEASE_S)
    mesh.assert_nothing_is_lost()


def test_host_stays_removed_if_the_host_that_removed_it_leaves():
    mesh = Turnover()
    _, remover, removed = (mesh.join(mesh.first) for _ in range(3))
    mesh.stop(removed)
    mesh.tell(remover, Gone(removed))
    mesh.leave(remover)
    mesh.wait(2.1 * LEASE_S)
    mesh.assert_nothing_is_lost()


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize(("universe", "count"), [("10.32.0.0/12", 200), ("10.32.0.0/16", 2 * GONE_MAX)])
def test_many_hosts_can_vanish_and_be_removed_at_once(universe, count):
    mesh, vanished = Turnover(universe), []
    second = mesh.join(mesh.first)
    for _ in range(count):
        vanished.append(mesh.join(mesh.first))
        mesh.stop(vanished[-1])
    mesh.tell(second, *map(Gone, vanished))
    mesh.stop(second)
    mesh.start(second, mesh.first)
    mesh.tell(second, *(StatementReceived(*said) for said in mesh.statements.items()))
    assert len(mesh.peers[second].status().gone) == count
    mesh.wait(2.3 * LEASE_S)
    mesh.assert_nothing_is_lost()
    assert len(mesh.statements[mesh.first]) < 2_000

    # Their last statements still claim their blocks.
    late = mesh.join(mesh.first)
    mesh.tell(late, *(StatementReceived(name, mesh.statements[name]) for name in vanished))
    mesh.assert_nothing_is_lost()


def test_host_that_was_away_follows_long_statements_in_any_order():
    mesh = Turnover()
    second, away = mesh.join(mesh.first), mesh.join(mesh.first)
    mesh.stop(away)
    mesh.leave(mesh.first)
    third = mesh.join(second)
    mesh.leave(second)
    for _ in range(50):
        mesh.stop(mesh.join(third))
    mesh.start(away, third)
    mesh.tell(away, *(StatementReceived(*said) for said in reversed(mesh.statements.items())))
    assert mesh.peers[away].state() == mesh.peers[third].state()
