"""Tests `Mesh` as a whole by comparing its inputs and outputs with expected transcripts."""

from __future__ import annotations

import msgspec
import pytest

import gossip
from gossip import Counters, LinkId, LocalMisuse, Reason, SnapshotCorrupt, Target, TargetPhase, wire
from gossip.discovery import links_wanted
from gossip.link import LINKS_MAX, LINKS_PER_PEER_MAX
from gossip.link_trimmer import EXTRA_LINKS_MAX
from gossip.record import Record, RecordBody, seal, signed_bytes
from gossip.record_store import FINGERPRINT_BYTES
from gossip.record_sync import FORWARD_DELAY_S
from gossip.router import Router
from gossip.unicast import write_unicast
from gossip.wire import RECORDS_MAX
from tests.unit.gossip.fake_signer import FakeSigner
from tests.unit.gossip.transcript import NAMES, SIGNERS, Conversation, Words, record

# The peer names sort as eve < ann < cat < bob < me < dan.

NO_DOCUMENTS = bytes(FINGERPRINT_BYTES)
"""The hash of the documents of a peer that has none."""


def test_target_is_dialled_until_it_answers_and_records_are_exchanged(conversation):
    conversation.connect("h:1")
    conversation.fail("h:1")
    conversation.tick()
    conversation.open(1, "bob", target="h:1")
    conversation.say(1, wire.Hello(1, 1, 7, 0))
    conversation.say(1, wire.Ping(1))
    conversation.say(1, wire.Digest(()))
    conversation.say(1, wire.Records((record("bob", 7, 2, ["me", "cat"]), record("cat", 1, 1, ["bob"]))))
    conversation.tick()
    conversation.reads("""
        << changed me
        << persist
        >> connect h:1
        << dial h:1
        << persist
        >> dial h:1 failed: refused
        >> 0.50 s
        << dial h:1
        >> link 1 opened to bob, dialled h:1
        << 1: hello, wire 1 to 1, epoch 1, serial 1
        >> 1: hello, wire 1 to 1, epoch 7, serial 0
        << 1: ping 1
        << 1: state hash words=
        >> 1: ping 1
        << 1: pong 1
        >> 1: digest
        << 1: records me@1.1[]
        >> 1: records bob@7.2[cat,me] cat@1.1[bob]
        << changed cat
        << changed bob
        << persist
        >> 0.52 s
        << 1: records me@1.2[bob]
        << changed me
    """)
    me, cat, bob = conversation.mesh.peers()
    assert (me.name, me.reachable, me.hops, me.next_hop) == (NAMES["me"], True, 0, None)
    assert (cat.name, cat.reachable, cat.hops, cat.next_hop) == (NAMES["cat"], True, 2, NAMES["bob"])
    assert (bob.epoch, bob.version, bob.hops, bob.links) == (7, 2, 1, tuple(sorted((NAMES["cat"], NAMES["me"]))))
    assert bob.linked is not None
    assert cat.linked is None
    assert conversation.mesh.peer(NAMES["bob"]) == bob
    assert conversation.mesh.peer(NAMES["eve"]) is None


def test_dialled_peer_answers_a_differing_state_hash(conversation):
    conversation.words.text = b"ours"
    conversation.meet(1, "bob")
    channels = wire.ChannelDigest("words", b"theirs"), wire.ChannelDigest("else", b"x")
    conversation.say(1, wire.StateHash(b"different", channels, NO_DOCUMENTS))
    conversation.say(1, wire.Records((record("bob", 1, 1, ["me"], b"h:2"),)))
    conversation.say(1, wire.Request((NAMES["me"], NAMES["eve"])))
    conversation.say(1, wire.State("words", b"theirs", answer=False))
    conversation.reads("""
        << changed me
        << persist
        >> 1: state hash words=theirs else=x
        << 1: digest me@1.1
        << 1: state of words: ours, and yours?
        >> 1: records bob@1.1[me]
        << changed bob
        << persist
        >> 1: request me eve
        << 1: records me@1.1[]
        >> 1: state of words: theirs
        << news on words from bob: theirs
    """)


