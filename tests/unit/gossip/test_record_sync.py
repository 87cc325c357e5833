from __future__ import annotations

import msgspec
import pytest

from gossip import Counters, Delivered, LocalMisuse, SendFrame, record_sync, wire
from gossip.link import ANSWER_INTERVAL_S, FAILED_CHECKS_BURST
from gossip.record import Record, RecordBody, seal, signed_bytes
from gossip.record_sync import RecordSync
from tests.unit.gossip.fake_signer import FakeSigner
from tests.unit.gossip.sample_link import link
from tests.unit.gossip.transcript import NAMES, SIGNERS, Words, context_with, record


class Scene:
    """A RecordSync with links to ann and bob."""

    def __init__(self, *records):
        context = context_with(*records)
        self.counters, self.links, self.outbox = context.counters, context.links, context.outbox
        self.store, self.words = context.store, Words(b"ours")
        self.record_sync = RecordSync(context)
        self.record_sync.register("words", self.words)
        self.ann, self.bob = (self._linked(number, peer) for number, peer in ((1, "ann"), (2, "bob")))

    def _linked(self, ident, peer):
        it = link(ident, peer)
        self.links.add(it)
        self.links.establish(it, peer_epoch=1, serial=1)
        return it

    def receive(self, over, *records, now):
        self.record_sync.records_received(over, wire.Records(records), now)

    def sent(self, now=100.0):
        self.record_sync.flush(now)
        outputs = []
        for output in self.outbox.take():
            if isinstance(output, SendFrame):
                outputs.append((output.link, wire.decode(output.frame)))
            elif isinstance(output, Delivered):
                outputs.append(output)
        return outputs


@pytest.fixture
def scene():
    return Scene()


def test_state_hash_contains_records_and_channels():
    scene = Scene(record("cat", 1, 1))
    scene.record_sync.state_hash(scene.ann, b"documents")
    assert scene.sent() == [
        (1, wire.StateHash(scene.store.fingerprint(), (wire.ChannelDigest("words", b"ours"),), b"documents"))
    ]


def test_answer_to_a_digest_has_missing_records_and_a_request():
    cat, dan = record("cat", 1, 1), record("dan", 1, 1)
    scene = Scene(cat, record("eve", 1, 1))
    theirs = Scene(dan, record("eve", 1, 2)).store.digest()
    scene.record_sync.digest_received(scene.ann, wire.Digest(theirs), 0.0)
    assert scene.sent() == [(1, wire.Records((cat,))), (1, wire.Request((NAMES["dan"], NAMES["eve"])))]


def test_equal_digest_is_not_answered():
    scene = Scene(record("cat", 1, 1))
    scene.record_sync.digest_received(scene.ann, wire.Digest(scene.store.digest()), 0.0)
    assert scene.sent() == []


def test_only_the_newest_pending_record_is_sent(scene):
    for version in (1, 2, 3):
        scene.receive(scene.ann, record("cat", 1, version), now=0.0)
    assert scene.sent() == [(2, wire.Records((record("cat", 1, 3),)))]
    assert scene.sent() == []


def test_record_is_not_sent_to_a_neighbour_that_has_it(scene):
    scene.receive(scene.ann, record("cat", 1, 1), now=0.0)
    scene.receive(scene.bob, record("cat", 1, 1), now=0.0)
    assert scene.sent() == []


def test_record_is_not_sent_to_its_origin(scene):
    scene.receive(scene.ann, record("bob", 1, 1), now=0.0)
    assert scene.sent() == []


def test_differing_channel_states_are_exchanged(scene):
    state_hash = wire.StateHash(scene.store.fingerprint(), (wire.ChannelDigest("words", b"theirs"),))
    scene.record_sync.state_hash_received(scene.ann, state_hash, 0.0)
    scene.record_sync.state_received(scene.bob, wire.State("words", b"theirs", answer=True), 0.0)
    assert scene.sent() == [
        (1, wire.State("words", b"ours", answer=True)),
        Delivered("words", NAMES["bob"], b"theirs", unicast=False),
        (2, wire.State("words", b"ours", answer=False)),
    ]


def test_state_of_an_unknown_channel_is_counted(scene):
    scene.record_sync.state_received(scene.ann, wire.State("else", b"", answer=True), 0.0)
    assert scene.sent() == []
    assert scene.counters == Counters(unregistered=1)


def test_message_of_an_unknown_channel_is_dropped(scene):
    scene.record_sync.news_received(scene.ann, wire.News("else", b"hear"))
    assert scene.sent() == []
    assert scene.counters == Counters(unregistered=1)


