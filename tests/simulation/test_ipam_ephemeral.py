"""Ephemeral hosts are removed without an operator, and a partition still gives no address two users."""

import pytest

import ipam_crdt
from ipam_crdt import Kind
from ipam_crdt.ephemeral import Absences, OwnLease
from tests.simulation.ipam_fleet import LEASE_S, NOTICE_S, Fleet, run_partitions
from tests.simulation.ipam_simulator import UNIX_OFFSET
from tests.toolkit.simulator import each_seed


def fleet_of(*, permanent, ephemeral):
    fleet = Fleet(permanent=permanent, ephemeral=ephemeral)
    for host in fleet.ephemeral:
        fleet.add(host, fleet.permanent[0])
    fleet.run(LEASE_S)
    return fleet


@pytest.mark.parametrize("permanent", [1, 2])
def test_a_vanished_host_is_removed_after_one_lease_and_its_addresses_are_free_after_two(permanent):
    fleet = fleet_of(permanent=permanent, ephemeral=1)
    first, [ephemeral] = fleet.permanent[0], fleet.ephemeral
    blocks = fleet.mask(ephemeral.core.usable())
    fleet.vanish(ephemeral)
    fleet.run(0.7 * LEASE_S)
    assert not first.core.is_gone(ephemeral.name)
    fleet.run(0.3 * LEASE_S)
    assert all(host.core.is_gone(ephemeral.name) for host in fleet.permanent)
    fleet.run(0.7 * LEASE_S)
    assert not blocks & fleet.in_use(first)
    fleet.run(0.5 * LEASE_S)
    assert blocks & fleet.in_use(first) == blocks


def test_a_host_whose_pods_are_known_to_run_keeps_its_addresses_until_a_lease_after_that():
    fleet = fleet_of(permanent=1, ephemeral=1)
    [permanent], [ephemeral] = fleet.permanent, fleet.ephemeral
    fleet.vanish(ephemeral)
    permanent.core.set_running([ephemeral.name], fleet.now)
    fleet.run(5 * LEASE_S)
    assert not permanent.core.is_gone(ephemeral.name)
    permanent.core.set_running([], fleet.now)
    fleet.run(0.9 * LEASE_S)
    assert permanent.core.owned(ephemeral.name)
    fleet.run(0.3 * LEASE_S)
    assert not permanent.core.owned(ephemeral.name)


def test_an_operator_can_remove_a_host_whose_pods_are_known_to_run():
    fleet = fleet_of(permanent=1, ephemeral=1)
    [permanent], [ephemeral] = fleet.permanent, fleet.ephemeral
    fleet.vanish(ephemeral)
    permanent.core.set_running([ephemeral.name], fleet.now)
    fleet.feed(permanent, ipam_crdt.Gone(ephemeral.name))
    fleet.run(2 * LEASE_S)
    assert not permanent.core.owned(ephemeral.name)


def test_hosts_that_reach_only_each_other_stop_and_later_rejoin_with_new_addresses():
    fleet = fleet_of(permanent=1, ephemeral=2)
    one, other = fleet.ephemeral
    address = fleet.allocate(one, "web")
    fleet.split(one, other)
    fleet.run(0.9 * LEASE_S)
    assert not one.core.unusable()
    fleet.run(0.1 * LEASE_S + 2 * NOTICE_S)
    assert one.core.unusable() == {"host", "web"} and other.core.is_expired
    fleet.feed(one, ipam_crdt.Allocate("late", fleet.now + 1))
    assert [waiting.reason.kind for waiting in one.core.status().pending] == [Kind.LEASE_EXPIRED]
    fleet.run(2 * LEASE_S)
    fleet.feed(fleet.permanent[0], ipam_crdt.Claim("printer", address, fleet.now + 1))
    fleet.heal()
    assert fleet.allocate(one, "host")
    assert one.core.unusable() == {"web"} and one.core.address_of("web") == address
    assert [finding.kind for finding in one.core.status().findings] == [Kind.LOSS]
    assert fleet.allocate(one, "web") and not one.core.unusable()


def test_a_host_that_returns_before_the_takeover_keeps_its_addresses():
    fleet = fleet_of(permanent=1, ephemeral=1)
    [ephemeral] = fleet.ephemeral
    blocks = ephemeral.core.usable()
    fleet.split(ephemeral)
    fleet.run_until(lambda: ephemeral.core.is_expired, at_most_s=2 * LEASE_S)
    fleet.heal()
    fleet.run(3 * LEASE_S)
    assert ephemeral.core.usable() == blocks and not ephemeral.core.unusable()


def test_a_restart_does_not_extend_the_lease():
    fleet = fleet_of(permanent=1, ephemeral=1)
    [ephemeral] = fleet.ephemeral
    fleet.split(ephemeral)
    for _ in range(3):
        fleet.run(0.4 * LEASE_S)
        fleet.crash(ephemeral)
        fleet.start(ephemeral)
    assert ephemeral.core.is_expired


@pytest.mark.parametrize("ident", ["host", "new pod"])
def test_a_request_gets_no_address_if_the_lease_has_ended_since_the_last_tick(ident):
    fleet = fleet_of(permanent=1, ephemeral=1)
    [ephemeral] = fleet.ephemeral
    fleet.split(ephemeral)
    fleet.run(0.5 * LEASE_S)
    later = fleet.now + LEASE_S
    ephemeral.core.receive(ipam_crdt.Allocate(ident, later + 60), later)
    assert not any(isinstance(output, ipam_crdt.Allocated) for output in ephemeral.core.outputs())


