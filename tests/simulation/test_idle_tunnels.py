"""A first connection finds a way although its idle tunnel has broken, and watching for that causes no storm."""

import pytest

from tests.simulation.path_simulator import DIRECT, PathSimulator
from tests.toolkit.simulator import each_seed
from weavemesh.mesh.connectivity import events, timing
from weavemesh.mesh.connectivity.probing import probe_schedule

HOSTS = 4
CONNECTED_S_MAX = 5.0
each_client = pytest.mark.parametrize("is_client_first", [True, False], ids=["controlling end", "other end"])


@pytest.fixture(autouse=True)
def _as_among_25_hosts(monkeypatch):
    """Give a small mesh the intervals of one with 25 hosts, which takes 50 times as long to simulate."""
    monkeypatch.setattr(probe_schedule, "IDLE_PROBES_PER_SECOND", probe_schedule.IDLE_PROBES_PER_SECOND * 2 / 23)
    monkeypatch.setattr(timing, "IDLE_DELAY_S_PER_PEER", timing.IDLE_DELAY_S_PER_PEER * 24 / 3)


def idle_mesh(seed, *, is_client_first=True, nat="none"):
    sim = PathSimulator(seed=seed, kinds=["none", "none", nat, nat], streams=True, counts_bytes=True)
    sim.is_busy = lambda *_: False
    for host in sim.hosts:
        sim.start(host)
    sim.run(sim.rng.uniform(100, 200))
    ends = sim.hosts[2:]
    return sim, *(ends if is_client_first else reversed(ends))


def expire_session(one, other):
    for host, peer in ((one, other), (other, one)):
        host.device[peer.name].session -= 1000


FAULTS = {
    "both directions": lambda sim, client, server: sim.part([client], [server]),
    "the way there": lambda sim, client, server: sim.cut(client, server),
    "the way back": lambda sim, client, server: sim.cut(server, client),
}


@pytest.mark.parametrize("has_session", [True, False], ids=["session", "no session"])
@pytest.mark.parametrize("fault", FAULTS)
@each_client
@each_seed(5, quick=1)
def test_a_first_connection_gets_around_a_silent_cut(fault, has_session, is_client_first, seed):
    sim, client, server = idle_mesh(seed, is_client_first=is_client_first)
    FAULTS[fault](sim, client, server)
    if not has_session:
        expire_session(client, server)
    sim.run(sim.rng.uniform(0, 10))
    assert sim.connect_s(client, server) < CONNECTED_S_MAX


@each_client
@each_seed(5, quick=1)
def test_a_connection_that_waits_for_the_handshake_of_a_probe_gets_around_a_cut(is_client_first, seed):
    """No counter shows such a connection."""
    sim, client, server = idle_mesh(seed, is_client_first=is_client_first)

    def drops(origin, target, _, packet):
        # The server's own probes must not find the cut first.
        if origin is client and target is server and packet.kind == "probe" and not sim.cuts:
            sim.part([client], [server])
            expire_session(client, server)
            return True
        return False

    sim.drops = drops
    sim.run_until(lambda: sim.cuts, at_most_s=120, step_s=0.05)
    assert sim.connect_s(client, server) < CONNECTED_S_MAX


@each_client
@each_seed(5, quick=1)
def test_a_single_datagram_repairs_the_tunnel_before_a_dns_client_repeats_it(is_client_first, seed):
    sim, client, server = idle_mesh(seed, is_client_first=is_client_first)
    sim.part([client], [server])
    sim.run(1)
    sim.send_datagram(client, server)
    sim.run(4)
    assert sim.packets_pass(client, server) and sim.packets_pass(server, client)


@pytest.mark.parametrize("fault", ["its relay", "all UDP"])
@each_client
@each_seed(5, quick=1)
def test_a_first_packet_makes_another_relay_or_tcp_take_over(fault, is_client_first, seed):
    sim, client, server = idle_mesh(
        seed, is_client_first=is_client_first, nat="symmetric" if fault == "its relay" else "none"
    )
    others = [host for host in sim.hosts if host is not client]
    sim.part([client], [sim.by_name[sim.via(client, server)]] if fault == "its relay" else others)
    sim.run(1)
    sim.send_datagram(client, server)
    sim.run(CONNECTED_S_MAX)
    assert sim.packets_pass(client, server) and sim.packets_pass(server, client)


@pytest.mark.parametrize("has_traffic", [True, False], ids=["a packet", "only a probe"])
@each_client
@each_seed(5, quick=1)
def test_only_traffic_hastens_the_stream_between_hosts_without_a_control_link(has_traffic, is_client_first, seed):
    """Otherwise all peers of a host that has lost UDP would dial it at once."""
    sim, client, server = idle_mesh(seed, is_client_first=is_client_first)
    pair = frozenset((client.index, server.index))
    sim.missing_links = {pair}
    # By chance, a relay over TCP could come first.
    for host in sim.hosts:
        host.forwards = False
    sim.update_peers(client)
    sim.update_peers(server)
    sim.part([server], [host for host in sim.hosts if host is not server])
    sim.run(1)
    if has_traffic:
        sim.send_datagram(client, server)
    else:
        sim.feed(client, events.TrafficUnanswered(server.name, is_only_handshake=True))
    sim.run_until(lambda: sim.via(client, server) is None, at_most_s=3, step_s=0.05)
    sim.run(timing.STREAM_AFTER_S + 0.5)
    assert (pair in sim.streams) == has_traffic
    sim.run(CONNECTED_S_MAX)
    assert sim.packets_pass(client, server) and sim.packets_pass(server, client)


@each_client
@each_seed(5, quick=1)
def test_a_firewall_that_has_forgotten_a_tunnel_is_reopened_and_then_kept_open(is_client_first, seed):
    sim, client, server = idle_mesh(seed, is_client_first=is_client_first)
    sim.run_until(lambda: sim.now > client.core.prober.health(server.name).last_answer + 60, at_most_s=200)
    server.forgets_after_s = 60
    assert sim.connect_s(client, server) < CONNECTED_S_MAX
    # The server's check opens its firewall, so the connection can succeed just before the client's check is answered.
    sim.run(0.2)
    assert sim.via(client, server) == DIRECT
    for _ in range(60):
        sim.run(5)
        assert sim.packets_pass(client, server)


@each_seed(5, quick=1)
def test_open_hosts_get_neither_more_probes_nor_more_keepalives(seed):
    sim, *_ = idle_mesh(seed)
    sim.run(100)
    sim.counts.clear()
    start = sim.now
    sim.run(920)
    tunnel_ends = HOSTS * (HOSTS - 1)
    # Each end probes every 92 s or so, and now and then tries a larger MTU.
    assert sim.counts["probes"] <= 12 * tunnel_ends
    assert sum(when > start for host in sim.hosts for when in host.checks) <= 3 * tunnel_ends
    assert sim.counts["signals"] == 0


@pytest.mark.parametrize("peers", [3, 1000])
def test_one_way_traffic_causes_a_bounded_number_of_probes(peers, monkeypatch):
    rate = probe_schedule.ON_DEMAND_PROBES_PER_SECOND
    monkeypatch.setattr(probe_schedule, "ON_DEMAND_PROBES_PER_SECOND", rate * 3 / peers)
    sim, client, server = idle_mesh(0)
    sim.counts.clear()
    for _ in range(1000):
        sim.send_datagram(client, server)
        sim.run(0.2)
    regular_probes = 3 * HOSTS * (HOSTS - 1)
    assert sim.counts["probes"] <= regular_probes + 200 * min(0.5, rate / peers) + 1
    assert sim.counts["signals"] == sim.counts["path changes"] == 0
