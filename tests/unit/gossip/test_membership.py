"""Tests membership proofs, and what happens when they are no longer valid."""

from __future__ import annotations

from msgspec.structs import replace

from gossip import Counters, PublishAddresses, PublishSummary, wire
from gossip.link import FAILED_CHECKS_BURST
from gossip.mesh import decode_snapshot
from gossip.record import open_body
from gossip.unicast import write_unicast
from tests.unit.gossip.transcript import NAMES, SIGNERS, record


def view(conversation, peer):
    seen = conversation.mesh.peer(NAMES[peer])
    assert seen is not None
    return seen.is_member, seen.addresses


def test_former_member_is_reported_with_its_last_addresses(conversation):
    conversation.accepted = b"old"
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"], addresses=b"all mine", proofs=(b"old",)))
    conversation.forget()
    assert view(conversation, "bob") == (True, b"all mine")
    conversation.accepted = b"new"
    conversation.mesh.receive(PublishSummary(b"", (b"new",)), conversation.now)
    assert view(conversation, "bob") == (False, b"all mine")
    assert f"PeerChanged(peer='{NAMES['bob']}')" in str(conversation.mesh.outputs())


def test_non_member_is_unreachable_and_ignored(conversation):
    conversation.accepted = b"new"
    bob = record("bob", 1, 1, ["me", "cat"], proofs=(b"old", b"new"))
    conversation.meet(1, "bob", bob, record("cat", 1, 1, ["bob"], proofs=(b"old",)))
    assert conversation.mesh.reachable() == (NAMES["bob"],)
    said = write_unicast(SIGNERS["cat"], "words", NAMES["me"], b"hello", epoch=1, sequence=1)
    conversation.forget()
    conversation.say(1, said)
    assert "delivered" not in conversation.page()
    assert conversation.mesh.counters() == Counters(strangers=1)

    conversation.say(1, wire.Records((record("cat", 1, 2, ["bob"], proofs=(b"new",)),)))
    assert conversation.mesh.reachable() == (NAMES["bob"], NAMES["cat"])
    conversation.say(1, said)
    assert "hello" in conversation.page()


def test_own_record_contains_the_published_values(conversation):
    conversation.feed(PublishSummary(b"us", (b"proof",)))
    conversation.feed(PublishAddresses(b"mine"))
    conversation.pass_time(1)
    (ours,) = decode_snapshot(conversation.mesh.snapshot()).records
    body = open_body(ours)
    assert (body.summary, body.proofs, body.addresses) == (b"us", (b"proof",), b"mine")


def test_restarted_peer_gets_its_earlier_record(conversation):
    conversation.meet(1, "ann", record("ann", 1, 1, ["me"]), record("bob", 7, 1, ["me"], addresses=b"bob's"))
    conversation.open(2, "bob")
    conversation.forget()
    conversation.say(2, wire.Hello(1, 1, 8, 1))
    assert "<< 2: records bob@7.1[me]" in conversation.page()


def test_own_earlier_record_is_delivered_if_authentic(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]))
    conversation.forget()
    former = record("me", 0, 9, [], addresses=b"all mine")
    conversation.say(1, wire.Records((former,)))
    assert "<< recalled all mine" in conversation.page()
    conversation.forget()
    conversation.say(1, wire.Records((replace(former, body=record("me", 0, 9, [], addresses=b"all bob's").body),)))
    assert "recalled" not in conversation.page()
    conversation.accepted = b"the new secret"
    conversation.say(1, wire.Records((former,)))
    assert "<< recalled all mine, not by a member" in conversation.page()


def test_repeated_earlier_records_are_rate_limited(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]))
    conversation.forget()
    conversation.say(1, wire.Records((record("me", 0, 9, [], addresses=b"mine"),) * 4000))
    assert conversation.page().count("<< recalled mine") == FAILED_CHECKS_BURST
