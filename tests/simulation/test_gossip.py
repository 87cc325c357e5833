"""Gossip under chaos: no peer accepts what was never published, and in the end all agree. Then scenarios and known
bugs.
"""

import random
from functools import partial

import msgspec
import pytest

import gossip
from gossip import Counters, TargetPhase, discovery, document, document_sync, link, record, record_sync, wire
from gossip.discovery import LINKS_WANTED_MIN, links_wanted
from gossip.document import write_document
from gossip.link_trimmer import SPARE_LINKS
from gossip.mesh import decode_snapshot
from gossip.record import RecordBody
from tests.simulation.gossip_simulator import GossipSimulator
from tests.toolkit.simulator import each_seed, trace_in_another_process
from tests.unit.gossip.fake_signer import FakeSigner

CHAOS_S = 20.0
HARMLESS = ("stale", "overtaken", "unroutable", "replayed", "strangers")
"""Counters that may grow because of crashes, cuts and restored backups."""

QUIET_S = 10.0
SETTLED_S = 70.0
"""Two of the longest back-offs, and the silence after which links are closed."""


class FutureBody(RecordBody, frozen=True, omit_defaults=False):
    """The record body of a later release."""

    future: str = "unheard of"


def run_chaos(seed):
    """Start hosts, disturb them for a while, heal everything, and expect all of them to agree."""
    rng = random.Random(seed)
    delay_s = rng.choice([(0.001, 0.01), (0.001, 0.2), (0.05, 0.05)])
    sim = GossipSimulator(seed=seed, host_count=rng.randint(2, 7), delay_s=delay_s, has_documents=True)
    for host in sim.hosts:
        sim.at(rng.uniform(0, 2), partial(start, sim, rng, host))
    for _ in range(rng.randint(5, 40)):
        sim.at(rng.uniform(1, CHAOS_S), partial(disturb, sim, rng))
    sim.run(CHAOS_S)
    sim.heal()
    for host in sim.hosts:
        start(sim, rng, host)
    with sim.reporting():
        sim.run_until(sim.agrees, at_most_s=SETTLED_S)
        assert_settled(sim)
    return sim


def start(sim, rng, host):
    """Start a host with a few targets. The host before it is always one of them, so that the mesh can connect."""
    others = [sim.hosts[host.index - 1].target] if host.index > 0 else []
    others += [rng.choice(sim.hosts).target for _ in range(rng.randint(0, 2))]
    sim.start(host, *dict.fromkeys(others))


def disturb(sim, rng):
    """Do one random thing that can happen to a mesh."""
    one, other = rng.choice(sim.hosts), rng.choice(sim.hosts)
    rng.choice([fall, fall, cut_one, cut_many, heal, freeze, clog, publish, publish])(sim, rng, one, other)


def fall(sim, rng, one, _):
    """Crash a running host, or start a stopped one. Now and then it restarts from a backup without its epoch."""
    if not one.is_up:
        start(sim, rng, one)
        return
    sim.crash(one, is_silent=rng.random() < 0.5)
    if rng.random() < 0.2:
        one.disk, one.epoch, one.has_lost_count = None, 0, True
        start(sim, rng, one)


def cut_one(sim, _, one, other):
    if one is not other:
        sim.cut(one, other)


def cut_many(sim, rng, _one, _other):
    middle = rng.randint(1, len(sim.hosts) - 1)
    sim.part(sim.hosts[:middle], sim.hosts[middle:])


def freeze(sim, rng, one, _):
    sim.freeze(one, rng.choice([0.5, 2.0, 10.0]))


def clog(sim, rng, one, _):
    if one.is_up:
        sim.clog(one, is_clogged=True)
        sim.at(sim.now + rng.uniform(0.1, 5.0), partial(sim.clog, one, is_clogged=False), host=one)


def heal(sim, _, _one, _other):
    sim.heal()


def publish(sim, _, one, other):
    if one.is_up:
        sim.describe(one, b"step %d" % sim.steps)
        sim.say(one, b"word%d" % sim.steps)
        sim.publish_document(one, b"pods of step %d" % sim.steps)
        sim.unicast(one, other, b"to you %d" % sim.steps)


def no_target_waits(sim):
    """Return whether every target was found."""
    views = [view for host in sim.hosts for view in host.core.targets()]
    return all(view.phase in (TargetPhase.LINKED, TargetPhase.REACHED, TargetPhase.OURSELVES) for view in views)


