"""Honest peers that all came through one first host, when they are busy together."""

import random

import pytest

from gossip import UNPROVEN, Excess, Lineage, NameOwners, PeerName, shares
from gossip.document_sync import USUAL_BYTES
from gossip.link import LinkTable
from gossip.shares import Shares
from tests.simulation.gossip_simulator import GossipSimulator

RESTART_US = 10_000
"""What the records, the links and the document of one peer cost each other peer if all restart together."""


class Busy(GossipSimulator):
    """All hosts have the same first one as their donor, and records of the usual length."""

    def __init__(self, host_count):
        super().__init__(host_count=host_count, delay_s=(0.002, 0.01), has_documents=True)
        self.excess = []
        self.start_all()
        self.run(20)

    def join(self, host):
        self.describe(host, b"life %d" % host.life + bytes(550))
        self.feed(host, NameOwners(frozenset(self._by_name), through_first(self._by_name)))
        self.publish_document(host, b"pods of life %d" % host.life)

    def perform(self, host, output):
        if isinstance(output, Excess):
            self.excess.append(output)
        super().perform(host, output)


def through_first(names):
    first, *others = map(PeerName, names)
    return {first: (first,)} | {name: (first, name) for name in others}


@pytest.mark.long
def test_too_many_documents_wait_and_nothing_else_is_lost(monkeypatch):
    monkeypatch.setattr(shares, "WORK_BURST_US", 300_000)
    monkeypatch.setattr(shares, "WORK_US_PER_SECOND", 20_000)
    sim, rng = Busy(12), random.Random(1)
    for number in range(1000):
        source, destination = rng.sample(sim.hosts, 2)
        sim.publish_document(source, rng.randbytes(USUAL_BYTES))
        if number % 10 == 0:
            sim.unicast(source, destination, b"%d" % number)
        sim.run(1 / 25)
    sim.run_until(sim.agrees, at_most_s=10)
    assert sum(len(host.unicasts) for host in sim.hosts) == 100
    assert {excess.what for excess in sim.excess} == {"changes of names"}


def work_done(lineages):
    """The part of its work for a restart that each peer may cause, with a 25 % margin, within ten seconds."""
    limits, taken = Shares(LinkTable()), 0
    limits.name_owners(lineages)
    for second in range(10):
        taken += sum(limits.take(lineage, second, work_us=RESTART_US / 8) for lineage in lineages.values())
        if second % 3 == 2:
            limits.review()
    return taken / 10 / len(lineages)


def test_a_thousand_peers_may_restart_together_if_they_are_proven():
    lineages = through_first(f"host{number}" for number in range(1000))
    assert work_done(lineages) == 1
    assert work_done({name: ("first", "donor", name) for name in lineages}) == 1
    assert work_done({name: (UNPROVEN, *lineage) for name, lineage in lineages.items()}) < 0.5


@pytest.mark.parametrize(("donors", "is_overloaded"), [(("first",), True), (("first", "mallory"), False)])
def test_one_member_cannot_make_a_peer_count_as_overloaded(donors: Lineage, *, is_overloaded: bool) -> None:
    limits = Shares(LinkTable())
    for number in range(100):
        limits.take((*donors, f"host{number}"), 0, work_us=shares.WORK_BURST_US / 10)
    limits.review()
    assert limits.is_overloaded == is_overloaded


def test_documents_that_keep_waiting_are_reported_but_a_short_rush_is_not():
    limits, reports = Shares(LinkTable()), []
    for review in range(shares.GENERAL_EXCESS_REVIEWS):
        while limits.has_budget_for_document(("first",), 3 * review, work_us=10_000):
            limits.count_document(("first",), 3 * review, work_us=10_000)
        reports.append(limits.review())
    assert reports.pop() == [Excess(("first",), "changes of names")]
    assert not any(reports) and not limits.review()
