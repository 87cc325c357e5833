"""Tests small updates that would be expensive to process, or that an attacker could get charged to an honest peer."""

import random
from itertools import count

import pytest

import gossip
from gossip import NO_ADDRESSES, UNPROVEN, LinkId, Mesh, MeshOptions, Reason, wire
from gossip.document import write_document
from gossip.record import RecordBody, seal
from gossip.topology import Topology
from gossip.unicast import write_unicast
from tests.unit.gossip.fake_signer import FakeSigner, fake_verify

ME, FIRST, ANNE, MALLORY = map(FakeSigner, ("me", "first", "anne", "mallory"))
GHOSTS = [FakeSigner(f"ghost {number}") for number in range(1000)]
TO_ANNE, TO_MALLORY = LinkId(1), LinkId(2)


class Observer:
    """A `Mesh` with a link to anne. Anne has a link to mallory, behind whom Sybil peers form a chain."""

    def __init__(self):
        self.now = 0.0
        self.outputs = []
        self._versions = count(1)
        self.mesh = Mesh(
            signer=ME,
            verify=fake_verify,
            is_member=lambda *_: True,
            epoch=1,
            options=MeshOptions(dial_addresses=lambda *_: ()),
            rng=random.Random(1),
            snapshot=None,
            now=self.now,
        )
        self.name_owners([ME, ANNE, MALLORY], GHOSTS)
        self.link(TO_ANNE, ANNE)
        self.publish(ANNE, ME, MALLORY)
        self.publish(MALLORY, ANNE, GHOSTS[0])
        chain = [MALLORY, *GHOSTS]
        self.say(wire.Records(tuple(self.record(it, MALLORY, *chain[at : at + 3]) for at, it in enumerate(GHOSTS))))
        self.outputs.clear()

    def feed(self, event):
        self.mesh.receive(event, self.now)
        self.outputs += self.mesh.outputs()

    def name_owners(self, proven, unproven):
        lineages = {it.name: (FIRST.name, it.name) for it in proven}
        lineages |= {it.name: (UNPROVEN, FIRST.name, MALLORY.name, it.name) for it in unproven}
        self.feed(gossip.NameOwners(frozenset(lineages), lineages))

    def link(self, link, peer):
        self.feed(gossip.LinkOpened(link, peer.name, f"192.0.2.{link}:1", outbound=False, target=None))
        self.say(wire.Hello(1, 1, 1, 1), link)

    def say(self, frame, link=TO_ANNE):
        self.feed(gossip.FrameReceived(link, wire.encode(frame)))

    def record(self, signer, *links):
        return seal(signer, 1, next(self._versions), RecordBody(b"", tuple(it.name for it in links)))

    def publish(self, signer, *links):
        self.say(wire.Records((self.record(signer, *links),)))

    def run(self, seconds, each_second=lambda _: None):
        for second in range(seconds):
            each_second(second)
            for _ in range(10):
                self.now += 0.1
                self.mesh.tick(self.now)
                for link in self.mesh.links():
                    self.say(wire.Ping(1), link.link)

    def blamed(self):
        return {name for output in self.outputs if isinstance(output, gossip.Excess) for name in output.largest[-1:]}

    def sent(self, link):
        return [wire.decode(it.frame) for it in self.outputs if isinstance(it, gossip.SendFrame) and it.link == link]


@pytest.fixture
def visits(monkeypatch):
    """Count how often route computations visit a peer."""
    counter, neighbours = count(), Topology.neighbours
    monkeypatch.setattr(Topology, "neighbours", lambda *arguments: (next(counter), neighbours(*arguments))[1])
    return counter


@pytest.mark.slow
def test_member_that_opens_and_closes_its_link_to_an_honest_peer_costs_little_and_not_that_peer():
    observer = Observer()
    observer.run(300, lambda second: observer.publish(ANNE, ME, *[MALLORY] * (second % 2)))
    assert not observer.blamed()
    assert observer.mesh.counters().hurried == 0
    assert sum(isinstance(output, gossip.PeerChanged) for output in observer.outputs) < 100 * len(GHOSTS)


def test_last_change_of_many_peers_is_always_reported():
    observer = Observer()
    observer.run(20, lambda second: observer.publish(ANNE, ME, *[MALLORY] * (second % 2)))
    observer.outputs.clear()
    observer.publish(ANNE, ME)
    observer.run(10)
    assert {it.peer for it in observer.outputs if isinstance(it, gossip.PeerChanged)} >= {
        ghost.name for ghost in GHOSTS
    }


def test_record_whose_links_each_shorten_all_routes_costs_a_few_searches(visits):
    observer = Observer()
    before = next(visits)
    observer.publish(MALLORY, ANNE, *GHOSTS[::4])
    observer.publish(MALLORY, ANNE, GHOSTS[0])
    assert next(visits) - before < 20 * len(GHOSTS)
    assert [view.hops for view in map(observer.mesh.peer, observer.mesh.reachable()[-1:]) if view] == [1002]