def test_many_records_are_sent_in_batches(scene):
    scene.receive(scene.ann, record("cat", 1, 1), now=0.0)
    assert scene.sent(0.0) == []
    assert scene.record_sync.deadline() == record_sync.FORWARD_DELAY_S
    assert scene.sent(record_sync.FORWARD_DELAY_S) == [(2, wire.Records((record("cat", 1, 1),)))]
    assert scene.record_sync.deadline() is None
    scene.receive(scene.ann, record("dan", 1, 1), now=record_sync.FORWARD_DELAY_S)
    scene.receive(scene.ann, record("eve", 1, 1), now=record_sync.FORWARD_DELAY_S)
    due = record_sync.FORWARD_DELAY_S + record_sync.PUSH_INTERVAL_S + record_sync.PUSH_RECORD_S
    assert scene.record_sync.deadline() == pytest.approx(due)
    assert scene.sent(due) == [(2, wire.Records((record("dan", 1, 1), record("eve", 1, 1))))]
    scene.receive(scene.ann, record("eve", 1, 2), now=due)
    doubled_s = 2 * (record_sync.PUSH_INTERVAL_S + record_sync.PUSH_RECORD_S) + 2 * record_sync.PUSH_RECORD_S
    assert scene.record_sync.deadline() == pytest.approx(due + doubled_s), "the time doubles without a pause"
    assert len(scene.sent(due + doubled_s)) == 1
    later = due + 10.0
    scene.receive(scene.ann, record("eve", 1, 3), now=later)
    assert len(scene.sent(later + record_sync.FORWARD_DELAY_S)) == 1
    scene.receive(scene.ann, record("eve", 1, 4), now=later + record_sync.FORWARD_DELAY_S)
    assert scene.record_sync.deadline() == pytest.approx(
        later + record_sync.FORWARD_DELAY_S + record_sync.PUSH_INTERVAL_S + record_sync.PUSH_RECORD_S
    ), "there was a pause"


def test_own_record_is_sent_at_once():
    scene = Scene(record("me", 1, 1))
    scene.record_sync.push({NAMES["me"]: None}, brought_by=None, now=1.0)
    assert scene.record_sync.deadline() == 1.0
    assert scene.sent(1.0) == [(1, wire.Records((record("me", 1, 1),))), (2, wire.Records((record("me", 1, 1),)))]


def test_pending_records_move_to_the_current_link(scene):
    scene.receive(scene.ann, record("cat", 1, 1), now=0.0)
    newer = link(3, "bob")
    scene.links.add(newer)
    scene.links.establish(newer, peer_epoch=2, serial=1)
    assert scene.sent(1.0) == []
    assert scene.sent(1.0) == [(3, wire.Records((record("cat", 1, 1),)))]


def test_forwarded_records_wait_a_moment(scene):
    cat = wire.Records((record("cat", 1, 1),))
    scene.record_sync.records_received(scene.ann, cat, 0.0)
    assert scene.sent(record_sync.FORWARD_DELAY_S / 2) == []
    scene.record_sync.records_received(scene.bob, cat, record_sync.FORWARD_DELAY_S / 2)
    scene.receive(scene.ann, record("dan", 1, 1), now=record_sync.FORWARD_DELAY_S / 2)
    assert scene.sent(2 * record_sync.FORWARD_DELAY_S) == [(2, wire.Records((record("dan", 1, 1),)))]


def test_push_now_sends_pending_records_at_once(scene):
    for version in (1, 2):
        scene.receive(scene.ann, record("cat", 1, version), now=0.0)
        scene.sent(0.0)
    scene.record_sync.push_now(scene.bob)
    assert scene.sent(0.0) == [(2, wire.Records((record("cat", 1, 2),)))]


def test_blocked_link_gets_only_the_newest_state_afterwards(scene):
    scene.record_sync.block(scene.bob)
    for number in range(100):
        scene.words.text = b"words %d" % number
        scene.record_sync.spread("words", b"word %d" % number)
        scene.receive(scene.ann, record("cat", 1, number + 1), now=float(number))
    state_hash = wire.StateHash(b"another", (wire.ChannelDigest("words", b"theirs"),))
    scene.record_sync.state_hash_received(scene.bob, state_hash, 100.0)
    scene.record_sync.digest_received(scene.bob, wire.Digest(()), 100.0)
    scene.record_sync.request_received(scene.bob, wire.Request((NAMES["cat"],)), 100.0)
    scene.record_sync.state_received(scene.bob, wire.State("words", b"theirs", answer=True), 100.0)
    said = [output for output in scene.sent() if not isinstance(output, Delivered)]
    assert [frame for ident, frame in said if ident == scene.bob.ident] == []
    scene.record_sync.unblock(scene.bob)
    assert scene.sent(200.0) == [
        (2, wire.State("words", b"words 99", answer=False)),
        (2, wire.Records((record("cat", 1, 100),))),
    ]
    assert scene.bob.pending_channels == {}