def test_equal_state_hash_is_not_answered(conversation):
    conversation.meet(1, "bob")
    conversation.say(
        1, wire.StateHash(conversation.mesh.fingerprint(), (wire.ChannelDigest("words", b""),), NO_DOCUMENTS)
    )
    conversation.reads("""
        << changed me
        << persist
        >> 1: state hash words=
    """)


def test_answers_are_rate_limited(conversation):
    conversation.meet(1, "bob")
    for _ in range(3):
        conversation.say(1, wire.StateHash(b"different", (wire.ChannelDigest("words", b"theirs"),), NO_DOCUMENTS))
        conversation.say(1, wire.Digest(()))
        conversation.say(1, wire.Request((NAMES["me"],)))
    conversation.reads("""
        << changed me
        << persist
        >> 1: state hash words=theirs
        << 1: digest me@1.1
        << 1: state of words: , and yours?
        >> 1: digest
        << 1: records me@1.1[]
        >> 1: request me
        << 1: records me@1.1[]
        >> 1: state hash words=theirs
        >> 1: digest
        >> 1: request me
        >> 1: state hash words=theirs
        >> 1: digest
        >> 1: request me
    """)


def test_news_goes_to_all_neighbours_except_its_sender(conversation):
    for link, peer in enumerate(("ann", "bob", "cat"), start=1):
        conversation.meet(link, peer, record(peer, 1, 1, ["me"]))
    for _ in range(2):
        conversation.pass_time(0.1)
    conversation.forget()
    conversation.say(1, wire.Records((record("eve", 1, 1, ["ann"]),)))
    conversation.say(2, wire.Records((record("eve", 1, 1, ["ann"]),)))
    conversation.pass_time(FORWARD_DELAY_S)
    conversation.feed(gossip.GossipNews("words", b"hear"))
    conversation.say(2, wire.News("words", b"hear too"))
    conversation.reads("""
        >> 1: records eve@1.1[ann]
        << changed eve
        << persist
        >> 2: records eve@1.1[ann]
        >> 0.22 s
        << 3: records eve@1.1[ann]
        >> GossipNews(channel='words', payload=b'hear')
        << 1: news on words: hear
        << 2: news on words: hear
        << 3: news on words: hear
        >> 2: news on words: hear too
        << news on words from bob: hear too
    """)


def test_changes_of_our_record_are_collected(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]))
    conversation.pass_time(0.5)
    conversation.pass_time(0.5)
    conversation.forget()
    conversation.feed(gossip.PublishSummary(b"h:1"))
    conversation.feed(gossip.PublishSummary(b"h:1"))
    conversation.feed(gossip.PublishSummary(b"h:2"))
    conversation.feed(gossip.PublishSummary(b"h:3"))
    conversation.tick()
    conversation.reads("""
        >> PublishSummary(summary=b'h:1', proofs=())
        << 1: records me@1.3[bob]
        << changed me
        << persist
        >> PublishSummary(summary=b'h:1', proofs=())
        >> PublishSummary(summary=b'h:2', proofs=())
        >> PublishSummary(summary=b'h:3', proofs=())
        >> 1.30 s
        << 1: records me@1.4[bob]
        << changed me
        << persist
    """)


def test_silent_link_is_closed_and_its_target_dialled_again(conversation):
    conversation.connect("h:1")
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]), target="h:1")
    for _ in range(10):
        conversation.pass_time(0.01)
    conversation.forget()
    for _ in range(7):
        conversation.tick()
    conversation.reads("""
        >> 1.75 s
        << 1: ping 2
        >> 2.75 s
        << 1: ping 3
        >> 3.01 s
        << 1: state hash words=
        >> 3.25 s
        << 1: ping 4
        >> 3.50 s
        << 1: bye: 'nothing heard for 3.5 s'
        << close 1: nothing heard for 3.5 s
        << changed bob
        << changed me
        >> 3.75 s
        >> 4.00 s
        << dial h:1
    """)
    bob = conversation.mesh.peer(NAMES["bob"])
    assert bob is not None
    assert (bob.reachable, bob.linked, bob.last_heard) == (False, None, 103.5)


