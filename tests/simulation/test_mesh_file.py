"""Revisions of the mesh file spread over real gossip, through partitions, crashes and hostile members."""

import random
from functools import partial

import msgspec
import pytest
from msgspec.structs import replace

import gossip
from tests.simulation.gossip_simulator import GossipSimulator
from tests.toolkit.simulator import each_seed
from weavemesh.access.admin.replica import CHANNEL, Replica
from weavemesh.access.admin.revision import Content, Revision
from weavemesh.access.admin.service import LAG_CHECK_INTERVAL_S
from weavemesh.credentials.admin_key import AdminKey, TrustAnchor
from weavemesh.mesh.peers.config_summary import ConfigSummary

KEY, OTHER_KEY = AdminKey(bytes(32)), AdminKey(bytes([1] * 32))
RING = "ring"


class Mesh(GossipSimulator):
    """Honest hosts run a `Replica` as the agent does. The others pass no revision on, and may send anything."""

    def __init__(self, *, seed, host_count, hostile, discovery=True):
        super().__init__(seed=seed, host_count=host_count, discovery=discovery)
        self.honest = [host for host in self.hosts if host.index not in hostile]
        self.signed = [Revision.first(KEY)]
        """All revisions that the operator has signed for this mesh."""
        self.replicas = {}
        self.stored = {host: (None, TrustAnchor(KEY.public)) for host in self.honest}
        """The revision and the anchor on each host's disk."""
        self.stored[self.honest[0]] = self.signed[0], TrustAnchor(KEY.public)

    def build(self, host):
        mesh = super().build(host)
        revision, anchor = self.stored.get(host, (None, None))
        self.replicas[host] = Replica(revision, anchor=anchor)
        mesh.register(CHANNEL, self.replicas[host])
        return mesh

    def join(self, host):
        super().join(host)
        if host in self.honest:
            self.at(self.now + self.rng.uniform(0, 2), partial(self._learn_ring, host), host=host)
            self.repeat(host, LAG_CHECK_INTERVAL_S, self._help_laggard)

    def check(self, host):
        """Leave the invariants of gossip to its own simulations."""

    def deliver(self, host, source, payload, *, is_unicast):  # noqa: ARG002
        if self.replicas[host].receive(payload, sender=(source,), now=self.now):
            self._adopted(host)

    def apply(self, host):
        """Sign the next revision on a host, as the command does."""
        parent, floor = self.replicas[host].revision, self.stored[host][1].revision
        content = Content(policies={f"p{len(self.signed)}": {}})
        self.signed.append(Revision.sign(KEY, content, number=floor + 1, ring_id=RING, parent=parent))
        self._learn_ring(host)
        self.deliver(host, host.name, self.signed[-1].encode(), is_unicast=False)

    def attack(self, host):
        """Let a hostile member send old, changed, foreign and broken revisions, and claim to have the newest."""
        real, evil = self.rng.choice(self.signed), Content(policies={"evil": {}})
        payloads = [
            real.encode(),
            replace(real, number=2**62).encode(),
            replace(real, number=real.number + 100, body=evil.pack()).encode(),
            replace(Revision.sign(OTHER_KEY, evil, number=999, ring_id=RING, parent=None), key=KEY.public).encode(),
            Revision.sign(OTHER_KEY, evil, number=999, ring_id=RING, parent=None).encode(),
            Revision.sign(KEY, evil, number=999, ring_id="another mesh", parent=None).encode(),
            msgspec.msgpack.encode([KEY.public, -1]),
            self.rng.randbytes(50),
        ]
        for payload in self.rng.choices(payloads, k=30):
            self.feed(host, gossip.GossipNews(CHANNEL, payload))

    def all_have(self, revision):
        return all(self.replicas[host].current == revision for host in self.honest)

    def _learn_ring(self, host):
        if self.replicas[host].set_ring(RING):
            self._adopted(host)

    def _adopted(self, host):
        replica, (before, anchor) = self.replicas[host], self.stored[host]
        revision = replica.revision
        assert revision in self.signed, f"{host.name} has adopted a revision that is not this mesh's"
        assert revision.number >= anchor.revision, f"{host.name} has gone below its anchor"
        assert before is None or revision.rank > before.rank, f"{host.name} was rolled back"
        replica.anchor = TrustAnchor(KEY.public, revision.number)
        self.stored[host] = revision, replica.anchor
        self.at(self.now, partial(self.feed, host, gossip.GossipNews(CHANNEL, revision.encode())), host=host)

    def _help_laggard(self, host):
        def claim(other):
            # Hostile members claim to lag, so that they attract the help.
            number, tag = current.rank if (current := self.replicas[other].current) else (0, "")
            return ConfigSummary(admin_key=KEY.public, revision=number, tag=tag)

        claims = {other.name: claim(other) for other in self.hosts if other.name in host.core.reachable()}
        if peer := self.replicas[host].pick_lagging_host(claims, rng=self.rng):
            self.feed(host, gossip.SendUnicast(CHANNEL, peer, self.replicas[host].state()))


