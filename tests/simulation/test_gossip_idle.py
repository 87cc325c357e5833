"""An idle mesh sends little, and still notices each failure and spreads each change within five seconds."""

from itertools import pairwise

import msgspec
import pytest

from gossip import FrameReceived, SendFrame, wire
from gossip.mesh import IDLE_AFTER_S, IDLE_REPAIR_INTERVAL_S, REPAIR_INTERVAL_S
from tests.simulation.gossip_simulator import GossipSimulator
from tests.toolkit.simulator import each_seed

NOTICED_S = 5


class IdleMesh(GossipSimulator):
    """A mesh in which nothing has changed for a while.

    Its first `proxied` hosts have the short heartbeat, as behind a proxy.
    """

    def __init__(self, seed, host_count=12, *, proxied=0, is_chain=False):
        super().__init__(
            seed=seed, host_count=host_count, delay_s=(0.001, 0.05), discovery=not is_chain, has_documents=True
        )
        self.proxied = self.hosts[:proxied]
        self.sent = []
        """The sender and the type of each frame."""
        self.broken = set()
        if is_chain:
            self.start(self.hosts[0])
            for before, host in pairwise(self.hosts):
                self.start(host, before.target)
        else:
            self.start_all()
        self.run_until(self.agrees, at_most_s=60)
        # The random part puts the next event anywhere between two heartbeats.
        self.run(30 + IDLE_AFTER_S + self.rng.uniform(0, 3))

    def perform(self, host, output):
        if isinstance(output, SendFrame):
            self.sent.append((host, type(wire.decode(output.frame))))
        super().perform(host, output)

    def _send(self, sender, pipe, event):
        if pipe in self.broken:
            return
        is_proxied = sender in self.proxied or pipe.receiver in self.proxied
        if (
            is_proxied
            and isinstance(event, FrameReceived)
            and isinstance(hello := wire.decode(event.frame), wire.Hello)
        ):
            features = tuple(feature for feature in hello.features if feature != wire.DIRECT_FEATURE)
            event = FrameReceived(pipe.ident, wire.encode(msgspec.structs.replace(hello, features=features)))
        super()._send(sender, pipe, event)

    def neighbours(self, host):
        return [pipe.receiver for pipe in host.pipes.values()]

    def break_link(self, one, other):
        """Drop all that the present connection carries, as a NAT does that has forgotten it. New ones still work."""
        for sender, receiver in ((one, other), (other, one)):
            self.broken.update(pipe for pipe in sender.pipes.values() if pipe.receiver is receiver)

    def change_everything(self, host):
        self.describe(host, b"changed")
        self.say(host, b"changed")
        self.publish_document(host, b"changed")

    def have_all_changes_of(self, origin):
        return all(
            host.core.peer(origin.name).summary.endswith(b"changed")
            and b"changed" in host.words.words
            and host.core.document(origin.name) == b"changed"
            for host in self.hosts
        )


@each_seed(5)
@pytest.mark.parametrize(("deaths", "proxied"), [(1, 0), (3, 0), (3, 6)])
def test_all_notice_the_deaths_of_neighbours(seed, deaths, proxied):
    sim = IdleMesh(seed, proxied=proxied)
    first = sim.rng.choice(sim.hosts)
    for host in [first, *sim.neighbours(first)][:deaths]:
        sim.crash(host, is_silent=True)
    sim.run(NOTICED_S)
    dead = {host.name for host in sim.hosts if not host.is_up}
    assert all(dead.isdisjoint(host.core.reachable()) for host in sim.alive())


@each_seed(5)
@pytest.mark.parametrize("is_chain", [False, True])
def test_both_sides_notice_a_partition(seed, is_chain):
    sim = IdleMesh(seed, 8, is_chain=is_chain)
    middle = sim.rng.randint(1, 7)
    sides = sim.hosts[:middle], sim.hosts[middle:]
    sim.part(*sides)
    sim.run(NOTICED_S)
    for side, others in (sides, sides[::-1]):
        assert all({other.name for other in others}.isdisjoint(host.core.reachable()) for host in side)


@each_seed(5)
@pytest.mark.parametrize("working_links", [1, 0])
def test_a_change_does_not_wait_behind_broken_links(seed, working_links):
    sim = IdleMesh(seed)
    origin = sim.rng.choice(sim.hosts)
    for neighbour in sim.neighbours(origin)[working_links:]:
        sim.break_link(origin, neighbour)
    sim.change_everything(origin)
    sim.run(NOTICED_S)
    assert sim.have_all_changes_of(origin)


@each_seed(5)
def test_a_change_crosses_a_chain_whose_link_has_broken(seed):
    sim = IdleMesh(seed, 4, is_chain=True)
    sim.break_link(*sim.hosts[1:3])
    sim.change_everything(sim.hosts[0])
    sim.run(NOTICED_S)
    assert sim.have_all_changes_of(sim.hosts[0])


@pytest.mark.parametrize(("proxied", "interval_s"), [(0, 3.0), (1, 1.75)])
def test_an_idle_link_carries_one_heartbeat_in_its_interval_and_few_hashes(proxied, interval_s):
    sim = IdleMesh(1, 2, proxied=proxied)
    sim.sent.clear()
    sim.run(2 * IDLE_REPAIR_INTERVAL_S)
    kinds = [kind for _, kind in sim.sent]
    assert set(kinds) == {wire.Ping, wire.Pong, wire.StateHash}
    assert kinds.count(wire.Ping) == pytest.approx(2 * IDLE_REPAIR_INTERVAL_S / interval_s, abs=1)
    assert kinds.count(wire.StateHash) <= 4


def test_hosts_with_either_heartbeat_never_suspect_each_other():
    sim = IdleMesh(1, proxied=6)
    sim.sent.clear()
    sim.run(60)
    assert {kind for _, kind in sim.sent} <= {wire.Ping, wire.Pong, wire.StateHash}


def test_a_change_that_nobody_announces_is_repaired_at_the_usual_pace():
    sim = IdleMesh(1, 2)
    sim.hosts[0].words.learn(b"unannounced")
    sim.run_until(sim.agrees, at_most_s=1.5 * REPAIR_INTERVAL_S)