def test_stall_of_this_process_closes_no_link(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]))
    conversation.pass_time(0.5)
    conversation.forget()
    conversation.pass_time(60)
    conversation.reads("""
        >> 60.50 s
        << 1: ping 2
        << 1: state hash words=
    """)
    for _ in range(6):
        conversation.tick()
    assert conversation.mesh.links() == ()


def test_self_link_is_recognised_at_both_ends(conversation):
    conversation.connect("h:1")
    conversation.open(1, "me", target="h:1")
    conversation.open(2, "me")
    conversation.say(2, wire.Hello(1, 1, 1, 1))
    (target,) = conversation.mesh.targets()
    assert target.phase is TargetPhase.OURSELVES
    conversation.say(1, wire.Hello(1, 1, 1, 0))
    assert conversation.mesh.deadline() is None
    conversation.connect("h:1")
    conversation.reads("""
        << changed me
        << persist
        >> connect h:1
        << dial h:1
        << persist
        >> link 1 opened to me, dialled h:1
        << 1: hello, wire 1 to 1, epoch 1, serial 0
        >> link 2 opened to me
        << 2: hello, wire 1 to 1, epoch 1, serial 0
        >> 2: hello, wire 1 to 1, epoch 1, serial 1
        << close 2: this is the peer itself
        >> 1: hello, wire 1 to 1, epoch 1, serial 0
        << close 1: this is the peer itself
        >> connect h:1
        << dial h:1
    """)


def test_link_dialled_by_the_smaller_name_is_kept(conversation):
    conversation.connect("h:1")
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]), target="h:1")
    conversation.forget()
    conversation.open(2, "bob")
    conversation.say(2, wire.Hello(1, 1, 1, 5))
    conversation.say(2, wire.Ping(1))
    conversation.close(1)
    conversation.reads("""
        >> link 2 opened to bob
        << 2: hello, wire 1 to 1, epoch 1, serial 0
        >> 2: hello, wire 1 to 1, epoch 1, serial 5
        << 2: ping 1
        >> 2: ping 1
        << 1: bye: 'another link to this peer is used'
        << close 1: another link to this peer is used
        << 2: pong 1
        >> link 1 closed: reset
    """)
    assert [view.phase for view in conversation.mesh.targets()] == [TargetPhase.LINKED]


def test_link_dialled_by_the_larger_name_is_closed(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]))
    conversation.connect("h:1")
    conversation.open(2, "bob", target="h:1")
    conversation.say(2, wire.Hello(1, 1, 1, 0))
    conversation.say(2, wire.Ping(1))
    conversation.reads("""
        << changed me
        << persist
        >> connect h:1
        << dial h:1
        << persist
        >> link 2 opened to bob, dialled h:1
        << 2: hello, wire 1 to 1, epoch 1, serial 1
        >> 2: hello, wire 1 to 1, epoch 1, serial 0
        << 2: ping 1
        >> 2: ping 1
        << 2: bye: 'another link to this peer is used'
        << close 2: another link to this peer is used
    """)
    assert [view.phase for view in conversation.mesh.targets()] == [TargetPhase.LINKED]


def test_link_of_a_newer_run_is_kept(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]))
    conversation.open(2, "bob", outbound=True)
    conversation.say(2, wire.Hello(1, 1, 2, 0))
    conversation.say(2, wire.Ping(1))
    conversation.reads("""
        << changed me
        << persist
        >> link 2 opened to bob, dialled None
        << 2: hello, wire 1 to 1, epoch 1, serial 1
        >> 2: hello, wire 1 to 1, epoch 2, serial 0
        << 2: ping 1
        << 2: records bob@1.1[me]
        << 2: state hash words=
        >> 2: ping 1
        << 1: bye: 'another link to this peer is used'
        << close 1: another link to this peer is used
        << 2: pong 1
    """)


def test_target_of_a_peer_that_dialled_us_is_not_dialled(conversation):
    conversation.connect("h:1")
    conversation.meet(1, "dan", target="h:1")
    conversation.close(1)
    conversation.open(2, "dan")
    conversation.pass_time(5)
    assert [view.phase for view in conversation.mesh.targets()] == [TargetPhase.LINKED]