def wait_for_quiet(sim):
    """Let time pass until no link was opened for QUIET_S."""
    for _ in range(10):
        opened = sim.links_opened()
        sim.run(QUIET_S)
        if sim.links_opened() == opened:
            return
    raise AssertionError("links go on being opened")


def assert_settled(sim):
    """All hosts agree, each pair has at most one link, there are no more dials, and unicasts arrive once."""
    sim.run_until(partial(no_target_waits, sim), at_most_s=45)
    wait_for_quiet(sim)
    assert sim.agrees()
    assert len(sim.topologies()) == 1
    for host in sim.hosts:
        peers = [view.peer for view in host.core.links()]
        assert len(peers) == len(set(peers)), "two links to one peer"
        wanted = links_wanted(len(sim.hosts))
        unlinked = [other for other in sim.hosts if other is not host and other.name not in peers]
        assert len(peers) >= wanted or all(len(other.core.links()) >= wanted + SPARE_LINKS for other in unlinked)
        counters = host.core.counters()
        # A host restored from a backup may get a unicast before it knows the source again.
        expected = msgspec.structs.replace(Counters(), **{name: getattr(counters, name) for name in HARMLESS})
        assert counters == expected
    for host in sim.hosts:
        for other in sim.hosts:
            if host is not other:
                sim.unicast(host, other, b"finally")
    sim.run(3.0)
    for host in sim.hosts:
        senders = [source for source, payload in host.unicasts if payload == b"finally"]
        assert len(senders) == len(dict.fromkeys(senders))
        sure = [other.name for other in sim.hosts if other is not host and not other.has_lost_count]
        assert [sender for sender in sure if sender not in senders] == []


@each_seed(30)
def test_all_peers_agree_after_any_disturbance(seed):
    run_chaos(seed)


def test_a_host_with_too_few_links_redials_a_target_that_once_had_no_room():
    run_chaos(110918488)


@pytest.mark.slow
def test_same_seed_gives_the_same_trace():
    assert run_chaos(7).trace == trace_in_another_process(run_chaos, 7)


def test_restarted_peer_remembers_peers_and_targets():
    sim = GossipSimulator(host_count=3)
    sim.start(sim.hosts[0])
    sim.start(sim.hosts[1], sim.hosts[0].target)
    sim.start(sim.hosts[2], sim.hosts[1].target)
    sim.run_until(sim.agrees, at_most_s=5)
    host = sim.hosts[2]
    sim.crash(host)
    for other in sim.hosts[:2]:
        sim.cut(host, other)
    sim.start(host)
    me, *others = host.core.peers()
    assert [view.name for view in others] == sorted(sim.hosts[index].name for index in (0, 1))
    assert me.reachable
    assert [(view.reachable, view.last_heard) for view in others] == [(False, None)] * 2
    assert all(view.summary for view in others)
    assert [view.target for view in host.core.targets()] == [sim.hosts[1].target]
    sim.heal()
    sim.run_until(sim.agrees, at_most_s=10)


@pytest.mark.slow
@pytest.mark.parametrize("host_count", [3, 7, 30])
def test_dead_peer_is_unreachable_for_all_within_five_seconds(host_count):
    sim = GossipSimulator(seed=2, host_count=host_count, delay_s=(0.01, 0.05))
    sim.start_all()
    sim.run_until(sim.agrees, at_most_s=30)
    sim.run(20)
    dead_host = sim.hosts[2]
    sim.crash(dead_host, is_silent=True)

    def is_seen_by_all():
        return all(not host.is_up or dead_host.name not in host.core.reachable() for host in sim.hosts)

    sim.run_until(is_seen_by_all, at_most_s=5, step_s=0.1)
    for host in sim.alive():
        dead = host.core.peer(dead_host.name)
        assert dead is not None
        assert dead.summary, "its record stays"
        assert dead.last_heard is not None


@pytest.mark.slow
def test_busy_hosts_are_not_taken_for_dead():
    sim = GossipSimulator(seed=8, host_count=20, delay_s=(0.01, 0.05))
    rng = random.Random(8)
    sim.start_all()
    sim.run_until(sim.agrees, at_most_s=10)
    sim.run(20)
    for _ in range(1200):
        sim.freeze(rng.choice(sim.hosts), rng.uniform(0.1, 1.5))
        sim.run(0.1)
        for host in sim.hosts:
            assert len(host.core.reachable()) == 19, "a running host is taken for dead"


