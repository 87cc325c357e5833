"""Tests how much churn the shared limits carry, and whom they blame for more."""

import random
from collections import Counter
from ipaddress import IPv4Address
from itertools import cycle

import pytest

from gossip import UNPROVEN, Excess, shares
from gossip.document_sync import USUAL_BYTES
from gossip.link import LinkTable
from gossip.mesh import REPAIR_INTERVAL_S
from gossip.shares import FETCHED_BYTES_PER_SECOND, FRAME_US, SIGNED_US, MemoryLimit, Shares
from tests.toolkit.busy_workload import Pods
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.versions import Versions
from weavemesh.mesh.limits.link_budget import COST_PER_FRAME, NETWORK_COST_PER_S

FIRST, DONOR, MALLORY = ("first",), ("first", "donor"), ("first", "mallory")
WHOLE_MESH = ()


@pytest.fixture(autouse=True)
def _small_bursts(monkeypatch):
    """The real bursts would hide for minutes that a rate is too high."""
    monkeypatch.setattr(shares, "WORK_BURST_US", 100_000)
    monkeypatch.setattr(shares, "FETCHED_BYTES_BURST", 400_000)
    monkeypatch.setattr(shares, "GENERAL_EXCESS_REVIEWS", 3)


def hosts_of(donor, count):
    return [(*donor, f"{donor[-1]}-{number}") for number in range(count)]


def limits_for(hosts):
    limits = Shares(LinkTable())
    limits.name_owners({lineage[-1]: lineage for lineage in (FIRST, DONOR, MALLORY, *hosts)})
    return limits


def churn(limits, publishers, *, per_second, work_us=20_000, size_bytes=2000, reviews=4):
    """Let hosts take turns to offer documents, which one neighbour forwards.

    Return how many of each host were postponed, and who was blamed.
    """
    postponed, blamed, turns = Counter(), set(), cycle(random.Random(1).sample(publishers, len(publishers)))
    per_review = round(per_second * REPAIR_INTERVAL_S)
    for number in range(1, reviews * per_review + 1):
        now, publisher = number / per_second, next(turns)
        assert limits.take(DONOR, now, work_us=2 * FRAME_US)
        if limits.has_budget_for_document(publisher, now, work_us=work_us):
            limits.spend(publisher, now, work_us=work_us)
            limits.count_document(publisher, now, work_us=work_us, size_bytes=size_bytes)
        else:
            postponed[publisher] += 1
        if number % per_review == 0:
            blamed |= {excess.largest for excess in limits.review()}
    return postponed, blamed


def two_versions():
    """Return the documents of a host before and after it starts its 51st pod."""
    pods = Pods(random.Random(1))
    entries = [pods.new(IPv4Address("10.32.0.1") + number) for number in range(51)]
    return document.encode(entries[:-1])[0], document.encode(entries)[0]


@pytest.mark.parametrize(("donor", "count"), [(FIRST, 200), (DONOR, 200), (DONOR, 500), (DONOR, 1000)])
def test_a_hundred_pods_may_start_or_stop_each_second(donor, count):
    before, after = two_versions()
    versions = Versions()
    versions.accept("host", before)
    work_us = SIGNED_US + versions.assess("host", after)[1]
    hosts = hosts_of(donor, count)
    postponed, blamed = churn(limits_for(hosts), hosts, per_second=100, work_us=work_us, size_bytes=len(after))
    assert not postponed and not blamed


@pytest.mark.parametrize(
    "hosts",
    [hosts_of(FIRST, 200), hosts_of(DONOR, 200), hosts_of(DONOR, 120) + hosts_of(FIRST, 80)],
    ids=["all through the founder", "all through one donor", "most through one donor"],
)
def test_no_host_is_blamed_if_the_whole_mesh_changes_too_much(hosts):
    postponed, blamed = churn(limits_for(hosts), hosts, per_second=30)
    assert postponed
    assert blamed == {WHOLE_MESH}


@pytest.mark.parametrize("flooder", [FIRST, DONOR, MALLORY, (*DONOR, "donor-7")])
def test_host_that_floods_is_blamed_whatever_hosts_came_through_it(flooder):
    _, blamed = churn(limits_for(hosts_of(DONOR, 200)), [flooder], per_second=30)
    assert blamed == {flooder}


@pytest.mark.parametrize(("member", "count"), [(MALLORY, 100), ((UNPROVEN, *MALLORY), 1000)])
def test_member_that_floods_through_sybil_hosts_is_blamed_and_gets_no_extra_budget(member, count):
    honest, sybils = hosts_of(DONOR, 200), hosts_of(member, count)
    limits = limits_for(honest + sybils)
    postponed, blamed = churn(limits, sybils, per_second=10, reviews=6)
    assert blamed == {member}
    assert postponed.total() > 90, "the extra budget would carry all 180"
    assert limits.has_budget_for_document(honest[0], 6 * REPAIR_INTERVAL_S, work_us=2000)


def test_large_documents_are_fetched_no_faster_than_one_link_may_deliver_them():
    hosts, size_bytes = hosts_of(DONOR, 200), 40_000
    postponed, blamed = churn(limits_for(hosts), hosts, per_second=25, work_us=1000, size_bytes=size_bytes)
    fetched_per_s = (300 - postponed.total()) * size_bytes / 12
    assert FETCHED_BYTES_PER_SECOND <= fetched_per_s < NETWORK_COST_PER_S - 30 * COST_PER_FRAME
    assert blamed == {WHOLE_MESH}


def store(hosts, publishers, weight):
    """Return the hosts whose documents were evicted, and the reports."""
    limits = limits_for(hosts)
    memory = MemoryLimit(limits, what="names", usual_bytes=USUAL_BYTES)
    evicted = [peer for lineage in publishers for peer in memory.put(lineage[-1], (1, 1, b""), weight)]
    return evicted, limits.review()


@pytest.mark.parametrize("donor", [DONOR, (UNPROVEN, *DONOR)], ids=["proven", "just after joining"])
def test_documents_of_a_thousand_hosts_with_fifty_pods_fit(donor):
    hosts = hosts_of(donor, 1000)
    assert store(hosts, hosts, document.weight(two_versions()[1])) == ([], [])


def test_full_memory_is_blamed_only_on_a_lineage_that_uses_too_much_for_its_size():
    honest, sybils = hosts_of(DONOR, 100), hosts_of(MALLORY, 50)
    assert store(honest, honest, 65_000)[1] == [Excess(WHOLE_MESH, "names")]
    assert store(honest + sybils, sybils, 130_000)[1] == [Excess(MALLORY, "names")]