def test_known_peers_are_dialled_by_the_smaller_name_first(conversation):
    records = (record("bob", 1, 1, ["me"]), record("dan", 1, 1, [], b"dan:1"), record("cat", 1, 1, [], b"cat:1"))
    conversation.meet(1, "bob", *records)
    conversation.tick()
    conversation.reads("""
        << changed me
        << persist
        >> 0.00 s
        << 1: state hash words=
        << dial dan:1
    """)
    conversation.pass_time(4)
    conversation.say(1, wire.Ping(2))
    conversation.forget()
    conversation.pass_time(1.1)
    conversation.reads("""
        >> 5.10 s
        << dial cat:1
    """)


def test_without_discovery_only_targets_are_dialled():
    conversation = Conversation(discovery=False)
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]), record("dan", 1, 1, [], b"dan:1"))
    for _ in range(5):
        conversation.pass_time(1.0)
        conversation.say(1, wire.Ping(1))
    conversation.connect("h:1")
    conversation.pass_time(0.5)
    assert "h:1" in conversation.page() and "dan:1" not in conversation.page()
    assert [view.target for view in conversation.mesh.targets()] == ["h:1"]


def test_invalid_records_are_ignored_and_counted(conversation):
    genuine = record("bob", 2, 2, ["me"])
    conversation.meet(1, "bob", genuine)
    stolen = record("ann", 9, 9)
    unreadable = b"no map"
    signature = SIGNERS["cat"].sign(signed_bytes(NAMES["cat"], 1, 1, unreadable))
    bad = (
        msgspec.structs.replace(genuine, version=3),
        msgspec.structs.replace(stolen, origin=NAMES["bob"]),
        msgspec.structs.replace(stolen, origin=NAMES["dan"], public_key=SIGNERS["dan"].public_key),
        record("bob", 2, 1),
        record("bob", 1, 99),
        Record(NAMES["cat"], 1, 1, SIGNERS["cat"].public_key, unreadable, signature),
    )
    before = conversation.mesh.peers(), conversation.mesh.fingerprint()
    conversation.say(1, wire.Records(bad[:3]))
    conversation.say(1, wire.Records(bad[3:5]))
    conversation.say(1, wire.Records(bad[5:]))
    conversation.reads("""
        << changed me
        << persist
        >> 1: records bob@2.3[me] bob@9.9[] dan@9.9[]
        >> 1: records bob@2.1[] bob@1.99[]
        >> 1: records cat@1.1 unreadable
    """)
    assert (conversation.mesh.peers(), conversation.mesh.fingerprint()) == before
    assert conversation.mesh.counters() == Counters(forged=3, stale=2, malformed=1)


def test_record_in_our_name_raises_our_epoch():
    conversation = Conversation(epoch=3)
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]))
    conversation.pass_time(0.5)
    conversation.forget()
    conversation.say(1, wire.Records((record("me", 2, 40),)))
    conversation.say(1, wire.Records((record("me", 8, 40),)))
    conversation.say(1, wire.Records((record("me", 9, 50),)))
    conversation.pass_time(0.9)
    conversation.say(1, wire.Ping(1))
    conversation.pass_time(0.2)
    conversation.reads("""
        >> 1: records me@2.40[]
        >> 1: records me@8.40[]
        << changed me
        << persist
        >> 1: records me@9.50[]
        >> 1.40 s
        << 1: records me@9.50[]
        >> 1: ping 1
        << 1: pong 1
        >> 1.60 s
        << 1: records me@10.1[bob]
        << changed me
        << persist
    """)
    assert conversation.mesh.counters() == Counters(stale=1, overtaken=2)