def test_a_route_that_exists_only_for_a_moment_does_not_extend_the_lease():
    fleet = fleet_of(permanent=1, ephemeral=1)
    [permanent], [ephemeral] = fleet.permanent, fleet.ephemeral
    fleet.split(ephemeral)
    for _ in range(6):
        fleet.run(0.4 * LEASE_S)
        fleet.feed(ephemeral, ipam_crdt.PeersReachable((permanent.name,)))
        fleet.feed(ephemeral, ipam_crdt.PeersReachable(()))
    assert ephemeral.core.is_expired


def test_a_host_that_wakes_up_after_its_lease_stops_although_its_peers_still_seem_reachable():
    fleet = fleet_of(permanent=1, ephemeral=1)
    [ephemeral] = fleet.ephemeral
    fleet.feed(ephemeral, ipam_crdt.ClockChanged(UNIX_OFFSET + 2 * LEASE_S))
    assert ephemeral.core.is_expired


def test_a_host_beside_another_permanent_one_keeps_its_addresses_in_a_partition():
    fleet = fleet_of(permanent=2, ephemeral=1)
    (first, second), [ephemeral] = fleet.permanent, fleet.ephemeral
    blocks = ephemeral.core.usable()
    fleet.split(second, ephemeral)
    fleet.run(3 * LEASE_S)
    assert ephemeral.core.usable() == first.core.owned(ephemeral.name) == blocks
    assert first.core.status().awaited == (second.name,)


def test_removing_a_dead_permanent_host_frees_the_addresses_that_waited_for_it():
    fleet = fleet_of(permanent=2, ephemeral=1)
    (first, second), [ephemeral] = fleet.permanent, fleet.ephemeral
    blocks = fleet.mask(ephemeral.core.usable())
    fleet.vanish(second)
    fleet.vanish(ephemeral)
    fleet.run(3 * LEASE_S)
    fleet.feed(first, ipam_crdt.Gone(second.name))
    fleet.run(2 * LEASE_S)
    assert blocks & fleet.in_use(first) == blocks and not first.core.status().awaited


def test_hosts_that_join_through_an_ephemeral_one_depend_only_on_permanent_ones():
    fleet = Fleet(permanent=1, ephemeral=3)
    [first], (one, other, late) = fleet.permanent, fleet.ephemeral
    fleet.add(one, first)
    blocks = one.core.usable()
    late.is_ephemeral = False
    for host in (other, late):
        fleet.add(host, one)
    fleet.run(LEASE_S)
    assert one.core.usable() == blocks
    assert [fleet.successors(host) for host in (other, late, first)] == [(first.name,), (first.name,), (late.name,)]


@pytest.mark.parametrize("outage_s", [0, 2 * LEASE_S])
def test_the_only_permanent_host_can_be_replaced(outage_s):
    fleet = Fleet(permanent=1, ephemeral=3)
    [first], (one, other, rebuilt) = fleet.permanent, fleet.ephemeral
    for host in (one, other):
        fleet.add(host, first)
    fleet.vanish(first)
    fleet.run(outage_s)
    rebuilt.is_ephemeral = False
    fleet.joins[rebuilt] = one
    fleet.start(rebuilt)
    assert not fleet.allocate(rebuilt, "host")
    fleet.feed(rebuilt, ipam_crdt.Gone(first.name))
    assert fleet.allocate(rebuilt, "host")
    fleet.run(2 * LEASE_S)
    assert not one.core.unusable() and not other.core.unusable()
    assert fleet.successors(other) == (rebuilt.name,)


def test_a_leaving_host_gives_its_blocks_to_a_permanent_one():
    fleet = fleet_of(permanent=2, ephemeral=1)
    (first, second), [ephemeral] = fleet.permanent, fleet.ephemeral
    fleet.feed(first, ipam_crdt.Leave())
    fleet.run_until(lambda: first.core.has_handed_over, at_most_s=30)
    fleet.feed(ephemeral, ipam_crdt.Leave())
    fleet.run_until(lambda: ephemeral.core.has_handed_over, at_most_s=30)
    assert second.core.usable() == (fleet.universe,)


@pytest.mark.parametrize("life_s", [1, NOTICE_S])
@pytest.mark.parametrize("count", [8, pytest.param(200, marks=[pytest.mark.slow, pytest.mark.long])])
def test_hosts_that_come_and_vanish_change_nothing(count, life_s):
    fleet = Fleet(permanent=2, ephemeral=count, universe="10.32.0.0/16")
    before = [host.core.usable() for host in fleet.permanent]
    for host in fleet.ephemeral:
        fleet.add(host, fleet.rng.choice(fleet.permanent))
        fleet.run(life_s)
        fleet.vanish(host)
    fleet.run(3 * LEASE_S)
    assert [host.core.usable() for host in fleet.permanent] == before
    assert all(len(host.statement) < 200 and len(host.core.owners()) == 2 for host in fleet.permanent)


@pytest.mark.slow
@each_seed(10)
def test_no_partition_gives_an_address_two_users(seed):
    run_partitions(seed)


def ignore_missing_hosts(*_, **__):
    """The successor trusts its own view."""


def never_expire(lease):
    lease._connected_at = 0.0


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("bug", [(Absences, "review", ignore_missing_hosts), (OwnLease, "update", never_expire)])
def test_the_simulation_fails_without_either_rule(monkeypatch, bug):
    monkeypatch.setattr(*bug)
    with pytest.raises(AssertionError, match="both use"):
        for seed in range(12):
            run_partitions(seed)