@pytest.mark.long
def test_hub_ends_up_with_as_few_links_as_any_peer():
    sim = GossipSimulator(seed=9, host_count=70, delay_s=(0.05, 0.05))
    sim.start_all()
    sim.run_until(sim.agrees, at_most_s=60)
    sim.run(60)
    links = [len(host.core.links()) for host in sim.hosts]
    assert min(links) >= links_wanted(70)
    assert max(links) <= links_wanted(70) + SPARE_LINKS
    opened = sim.links_opened()
    sim.run(30)
    assert sim.links_opened() == opened, "no more links are opened"


def lie(sim, liar, rng, invented):
    """Send different invented peers to each neighbour."""
    for number in liar.pipes:
        told = rng.sample(invented, len(invented) // 2)
        for first in range(0, len(told), 500):
            sim.perform(liar, gossip.SendFrame(number, wire.encode(wire.Records(tuple(told[first : first + 500])))))


def bytes_in(sim, seconds):
    """Return the number of bytes that all hosts send in this time."""
    before = sum(host.bytes_sent for host in sim.hosts)
    sim.run(seconds)
    return sum(host.bytes_sent for host in sim.hosts) - before


@pytest.mark.long
@each_seed(2, at_least=2)
def test_invented_peers_cost_little_and_keep_no_new_peer_out(seed):
    sim = GossipSimulator(seed=seed, host_count=9, delay_s=(0.01, 0.05))
    rng = random.Random(seed)
    *owners, newcomer, liar = sim.hosts
    for host in (*owners, liar):
        sim.start(host, *([sim.hosts[0].target] if host.index else []))
    sim.run_until(sim.agrees, at_most_s=20)
    sim.name_owners(*owners)
    sim.run(30)
    quiet = bytes_in(sim, 30)
    for life in range(1, 6):
        signers = [FakeSigner(f"invented {number}") for number in range(3000)]
        invented = [record.seal(signer, life, 1, RecordBody(bytes(500), (liar.name,))) for signer in signers]
        lie(sim, liar, rng, invented)
        sim.run(5)
        assert max(len(host.core.peers()) for host in owners) <= len(sim.hosts) + gossip.record_store.NON_OWNERS_MAX

    sim.start(newcomer, owners[1].target)
    sim.run_until(lambda: newcomer.name in owners[1].core.reachable(), at_most_s=5)
    sim.name_owners(*owners, newcomer)
    honest = {host.name for host in (*owners, newcomer)}
    sim.run_until(
        lambda: all(honest <= {host.name, *host.core.reachable()} for host in (*owners, newcomer)), at_most_s=20
    )
    sim.crash(liar)
    sim.run(120)
    assert len({host.core.fingerprint() for host in (*owners, newcomer)}) == 1
    assert bytes_in(sim, 30) <= 2 * quiet, "the traffic is normal again"


def mesh_with_liar(seed):
    """Hosts with documents that agree, a liar among them that owns addresses, and the others."""
    sim = GossipSimulator(seed=seed, host_count=12, delay_s=(0.01, 0.05), has_documents=True)
    sim.start_all()
    sim.run_until(sim.agrees, at_most_s=30)
    sim.run(20)
    liar = sim.hosts[seed % len(sim.hosts)]
    return sim, liar, [host for host in sim.hosts if host is not liar]


def tell_all(sim, liar, *frames):
    """Send frames to all neighbours of a liar."""
    for number in [*liar.pipes]:
        for frame in frames:
            sim.perform(liar, gossip.SendFrame(number, wire.encode(frame)))


@pytest.mark.slow
@each_seed(3, at_least=2)
def test_liar_cannot_change_or_hold_up_documents_of_others(seed):
    """It always announces newer documents of all others, and sends none, or forged ones."""
    sim, liar, honest = mesh_with_liar(seed)
    rng = random.Random(seed)
    for step in range(20):
        forged = tuple(
            msgspec.structs.replace(write_document(host.signer, 99, step, b"pods"), content=b"lies") for host in honest
        )
        entries = tuple(wire.DigestEntry(it.origin, *it.rank) for it in forged)
        tell_all(sim, liar, wire.DocumentDigest(entries, is_complete=False))
        if step % 4 == 0:
            tell_all(sim, liar, wire.Documents(forged))
        publisher = rng.choice(honest)
        sim.publish_document(publisher, b"pods of step %d" % step)

        def is_known_to_all(publisher=publisher):
            return all(host.core.document(publisher.name) == publisher.documents[-1] for host in honest)

        sim.run_until(is_known_to_all, at_most_s=3.0, step_s=0.1)


@pytest.mark.slow
def test_flood_of_documents_is_limited():
    """An owner of addresses signs large documents as fast as it can."""
    sim, liar, honest = mesh_with_liar(0)
    liar.has_lost_count = True  # its core replaces these documents with its own
    flood_s, sent = 60, sum(host.bytes_sent for host in honest)
    for number in range(10 * flood_s):
        flood = write_document(liar.signer, 99, number, number.to_bytes(2, "big") * (gossip.DOCUMENT_BYTES_MAX // 2))
        liar.documents.append(flood.content)
        entries = (wire.DigestEntry(liar.name, *flood.rank),)
        tell_all(sim, liar, wire.DocumentDigest(entries, is_complete=False), wire.Documents((flood,)))
        sim.run(0.1)
    per_host = (sum(host.bytes_sent for host in honest) - sent) / len(honest)
    allowed = document_sync.ACCEPT_FACTOR * (
        document_sync.WRITE_BYTES_BURST + flood_s * document_sync.WRITE_BYTES_PER_SECOND
    )
    assert per_host <= 1.2 * allowed
    sim.publish_document(honest[0], b"more pods")
    sim.run_until(lambda: all(host.core.document(honest[0].name) == b"more pods" for host in honest), at_most_s=2)


@pytest.mark.slow
def test_peer_cannot_be_surrounded_by_invented_ones():
    """The invented peers have links only to the victim. So it would keep these rather than links to peers with many."""
    sim = GossipSimulator(seed=3, host_count=20, delay_s=(0.01, 0.05))
    victim, *owners = sim.hosts[:6]
    for host in (victim, *owners):
        sim.start(host, victim.target)
    sim.run_until(lambda: all(len(host.core.reachable()) == 5 for host in sim.alive()), at_most_s=20)
    sim.name_owners(victim, *owners)
    sim.has_discovery = False
    for invented in sim.hosts[6:]:
        sim.start(invented, victim.target, owners[0].target)
        sim.run(2)
    sim.run(60)
    honest = {host.name for host in owners}
    assert len(honest.intersection(link.peer for link in victim.core.links())) >= LINKS_WANTED_MIN


def test_later_release_works_with_this_one(monkeypatch):
    """The hosts at the ends of a chain have a release with an additional field in its records."""
    sim = GossipSimulator(seed=10, host_count=4, discovery=False)
    for host in sim.hosts:
        with monkeypatch.context() as patch:
            if host.index in (0, 3):
                patch.setattr(gossip.own_record, "RecordBody", FutureBody)
            sim.start(host, *([sim.hosts[host.index - 1].target] if host.index else []))
    sim.run_until(sim.agrees, at_most_s=10)
    first, *_, last = sim.hosts
    future = [
        record
        for record in decode_snapshot(last.core.snapshot()).records
        if msgspec.msgpack.decode(record.body).get("future") == "unheard of"
    ]
    assert sorted(record.origin for record in future) == sorted((first.name, last.name))
    assert [host.core.counters() for host in sim.hosts] == [Counters()] * 4


@pytest.mark.slow
def test_two_halves_join_after_a_partition():
    sim = GossipSimulator(seed=3, host_count=12)
    sim.start_all()
    sim.run_until(sim.agrees, at_most_s=10)
    sim.part(sim.hosts[:6], sim.hosts[6:])
    sim.run(60)
    sim.say(sim.hosts[1], b"left")
    sim.say(sim.hosts[10], b"right")
    sim.describe(sim.hosts[2], b"changed")
    sim.describe(sim.hosts[9], b"changed too")
    sim.run(120)
    assert not sim.agrees()
    sim.heal()
    sim.run_until(sim.agrees, at_most_s=30)
    assert len(sim.topologies()) == 1


def test_without_discovery_a_chain_stays_a_chain():
    sim = GossipSimulator(seed=4, host_count=6, discovery=False)
    for host in sim.hosts:
        sim.start(host, *([sim.hosts[host.index - 1].target] if host.index else []))
    sim.run_until(sim.agrees, at_most_s=10)
    sim.run(20)
    assert sim.links_opened() == 2 * 5
    first, last = sim.hosts[0], sim.hosts[-1]
    view = first.core.peer(last.name)
    assert view is not None
    assert (view.hops, view.next_hop, view.linked) == (5, sim.hosts[1].name, None)
    sim.unicast(first, last, b"across")
    sim.run(2)
    assert last.unicasts == [(first.name, b"across")]


def test_machines_with_one_identity_send_few_records():
    sim = GossipSimulator(seed=5, host_count=4)
    original, clone, *others = sim.hosts
    clone.signer = original.signer
    clone.said = original.said
    for host in (original, *others):
        sim.start(host, others[0].target)
    sim.start(clone, others[1].target)
    sim.run(5)
    before = [host.frames_sent for host in sim.hosts]
    sim.run(20)
    for host, sent in zip(sim.hosts, before, strict=True):
        assert (host.frames_sent - sent) / 20 < 40, "frames a second"
    assert original.core.counters().overtaken > 0, "the clone is noticed"


@pytest.mark.slow
def test_fifty_peers_need_few_links_and_little_traffic():
    sim = GossipSimulator(seed=6, host_count=50, delay_s=(0.05, 0.05))
    for host in sim.hosts:
        sim.start(host, sim.hosts[max(0, host.index - 1)].target)
    sim.run_until(sim.agrees, at_most_s=10)
    sim.run(20)
    links = [len(host.core.links()) for host in sim.hosts]
    assert min(links) >= 3
    assert max(links) <= 14
    bytes_before = sum(host.bytes_sent for host in sim.hosts)
    opened = sim.links_opened()
    sim.run(10)
    assert (sum(host.bytes_sent for host in sim.hosts) - bytes_before) / 10 / 50 <= 2048, "bytes a second and peer"
    assert sim.links_opened() == opened


@pytest.mark.long
def test_hundred_peers_connect_within_seconds():
    """`tests/bench/gossip_scale.py` does the same with a thousand."""
    sim = GossipSimulator(seed=12, host_count=100, delay_s=(0.05, 0.05))
    rng = random.Random(12)
    hubs = tuple(host.target for host in sim.hosts[:3])
    for host in sim.hosts:
        sim.at(rng.uniform(0, 1), partial(sim.start, host, *hubs))
    sim.run(1)
    sim.run_until(sim.all_reach_all, at_most_s=10)
    received = sum(host.frames_sent for host in sim.hosts) / 100
    assert received <= 200, "frames per peer: each says little while the mesh forms"
    publisher = sim.hosts[50]
    sim.describe(publisher, b"changed")
    sim.run_until(partial(all_have_heard, sim, publisher, b"changed"), at_most_s=3, step_s=0.1)


def all_have_heard(sim, publisher, text):
    views = [host.core.peer(publisher.name) for host in sim.hosts]
    return all(view is not None and view.summary is not None and view.summary.endswith(text) for view in views)


def ignores_rank(patch):
    """An older record replaces a newer one."""
    patch.setattr(record.Record, "rank", property(lambda it: (0, it.version % 3, it.signature[:8])))


def believes_all(patch):
    """A summary that was never published is accepted."""
    original = record.open_body
    patch.setattr(gossip.record_store, "open_body", lambda it: record.RecordBody(b"invented", original(it).links))


def never_pushes(patch):
    patch.setattr(record_sync.RecordSync, "push", lambda *_args, **_options: None)
    patch.setattr(record_sync.RecordSync, "state_hash", lambda *_args: None)


def never_gives_up(patch):
    """A silent link is never closed."""
    patch.setattr(gossip.failure_detector.FailureDetector, "times_out_at", lambda *_args: 1e9)


def never_explores(patch):
    patch.setattr(discovery.Discovery, "choose", lambda *_args, **_options: [])


def keeps_all_links(patch):
    """All links to one peer are kept."""
    patch.setattr(link.LinkTable, "surplus", lambda *_args: [])


def forgets_debts(patch):
    """What a blocked link has missed is never sent, and nothing repairs it."""
    patch.setattr(record_sync.RecordSync, "unblock", lambda *_args: None)
    patch.setattr(record_sync.RecordSync, "state_hash", lambda *_args: None)


def ignores_rank_of_documents(patch):
    """An older document replaces a newer one."""
    patch.setattr(document.Document, "rank", property(lambda it: (0, it.version % 3, it.signature[:8])))


def never_requests_documents(patch):
    patch.setattr(gossip.wanted_documents.WantedDocuments, "_request", lambda *_args: {})


def never_repairs_documents(patch):
    patch.setattr(document_sync.DocumentSync, "hash_received", lambda *_args: None)


@pytest.mark.long
@pytest.mark.parametrize(
    "put_in",
    [
        ignores_rank,
        believes_all,
        never_pushes,
        never_gives_up,
        never_explores,
        keeps_all_links,
        forgets_debts,
        ignores_rank_of_documents,
        never_requests_documents,
        never_repairs_documents,
    ],
)
def test_simulator_finds_a_deliberate_bug(put_in):
    with pytest.MonkeyPatch.context() as patch:
        put_in(patch)
        with pytest.raises(Exception):  # noqa: B017 - any violated invariant
            for seed in range(40):
                run_chaos(seed)