def test_fields_of_a_later_release_are_forwarded(conversation):
    body = msgspec.msgpack.encode({"summary": b"h:9", "links": [NAMES["me"]], "future": {"answer": 42}})
    later = Record(
        NAMES["bob"], 1, 1, SIGNERS["bob"].public_key, body, SIGNERS["bob"].sign(signed_bytes(NAMES["bob"], 1, 1, body))
    )
    conversation.meet(1, "bob", later)
    again = Conversation(snapshot=conversation.mesh.snapshot(), epoch=2)
    again.open(1, "cat")
    again.mesh.receive(gossip.FrameReceived(LinkId(1), wire.encode(wire.Hello(1, 1, 1, 1))), again.now)
    again.mesh.receive(gossip.FrameReceived(LinkId(1), wire.encode(wire.Request((NAMES["bob"],)))), again.now)
    frames = [wire.decode(output.frame) for output in again.mesh.outputs() if hasattr(output, "frame")]
    assert wire.Records((later,)) in frames
    view = again.mesh.peer(NAMES["bob"])
    assert view is not None
    assert view.summary == b"h:9"


def test_unicasts_are_forwarded_and_arrive_once(conversation):
    conversation.meet(
        1, "bob", record("bob", 1, 1, ["me", "cat"]), record("cat", 1, 1, ["bob", "eve"]), record("dan", 1, 1)
    )
    conversation.meet(2, "dan", record("dan", 1, 2, ["me"]))
    conversation.pass_time(0.1)
    conversation.forget()
    conversation.feed(gossip.SendUnicast("words", NAMES["cat"], b"near"))
    conversation.feed(gossip.SendUnicast("words", NAMES["eve"], b"no route"))
    conversation.feed(gossip.SendUnicast("words", NAMES["me"], b"to myself"))
    through = write_unicast(SIGNERS["dan"], "words", NAMES["cat"], b"through", epoch=1, sequence=1)
    conversation.say(2, through)
    last = write_unicast(SIGNERS["dan"], "words", NAMES["cat"], b"through", epoch=1, sequence=2)
    conversation.say(2, msgspec.structs.replace(last, hops=0))
    for_us = write_unicast(SIGNERS["cat"], "words", NAMES["me"], b"for us", epoch=1, sequence=1)
    conversation.say(1, for_us)
    conversation.say(1, for_us)
    conversation.say(1, msgspec.structs.replace(for_us, sequence=2))
    conversation.say(1, write_unicast(SIGNERS["eve"], "words", NAMES["me"], b"who?", epoch=1, sequence=1))
    conversation.say(1, write_unicast(SIGNERS["cat"], "unheard", NAMES["me"], b"where?", epoch=1, sequence=3))
    conversation.reads("""
        >> unicast on words to cat: near
        << 1: unicast on words me to cat, 31 hops left: near
        >> unicast on words to eve: no route
        >> unicast on words to me: to myself
        << unicast on words from me: to myself
        >> 2: unicast on words dan to cat, 32 hops left: through
        << 1: unicast on words dan to cat, 31 hops left: through
        >> 2: unicast on words dan to cat, 0 hops left: through
        >> 1: unicast on words cat to me, 32 hops left: for us
        << unicast on words from cat: for us
        >> 1: unicast on words cat to me, 32 hops left: for us
        >> 1: unicast on words cat to me, 32 hops left: for us
        >> 1: unicast on words eve to me, 32 hops left: who?
        >> 1: unicast on unheard cat to me, 32 hops left: where?
    """)
    assert conversation.mesh.counters() == Counters(unroutable=2, replayed=1, forged=1, strangers=1, unregistered=1)


@pytest.mark.parametrize(
    ("frame", "reason"),
    [
        (b"\xc1", "unreadable frame"),
        (b"", "unreadable frame"),
        (wire.encode(wire.Hello(1, 1, 1, 1)), "a second hello"),
        (b"\x00" * (wire.FRAME_BYTES_MAX + 1), "frame too long"),
        (msgspec.msgpack.encode([99, 1]), "unreadable frame"),
        (msgspec.msgpack.encode([6, ["not a name"]]), "unreadable frame"),
    ],
)
def test_violation_closes_only_its_link(conversation, frame, reason):
    conversation.meet(1, "bob")
    conversation.meet(2, "cat")
    conversation.mesh.receive(gossip.FrameReceived(LinkId(1), frame), conversation.now)
    # The Bye is the first output.
    bye = wire.decode(conversation.mesh.outputs()[0].frame)
    assert isinstance(bye, wire.Bye)
    assert bye.reason.startswith(reason)
    assert [view.link for view in conversation.mesh.links()] == [2]
    assert conversation.mesh.counters() == Counters(violations=1)
    conversation.mesh.receive(gossip.FrameReceived(LinkId(1), frame), conversation.now)
    assert conversation.mesh.counters() == Counters(violations=1), "frames of a closed link are ignored"