def run_history(seed):
    sim = Mesh(seed=seed, host_count=7, hostile={5, 6})
    rng = random.Random(seed)
    with sim.reporting():
        sim.start_all()
        for _ in range(30):
            host, step = (
                rng.choice(sim.honest),
                rng.choice(["apply", "apply", "crash", "lose", "start", "part", "heal"]),
            )
            if step == "apply" and host.is_up:
                sim.apply(host)
            elif step in ("crash", "lose") and host.is_up:
                sim.crash(host, is_silent=rng.random() < 0.5)
                if step == "lose":
                    sim.stored[host] = None, sim.stored[host][1]
            elif step == "part":
                side = rng.sample(sim.hosts, 3)
                sim.part(side, [other for other in sim.hosts if other not in side])
            elif step == "heal":
                sim.heal()
            else:
                sim.start(host, sim.hosts[0].target, sim.hosts[-1].target)
            sim.attack(rng.choice(sim.hosts[5:]))
            sim.run(rng.uniform(0, 3))
        sim.heal()
        sim.start_all()
        # The newest revision may have been lost with its only copy, so the operator applies the file once more.
        sim.apply(max(sim.honest, key=lambda host: sim.stored[host][1]))
        sim.run_until(lambda: sim.all_have(sim.signed[-1]), at_most_s=300)
        assert sim.all_have(sim.signed[-1])


@each_seed(30, at_least=15, quick=3)
def test_hosts_adopt_only_what_the_operator_signed_never_go_back_and_converge(seed):
    run_history(seed)


@each_seed(5)
def test_a_revision_crosses_hosts_that_do_not_pass_it_on(seed):
    sim = Mesh(seed=seed, host_count=5, hostile={1, 3}, discovery=False)
    with sim.reporting():
        for host, previous in zip(sim.hosts, [sim.hosts[1], *sim.hosts], strict=False):
            sim.start(host, previous.target)
        sim.run(10)
        sim.apply(sim.hosts[0])
        sim.run_until(lambda: sim.all_have(sim.signed[-1]), at_most_s=120)
        assert sim.all_have(sim.signed[-1])


BUGS = {
    "no signature check": (Revision, "is_authentic", lambda _: True),
    "any mesh": (
        Replica,
        "_fits",
        lambda self, one: (
            bool(self.anchor) and TrustAnchor(one.key, one.number) >= self.anchor and one.key == self.anchor.key
        ),
    ),
    "no anchor": (
        Replica,
        "_fits",
        lambda self, one: bool(self.anchor) and one.key == self.anchor.key and one.ring_id in ("", RING),
    ),
}


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS)
def test_the_simulation_finds_a_deliberate_bug(bug, monkeypatch):
    monkeypatch.setattr(*BUGS[bug])
    with pytest.raises(AssertionError, match=r"not this mesh's|below its anchor"):
        for seed in range(20):
            run_history(seed)
