"""Address rings under chaos: no address has two owners, and no peer takes what belongs to another."""

import pytest

from ipam_crdt import Allocate
from tests.simulation.ipam_chaos import run_chaos, run_long, run_lost_transfer
from tests.simulation.ipam_clocks import run_late_return, run_wrong_clock
from tests.simulation.ipam_crowd import Cluster, Crowd, Star
from tests.simulation.ipam_simulator import QUIET_S, IpamSimulator
from tests.toolkit.simulator import each_seed, trace_in_another_process


@each_seed(60)
def test_no_address_has_two_owners_whatever_members_state(seed):
    run_chaos(seed)


@pytest.mark.long
@pytest.mark.slow
@each_seed(30)
def test_absent_peers_keep_addresses_and_those_of_gone_peers_are_reclaimed(seed):
    run_long(seed)


@pytest.mark.slow
@each_seed(30)
def test_one_wrong_clock_costs_no_address_and_all_hosts_name_it(seed):
    run_wrong_clock(seed)


@pytest.mark.parametrize("is_slow", [False, True])
def test_removed_host_that_comes_back_gives_up_its_blocks(*, is_slow):
    run_late_return(0, is_slow=is_slow)


@pytest.mark.slow
def test_block_stays_with_its_receiver_if_no_other_peer_has_heard_of_the_transfer():
    assert run_lost_transfer(0).hosts[-1].owned


@pytest.mark.slow
def test_same_seed_gives_the_same_trace():
    assert run_chaos(3).trace == trace_in_another_process(run_chaos, 3)


@pytest.mark.slow
def test_sixteen_peers_can_use_all_addresses():
    sim = IpamSimulator(host_count=16, universe="10.32.0.0/22")
    for host in sim.hosts:
        sim.start(host)
    sim.run(10.0)
    for number in range(sim.universe.num_addresses - 2):
        sim.feed(sim.hosts[number % len(sim.hosts)], Allocate(f"pod{number}", sim.now + QUIET_S))
        sim.run(0.1)
    sim.settle()
    assert sum(len(host.told) for host in sim.hosts) == sim.universe.num_addresses - 2


@pytest.mark.long
def test_each_peer_that_joins_a_new_mesh_owns_one_range():
    sim = IpamSimulator(host_count=30, universe="10.32.0.0/12")
    for host in sim.hosts:
        sim.start(host)
    sim.run(QUIET_S)
    for host in sim.hosts:
        sim.feed(host, Allocate("weavemesh:host", sim.now + QUIET_S))
        sim.run(1.0)
    sim.settle()
    assert [len(sim.hosts[0].core.owned(host.name)) for host in sim.hosts] == [(256 - 29).bit_count()] + [1] * 29


@pytest.mark.long
def test_thousand_peers_agree_on_one_ring():
    crowd = Crowd(1_000)
    listeners = sorted(crowd.peers)[::50]
    costs = [crowd.tell_all(listener) for listener in listeners]
    first = crowd.peers[listeners[0]]
    assert len(first.owners()) == 1_000
    assert all(crowd.peers[one].owned(owner) == first.owned(owner) for one in listeners for owner in first.owners())
    statements = [*map(len, crowd.statements.values())]
    cost = f"{1e6 * sum(costs) / len(costs):.0f} µs for each statement heard, of {sum(statements) / 1000:.0f} bytes"
    print(cost)  # noqa: T201  # with `pytest -s`


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_thousand_peers_can_join_through_the_first_one():
    star = Star(1_001)
    assert all(peer.allocations() for peer in star.peers.values())
    assert len(next(iter(star.peers.values())).owners()) == 1_001


@pytest.mark.long
@pytest.mark.slow
def test_addresses_suffice_while_nodes_are_replaced():
    """Each node lives for two hours. Together the nodes need a sixth of the range."""
    cluster = Cluster(12)
    for _ in range(60):
        cluster.wait(600.0)
        cluster.replace(cluster.rng.choice(sorted(cluster.peers)))
    assert cluster.short == 0