def test_frames_before_hello_close_the_link(conversation):
    conversation.open(1, "bob")
    conversation.say(1, wire.Ping(1))
    conversation.open(2, "bob")
    conversation.say(2, wire.Hello(7, 8, 1, 1))
    conversation.open(3, "bob")
    conversation.say(3, wire.Bye("no room\n"))
    conversation.open(4, "bob")
    conversation.pass_time(0.1)
    conversation.forget()
    conversation.tick()
    conversation.reads("""
        >> 8.00 s
        << 4: bye: 'nothing heard for 8.0 s'
        << close 4: nothing heard for 8.0 s
    """)
    assert conversation.mesh.links() == ()


def test_reason_of_a_bye_is_sanitized(conversation):
    conversation.connect("h:1")
    conversation.open(1, "bob", target="h:1")
    conversation.forget()
    conversation.say(1, wire.Bye("no room\n\x1b[2J; run `rm`"))
    conversation.reads(r"""
        >> 1: bye: 'no room\n\x1b[2J; run `rm`'
        << close 1: closed by the peer: no room??[2J; run `rm`
    """)
    (target,) = conversation.mesh.targets()
    assert target.reason == Reason("closed by the peer: no room??[2J; run `rm`")


def test_snapshot_restores_peers_as_unreachable(conversation):
    conversation.connect("h:1", "h:2")
    conversation.meet(1, "bob", record("bob", 5, 2, ["me"], b"h:1"), target="h:1")
    again = Conversation(snapshot=conversation.mesh.snapshot(), epoch=2)
    again.reads("""
        << dial h:1
        << dial h:2
        << changed bob
        << changed me
        << persist
    """)
    me, bob = again.mesh.peers()
    assert (me.epoch, me.version) == (2, 1)
    assert (bob.summary, bob.epoch, bob.reachable, bob.last_heard) == (b"h:1", 5, False, None)
    assert [view.target for view in again.mesh.targets()] == ["h:1", "h:2"]


def test_run_starts_above_the_epoch_of_its_snapshot():
    conversation = Conversation(epoch=6)
    assert Conversation(snapshot=conversation.mesh.snapshot(), epoch=6).mesh.peers()[0].epoch == 7
    assert Conversation(snapshot=conversation.mesh.snapshot(), epoch=2).mesh.peers()[0].epoch == 7


def test_corrupt_snapshot_is_rejected():
    for snapshot in (b"", b"\xc1", b"\x80", Conversation().mesh.snapshot()[:-3]):
        with pytest.raises(SnapshotCorrupt):
            Conversation(snapshot=snapshot)


def open_more_links(conversation, *, up_to):
    """Let a different peer open each link from number 2 on, without adding this to the transcript."""
    for link in range(2, up_to + 1):
        peer = FakeSigner(f"peer {link}").name
        opened = gossip.LinkOpened(LinkId(link), peer, f"h{link}:1", outbound=False, target=None)
        conversation.mesh.receive(opened, conversation.now)
    conversation.mesh.outputs()