def test_differing_state_hash_is_ignored_twice_after_new_records():
    scene = Scene(record("cat", 1, 1))
    state_hash = wire.StateHash(b"another", ())
    answers = []
    for number in range(6):
        at = 10.0 * number
        scene.receive(scene.ann, record("cat", 1, number + 2), now=at)
        scene.record_sync.state_hash_received(scene.bob, state_hash, at + 0.1)
        answers.append(
            any(isinstance(output[1], wire.Digest) for output in scene.sent() if not isinstance(output, Delivered))
        )
    assert answers == [True, False, False, True, False, False], "not the first one, and only twice in a row"
    scene.record_sync.state_hash_received(scene.ann, state_hash, 55.0)
    assert any(isinstance(output[1], wire.Digest) for output in scene.sent() if not isinstance(output, Delivered))


def test_forged_records_of_a_neighbour_are_limited(scene):
    forged = msgspec.structs.replace(record("cat", 1, 1), version=2)
    news = scene.record_sync.records_received(scene.ann, wire.Records((record("dan", 1, 1), *[forged] * 99)), 0.0)
    assert [it.origin for it, _ in news] == [NAMES["dan"]], "the valid record before them is used"
    assert scene.ann.forged == record_sync.FORGED_MAX
    assert scene.counters == Counters(forged=record_sync.FORGED_MAX)


def test_checks_of_unreadable_records_are_limited(scene):
    unreadable = b"no map"
    signature = SIGNERS["cat"].sign(signed_bytes(NAMES["cat"], 1, 1, unreadable))
    bad = Record(NAMES["cat"], 1, 1, SIGNERS["cat"].public_key, unreadable, signature)
    scene.record_sync.records_received(scene.ann, wire.Records((bad,) * 4000), 0.0)
    assert scene.counters == Counters(malformed=FAILED_CHECKS_BURST + 1)


def test_too_large_state_is_counted(scene):
    scene.words.text = bytes(wire.PAYLOAD_BYTES_MAX + 1)
    scene.record_sync.state_received(scene.ann, wire.State("words", b"", answer=True), ANSWER_INTERVAL_S)
    assert scene.counters == Counters(oversized=1)


def test_frames_with_records_are_limited():
    body = RecordBody(bytes(8000), ())
    records = [seal(FakeSigner(f"peer {number}"), 1, 1, body) for number in range(70)]
    scene = Scene(*records)
    asked = tuple(each.origin for each in records)
    scene.record_sync.request_received(scene.ann, wire.Request(asked + asked), 0.0)
    frames = [output[1] for output in scene.sent() if not isinstance(output, Delivered)]
    batches = [frame.records for frame in frames if isinstance(frame, wire.Records)]
    assert [each for batch in batches for each in batch] == records, "each is sent once"
    assert len(batches) == 3
    assert all(len(wire.encode(frame)) <= record_sync.RECORDS_FRAME_BYTES + 10_000 for frame in frames)


def test_large_answers_are_split(scene):
    signers = [FakeSigner(f"large {number}") for number in range(200)]
    for signer in signers:
        scene.store.merge(seal(signer, 1, 1, RecordBody(bytes(1_000), (), addresses=bytes(20_000))), None)
    told = {}
    for answer in range(6):
        known = tuple(entry for entry in scene.store.digest() if entry.origin in told)
        scene.record_sync.digest_received(scene.ann, wire.Digest(known), answer * ANSWER_INTERVAL_S)
        frames = [output[1] for output in scene.sent() if not isinstance(output, Delivered)]
        assert sum(len(wire.encode(frame)) for frame in frames) < 2 * 2**20
        told |= {record.origin: None for frame in frames if isinstance(frame, wire.Records) for record in frame.records}
    assert {signer.name for signer in signers} <= set(told)


def test_channels_are_registered_once_and_limited(scene):
    for name in ("words", "", "x" * 33, "mesh"):
        with pytest.raises(LocalMisuse):
            scene.record_sync.register(name, Words())
    for number in range(wire.CHANNELS_MAX - 1):
        scene.record_sync.register(f"c{number}", Words())
    with pytest.raises(LocalMisuse):
        scene.record_sync.register("one too many", Words())
