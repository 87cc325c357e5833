"""A member floods, invents peers and fills limits. The news of all others still comes through, at a bounded cost.

The limits are made small, so that a few dozen invented peers fill them.
"""

import random
from math import inf
from typing import cast

import pytest

import gossip
from gossip import UNPROVEN, FairBucket, Mesh, PeerName, document_sync, record_store, shares, wanted_documents
from tests.simulation.gossip_liar import Liar
from tests.simulation.gossip_simulator import GossipSimulator
from tests.toolkit.simulator import each_seed
from tests.unit.gossip.fake_signer import fake_verify

USUAL_PEERS, GHOSTS, BURST_US, US_PER_SECOND = 30, 40, 600_000, 20_000
ATTACK_S = 20.0
NEWS_S = 0.8
"""News crosses this mesh in this time without an attack. It is less than the timeout for a requested document."""

FLOODS = (Liar.flood_records, Liar.flood_documents, Liar.flood_unicasts, Liar.forge_unicasts)
FILLS = (Liar.fill_records, Liar.fill_documents)
ATTACKS = (*FLOODS, *FILLS, Liar.flood_strangers, Liar.announce_nothing, Liar.announce_for_others)


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch):
    monkeypatch.setattr(shares, "UNPROVEN_MAX", USUAL_PEERS)
    monkeypatch.setattr(shares, "WORK_BURST_US", BURST_US)
    monkeypatch.setattr(shares, "WORK_US_PER_SECOND", US_PER_SECOND)
    monkeypatch.setattr(record_store, "NON_OWNERS_MAX", 10)
    monkeypatch.setattr(record_store, "NON_OWNERS_BURST", 20)


class Attacked(GossipSimulator):
    """A chain of honest hosts, so that they pass on for each other. The liar has links to the first two.

    The third host is unproven, like the ghosts. The last one joins during the attack, and owns nothing at first.
    """

    def __init__(self, seed, *, ghost_count=GHOSTS):
        self.verified = 0
        self.blamed = set()
        super().__init__(
            seed=seed, host_count=6, delay_s=(0.005, 0.02), discovery=False, has_documents=True, verify=self._count
        )
        *self.owners, self.newcomer, self.liars_host = self.hosts
        self.liar = Liar(self.liars_host.signer, ghost_count=ghost_count)
        self.liar.victims = [host.name for host in self.owners]
        for host in self.owners:
            self.start(host, *([self.hosts[host.index - 1].target] if host.index else []))
        self.start(self.liars_host, self.hosts[0].target, self.hosts[1].target)
        self.run(5)
        for host in self.owners:
            self.unicast(host, self.liars_host, b"hello")

    def lineages(self):
        first = self.hosts[0].name
        yield (first,)
        yield from ((first, host.name) for host in (self.hosts[1], self.hosts[3], self.liars_host))
        yield from ((UNPROVEN, first, host.name) for host in (self.hosts[2], *self.owners[4:]))
        yield from ((UNPROVEN, first, self.liars_host.name, ghost.name) for ghost in self.liar.ghosts)

    def tell_owners(self, host):
        lineages = {PeerName(lineage[-1]): lineage for lineage in self.lineages()}
        self.feed(host, gossip.NameOwners(frozenset(lineages), lineages))

    def build(self, host):
        return cast("Mesh", self.liar) if host is self.liars_host else super().build(host)

    def join(self, host):
        if host is not self.liars_host:
            super().join(host)
            self.tell_owners(host)

    def perform(self, host, output):
        if isinstance(output, gossip.Excess):
            self.blamed.add(output.largest)
        super().perform(host, output)

    def _check_record(self, host, peer):
        if peer != self.liars_host.name:
            super()._check_record(host, peer)

    def _count(self, *signed):
        self.verified += 1
        return fake_verify(*signed)

    def assert_news_comes_through(self, publisher):
        """A longer record and document than before, and a unicast to each other host."""
        text = b"%d " % self.steps + bytes(int(self.now * 100))
        others = [host for host in self.owners if host is not publisher]
        self.describe(publisher, text)
        self.publish_document(publisher, text)
        for other in others:
            self.unicast(publisher, other, text)
        self.run(NEWS_S)
        with self.reporting():
            for other in others:
                view = other.core.peer(publisher.name)
                assert view is not None and view.summary is not None and view.summary.endswith(text), "the record"
                assert other.core.document(publisher.name) == text, "the document"
                assert (publisher.name, text) in other.unicasts, "the unicast"

    def admit_newcomer(self):
        """It asks a distant host for addresses. The others learn that it owns some one after the other."""
        self.start(self.newcomer, self.owners[-1].target)
        self.run(3.0)
        self.unicast(self.newcomer, self.owners[0], b"addresses, please")
        self.run(NEWS_S)
        assert (self.newcomer.name, b"addresses, please") in self.owners[0].unicasts
        self.owners.append(self.newcomer)
        for host in reversed(self.owners):
            self.tell_owners(host)
            self.run(0.2)
        assert all(host.core.document(self.newcomer.name) for host in self.owners), "the document of the newcomer"

    def held_bytes(self, host):
        """Of the ghosts' records, and of their documents."""
        views = (host.core.peer(ghost.name) for ghost in self.liar.ghosts)
        documents = (host.core.document(ghost.name) or b"" for ghost in self.liar.ghosts)
        return sum(len(view.summary or b"") for view in views if view), sum(map(len, documents))