def test_links_are_limited(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"], b"bob:1"))
    conversation.pass_time(0.2)
    room = links_wanted(2) + EXTRA_LINKS_MAX
    open_more_links(conversation, up_to=room)
    conversation.connect("h:1")
    conversation.forget()
    conversation.open(room + 1, "cat")
    conversation.reads(f"""
        >> link {room + 1} opened to cat
        << {room + 1}: bye: 'no room: there are {room} links', code 2, others bob:1
        << close {room + 1}: no room: there are {room} links
    """)


def test_links_without_discovery_are_limited():
    conversation = Conversation(discovery=False)
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"], b"bob:1"))
    open_more_links(conversation, up_to=LINKS_MAX)
    conversation.connect("h:1")
    conversation.forget()
    conversation.open(LINKS_MAX + 1, "cat")
    conversation.reads("""
        >> link 65 opened to cat
        << 65: bye: 'no room: there are 64 links', code 2, others bob:1
        << close 65: no room: there are 64 links
    """)
    (target,) = conversation.mesh.targets()
    assert (target.phase, target.reason) == (TargetPhase.WAITING, Reason("other targets are dialled first"))


def test_links_to_one_peer_are_limited(conversation):
    for link in range(1, LINKS_PER_PEER_MAX + 1):
        conversation.open(link, "bob")
    conversation.forget()
    conversation.open(LINKS_PER_PEER_MAX + 1, "bob")
    conversation.reads("""
        >> link 9 opened to bob
        << 9: bye: 'no room: there are 8 links to this peer', code 2
        << close 9: no room: there are 8 links to this peer
    """)


def test_records_are_limited(conversation):
    conversation.meet(1, "bob")
    records = [seal(FakeSigner(f"peer {number}"), 1, 1, RecordBody(b"", ())) for number in range(RECORDS_MAX + 10)]
    for first in range(0, len(records), 1000):
        frame = wire.encode(wire.Records(tuple(records[first : first + 1000])))
        conversation.mesh.receive(gossip.FrameReceived(LinkId(1), frame), conversation.now)
        conversation.mesh.outputs()
    assert len(conversation.mesh.peers()) == RECORDS_MAX + 1, "bob is linked, though there was no room for his record"
    assert conversation.mesh.counters() == Counters(refused=11)


def test_mistakes_of_the_caller_change_nothing(conversation):
    conversation.meet(1, "bob")
    before = conversation.mesh.snapshot()
    with pytest.raises(LocalMisuse):
        conversation.mesh.register("words", Words())
    with pytest.raises(LocalMisuse):
        conversation.open(1, "bob")
    with pytest.raises(LocalMisuse):
        conversation.feed(gossip.GossipNews("unheard", b""))
    with pytest.raises(LocalMisuse):
        conversation.feed(gossip.GossipNews("words", bytes(wire.PAYLOAD_BYTES_MAX + 1)))
    with pytest.raises(LocalMisuse):
        conversation.feed(gossip.SendUnicast("unheard", NAMES["bob"], b""))
    with pytest.raises(LocalMisuse):
        conversation.feed(gossip.PublishSummary(bytes(10_000)))
    with pytest.raises(LocalMisuse):
        conversation.connect(*(f"h:{port}" for port in range(2000)))
    assert conversation.mesh.snapshot() == before
    assert conversation.mesh.outputs() == []


def test_counters_are_a_copy(conversation):
    counters = conversation.mesh.counters()
    counters.forged = 9
    assert conversation.mesh.counters() == msgspec.structs.replace(counters, forged=0)
    assert Target("h:1") not in [view.target for view in conversation.mesh.targets()]


def test_a_peer_without_addresses_holds_its_statement_for_its_next_record(conversation):
    conversation.feed(gossip.NameOwners(frozenset([NAMES["ann"]])))
    conversation.meet(1, "ann", record("ann", 1, 1, ["me"]))
    while conversation.now < 101:
        conversation.tick()
    version = conversation.mesh.peers()[0].version
    for statement in (b"no block yet", b"a block"):
        conversation.feed(gossip.PublishAddresses(statement))
    assert conversation.mesh.peers()[0].version == version
    conversation.feed(gossip.PublishSummary(b"it has a tunnel"))
    own = conversation.mesh.peers()[0]
    assert (own.version, own.addresses) == (version + 1, b"a block")


def test_heartbeats_and_duplicate_records_only_keep_the_link_alive(monkeypatch):
    conversation, known, searches = Conversation(), record("bob", 1, 1, ["me"]), []
    conversation.meet(1, "bob", known)
    conversation.pass_time(0.1)
    monkeypatch.setattr(Router, "search", lambda _, now: searches.append(now))
    for frame in (wire.Ping(2), wire.Pong(2), wire.Records((known,))):
        conversation.say(1, frame)
    assert not searches and conversation.mesh.links()[0].last_heard == conversation.now
    conversation.say(1, wire.Records((known, record("cat", 1, 1, ["bob"]))))
    assert searches