@pytest.mark.slow
def test_searches_for_routes_have_a_limit(visits):
    observer = Observer()

    def break_and_mend_the_chain(_):
        for before, ghost, after in zip(GHOSTS[:20], GHOSTS[1:], GHOSTS[2:], strict=False):
            observer.publish(ghost, before)
            observer.publish(ghost, before, after)

    observer.run(30, break_and_mend_the_chain)
    assert next(visits) < 700 * len(GHOSTS)
    observer.run(2)
    assert len(observer.mesh.reachable()) == 2 + len(GHOSTS)


def test_answers_that_a_member_gets_from_an_honest_peer_do_not_count_against_that_peer():
    """Mallory elicits responses from anne and passes them to other peers, which forward them back to mallory."""
    observer, numbers = Observer(), count(1)
    observer.link(TO_MALLORY, MALLORY)

    def hand_on(_):
        for _ in range(30):
            answer = write_unicast(ANNE, "ring", MALLORY.name, bytes(40_000), epoch=1, sequence=next(numbers))
            observer.say(answer, TO_MALLORY)

    observer.run(30, hand_on)
    assert ANNE.name not in observer.blamed()
    hand_on(0)
    observer.outputs.clear()
    observer.say(write_unicast(ANNE, "ring", GHOSTS[0].name, bytes(40_000), epoch=1, sequence=next(numbers)))
    assert [type(frame) for frame in observer.sent(TO_ANNE)] == [wire.Unicast]


@pytest.mark.slow
def test_little_waits_for_a_neighbour_that_never_reads():
    observer = Observer()
    observer.link(TO_MALLORY, MALLORY)
    observer.feed(gossip.LinkBlocked(TO_MALLORY))

    def replace_hosts(second):
        hosts = [FakeSigner(f"{second} {number}") for number in range(15)]
        observer.name_owners([ME, ANNE, MALLORY], hosts)
        observer.say(wire.Records(tuple(map(observer.record, hosts))))
        documents = tuple(write_document(host, 1, 1, b"") for host in hosts)
        observer.say(wire.DocumentDigest(tuple(wire.DigestEntry(it.origin, *it.rank) for it in documents), False))
        observer.say(wire.Documents(documents))

    observer.run(200, replace_hosts)
    link = observer.mesh._links.get(TO_MALLORY)
    assert link is not None
    assert len(link.pending) < 2500
    assert len(observer.mesh._document_sync._unannounced[MALLORY.name]) < 2500


def test_document_of_a_peer_that_was_absent_while_room_was_short_is_wanted_again():
    observer, bert = Observer(), FakeSigner("bert")

    def offer(signers, size):
        documents = [write_document(signer, 1, size, bytes(size)) for signer in signers]
        observer.say(wire.DocumentDigest(tuple(wire.DigestEntry(it.origin, *it.rank) for it in documents), False))
        observer.run(1)
        for document in documents:
            observer.say(wire.Documents((document,)))

    observer.name_owners([ME, ANNE, MALLORY], [bert, *GHOSTS])
    offer([bert], 10)
    offer(GHOSTS[:60], 60_000)
    observer.run(40)
    assert observer.mesh.document(bert.name) is None
    observer.name_owners([ME, ANNE, bert], [])
    observer.run(5)
    offer([bert], 20)
    assert observer.mesh.document(bert.name) == bytes(20)


def test_records_that_are_ignored_count_for_their_link(monkeypatch):
    observer = Observer()
    observer.link(TO_MALLORY, MALLORY)
    monkeypatch.setattr("gossip.record_sync.ENTRY_US", 0)
    older = wire.Records((seal(ANNE, 0, 1, RecordBody(b"", ())),) * 5000)
    for _ in range(80):
        observer.say(older, TO_MALLORY)
    assert observer.mesh.counters().hurried > 0


def test_records_in_our_own_name_count_for_their_link():
    observer = Observer()
    old = wire.Records((seal(ME, 0, 1, RecordBody(b"", (), addresses=b"old")),) * 64)
    for link in map(LinkId, range(2, 250)):
        observer.link(link, MALLORY)
        observer.say(old, link)
        observer.feed(gossip.LinkClosed(link, Reason("reset")))
    assert 64 <= sum(isinstance(output, gossip.Recalled) for output in observer.outputs) < 10_000


def test_new_guests_count_with_the_peer_that_names_them():
    observer = Observer()

    def invent_guests(second):
        guests = [FakeSigner(f"guest {second} {number}") for number in range(60)]
        observer.publish(MALLORY, ANNE, *guests)
        body = RecordBody(bytes(3000), (MALLORY.name,))
        observer.say(wire.Records(tuple(seal(guest, 1, 1, body) for guest in guests)))

    observer.run(45, invent_guests)
    assert gossip.Excess((UNPROVEN, NO_ADDRESSES, MALLORY.name), "messages") in observer.outputs