def run_attack(seed, attack):
    sim, rng = Attacked(seed), random.Random(seed)
    sim.liar.attack, sim.verified, began = attack, 0, sim.now
    sim.run(ATTACK_S / 2)
    for publisher in rng.sample(sim.owners, len(sim.owners)):
        sim.run(rng.uniform(0, 1))
        sim.assert_news_comes_through(publisher)
    sim.admit_newcomer()
    sim.run(began + ATTACK_S - sim.now)
    scale = 1 + 4 / USUAL_PEERS
    allowed_us = scale * (1.25 * BURST_US + (sim.now - began) * US_PER_SECOND)
    assert sim.verified * shares.SIGNED_US <= len(sim.owners) * allowed_us
    for host in sim.owners:
        records, documents = sim.held_bytes(host)
        assert 3 * records <= scale * USUAL_PEERS * record_store.USUAL_BYTES
        assert documents <= scale * USUAL_PEERS * document_sync.USUAL_BYTES
    return sim


@pytest.mark.long
@pytest.mark.slow
@each_seed(2)
@pytest.mark.parametrize("attack", ATTACKS)
def test_news_of_others_comes_through_at_a_bounded_cost(seed, attack):
    sim = run_attack(seed, attack)
    honest = {host.name for host in sim.owners}
    assert not [lineage for lineage in sim.blamed if lineage[-1] in honest]
    if attack in (*FLOODS, *FILLS):
        assert any(sim.liars_host.name in lineage for lineage in sim.blamed)


@pytest.mark.long
def test_documents_of_others_come_through_a_flood_while_work_is_scarce(monkeypatch):
    monkeypatch.setattr(shares, "WORK_US_PER_SECOND", US_PER_SECOND / 2)
    run_attack(0, Liar.flood_documents)


def bytes_in(sim, seconds):
    before = sum(host.bytes_sent for host in sim.owners)
    sim.run(seconds)
    return sum(host.bytes_sent for host in sim.owners) - before


@pytest.mark.slow
@pytest.mark.parametrize("attack", [Liar.flood_records, *FILLS])
def test_all_is_as_before_a_minute_after_the_liar_has_left(attack, monkeypatch):
    # Both meshes must send their hashes at the same pace, or the quiet one would be no measure for the answers.
    monkeypatch.setattr(gossip.mesh, "IDLE_AFTER_S", inf)
    quiet = run_attack(0, lambda _: None)
    assert not quiet.blamed
    sim = run_attack(0, attack)
    for it in (quiet, sim):
        it.crash(it.liars_host)
        it.run(60)
    sim.blamed.clear()
    assert bytes_in(sim, 60) <= 6 * bytes_in(quiet, 60), "hashes that stay different are answered rarely"
    assert not sim.blamed
    assert [sim.held_bytes(host)[1] for host in sim.owners] == [0] * len(sim.owners)


@pytest.mark.slow
def test_honest_peers_that_all_came_through_one_meet_no_limit(monkeypatch):
    """The liar plays a thousand usual hosts here, and the limits have their real sizes."""
    monkeypatch.undo()
    sim = Attacked(0, ghost_count=1000)
    sim.liar.publish(sim.liar.ghosts, size=document_sync.USUAL_BYTES)
    sim.run(10)
    for host in sim.owners:
        assert len(host.core.reachable()) == 1004
        assert sim.held_bytes(host)[1] == 1000 * document_sync.USUAL_BYTES
        assert (host.core.counters().hurried, host.core.counters().refused) == (0, 0)
    assert not sim.blamed


# Deliberate bugs: each makes one limit global again.


def work_is_global(patch):
    ready_at = FairBucket.ready_at
    patch.setattr(FairBucket, "ready_at", lambda self, _user, now, count=1: ready_at(self, (), now, count=count))


def work_is_global_and_scarce(patch):
    """Otherwise the budget would recover enough for one document between two batches of requests."""
    work_is_global(patch)
    patch.setattr(shares, "WORK_US_PER_SECOND", US_PER_SECOND / 2)


def first_comer_keeps_room(patch):
    patch.setattr(gossip.FairShare, "_choose_victim", lambda _self, own: own[0])


def early_announcements_are_global(patch):
    announced, origins = wanted_documents.WantedDocuments.announced, set[tuple[int, PeerName]]()

    def within_one_limit(self, link, origin, *rest, **options):
        if len(origins) < 5000:
            origins.add((id(self), origin))
        if (id(self), origin) in origins:
            announced(self, link, origin, *rest, **options)

    patch.setattr(wanted_documents.WantedDocuments, "announced", within_one_limit)


def all_neighbours_are_reliable(patch):
    patch.setattr(wanted_documents.WantedDocuments, "_reliability", lambda *_: 0)


def non_owners_are_all_alike(patch):
    patch.setattr(record_store.RecordStore, "_sponsor_of", lambda *_: None)


def unicasts_count_for_the_stated_source(patch):
    def admits(self, _link, unicast, now, **_):
        has_budget = self._shares.take(self._shares.of(unicast.source), now, work_us=shares.SIGNED_US)
        return has_budget and unicast.payload not in (b"forged", b"hello")

    patch.setattr(gossip.router.Router, "_admits", admits)


@pytest.mark.long
@pytest.mark.parametrize(
    ("put_in", "attack"),
    [
        (work_is_global, Liar.flood_records),
        (work_is_global_and_scarce, Liar.flood_documents),
        (work_is_global, Liar.flood_unicasts),
        (first_comer_keeps_room, Liar.fill_records),
        (first_comer_keeps_room, Liar.fill_documents),
        (early_announcements_are_global, Liar.announce_nothing),
        (all_neighbours_are_reliable, Liar.announce_for_others),
        (non_owners_are_all_alike, Liar.flood_strangers),
        (unicasts_count_for_the_stated_source, Liar.forge_unicasts),
    ],
)
def test_simulator_finds_a_global_limit(monkeypatch, put_in, attack):
    put_in(monkeypatch)
    with pytest.raises(AssertionError, match=r"the record|the document|the unicast|addresses, please"):
        for seed in range(5):
            run_attack(seed, attack)
