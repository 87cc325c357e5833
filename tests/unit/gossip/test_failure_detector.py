"""Tests how a silent neighbour is suspected, probed with indirect pings, and disconnected."""

import msgspec
import pytest

from gossip import wire
from gossip.failure_detector import REQUESTERS_MAX, SILENCE_ACKED_S, IndirectAck, IndirectPing
from gossip.heartbeat import SHORT_HEARTBEAT
from gossip.unicast import write_unicast
from gossip.wire import MESH_CHANNEL
from tests.unit.gossip.transcript import NAMES, SIGNERS, Conversation, record


def own(source, message, *, sequence=1, destination="me"):
    payload = msgspec.msgpack.encode(message)
    return write_unicast(SIGNERS[source], MESH_CHANNEL, NAMES[destination], payload, epoch=1, sequence=sequence)


@pytest.fixture
def conversation():
    """Return a conversation in which we have links to ann and bob, who have links to each other and to cat."""
    conversation = Conversation(discovery=False)
    conversation.meet(1, "ann", record("ann", 1, 1, ["me", "bob", "cat"]))
    conversation.meet(2, "bob", record("bob", 1, 1, ["me", "ann", "cat"]), record("cat", 1, 1, ["ann", "bob"]))
    for _ in range(2):
        for _ in range(20):
            conversation.pass_time(0.01)
        for link in (1, 2):
            conversation.say(link, wire.Ping(1))
    conversation.forget()
    return conversation


def silence(conversation, seconds):
    """Advance the clock while only bob sends frames."""
    end = conversation.now + seconds
    while conversation.now < end - 1e-9:
        conversation.pass_time(min(0.01, end - conversation.now))
        conversation.say(2, wire.Pong(99))


def asked(conversation):
    """Return the peers that were sent a message on MESH_CHANNEL."""
    lines = [line for line in conversation.page().splitlines() if line.startswith("<<") and "unicast on mesh" in line]
    return [line.split(" to ")[1].split(",")[0] for line in lines]


def test_indirect_pings_avoid_the_silent_link(conversation):
    silence(conversation, SHORT_HEARTBEAT.suspect_s - 0.15)
    assert asked(conversation) == []
    silence(conversation, 0.3)
    assert sorted(asked(conversation)) == ["bob", "cat"]
    assert all(
        "<< 2: unicast" in line for line in conversation.page().splitlines() if "<<" in line and "on mesh" in line
    )
    assert [link.is_suspect for link in conversation.mesh.links()] == [True, False]
    ann = conversation.mesh.peer(NAMES["ann"])
    assert ann is not None
    assert (ann.reachable, ann.next_hop) == (True, NAMES["bob"]), "packets to it avoid the silent link"


def test_one_frame_ends_the_suspicion(conversation):
    silence(conversation, SHORT_HEARTBEAT.suspect_s + 0.2)
    conversation.say(1, wire.Pong(1))
    assert not any(link.is_suspect for link in conversation.mesh.links())
    silence(conversation, 0.2)
    ann = conversation.mesh.peer(NAMES["ann"])
    assert ann is not None and ann.next_hop == NAMES["ann"]


def test_silent_neighbour_without_ack_is_closed_soon(conversation):
    silence(conversation, SHORT_HEARTBEAT.timeout_s - 0.1)
    assert len(conversation.mesh.links()) == 2
    silence(conversation, 0.2)
    assert [link.peer for link in conversation.mesh.links()] == [NAMES["bob"]]
    assert "close 1: nothing heard for 3." in conversation.page() and "broken" not in conversation.page()


def test_silent_neighbour_with_ack_is_closed_later(conversation):
    silence(conversation, SHORT_HEARTBEAT.suspect_s + 0.2)
    conversation.say(2, own("cat", IndirectAck(NAMES["ann"], 1)))
    silence(conversation, SILENCE_ACKED_S - SHORT_HEARTBEAT.suspect_s - 0.4)
    assert len(conversation.mesh.links()) == 2
    silence(conversation, 0.4)
    assert [link.peer for link in conversation.mesh.links()] == [NAMES["bob"]]
    assert f"but {NAMES['cat']} hears it: the connection between us is broken" in conversation.page()


def test_invalid_acks_are_ignored(conversation):
    silence(conversation, SHORT_HEARTBEAT.suspect_s + 0.2)
    conversation.say(2, own("cat", IndirectAck(NAMES["ann"], 7)))
    conversation.say(2, own("ann", IndirectAck(NAMES["ann"], 1)))
    conversation.say(2, msgspec.structs.replace(own("cat", IndirectAck(NAMES["ann"], 1), sequence=2), signature=b"x"))
    conversation.say(2, own("cat", IndirectAck(NAMES["eve"], 1), sequence=3))
    silence(conversation, SHORT_HEARTBEAT.timeout_s - SHORT_HEARTBEAT.suspect_s)
    assert [link.peer for link in conversation.mesh.links()] == [NAMES["bob"]]


def test_helper_that_has_just_heard_the_peer_acks_at_once(conversation):
    conversation.say(1, wire.Pong(1))
    conversation.forget()
    conversation.say(2, own("cat", IndirectPing(NAMES["ann"], 5)))
    assert asked(conversation) == ["cat"]
    assert "<< 1: ping" not in conversation.page()


def test_helper_pings_the_peer_and_acks_its_answer(conversation):
    silence(conversation, 1.0)
    conversation.forget()
    conversation.say(2, own("cat", IndirectPing(NAMES["ann"], 5)))
    conversation.say(2, own("bob", IndirectPing(NAMES["ann"], 9)))
    assert asked(conversation) == []
    assert conversation.page().count("<< 1: ping") == 2
    conversation.say(1, wire.Pong(2))
    assert asked(conversation) == ["cat", "bob"]
    conversation.forget()
    conversation.say(1, wire.Pong(3))
    assert asked(conversation) == [], "once"


def test_invalid_indirect_pings_are_ignored(conversation):
    conversation.say(2, own("cat", IndirectPing(NAMES["eve"], 5)))
    for sequence, payload in ((2, b""), (3, b"\xc1"), (4, msgspec.msgpack.encode([7, "later"]))):
        unicast = write_unicast(SIGNERS["cat"], MESH_CHANNEL, NAMES["me"], payload, epoch=1, sequence=sequence)
        conversation.say(2, unicast)
    assert "<<" not in conversation.page()
    assert len(conversation.mesh.links()) == 2


def test_waiting_requesters_are_limited(conversation):
    silence(conversation, 1.0)
    for number in range(3 * REQUESTERS_MAX):
        conversation.say(2, own("cat", IndirectPing(NAMES["ann"], number), sequence=number + 1))
    conversation.forget()
    conversation.say(1, wire.Pong(2))
    assert asked(conversation) == ["cat"], "one ack for each requester"


def test_neighbour_without_other_neighbours_needs_no_indirect_ping():
    conversation = Conversation(discovery=False)
    conversation.meet(1, "ann", record("ann", 1, 1, ["me"]))
    for _ in range(40):
        conversation.pass_time(0.1)
    assert conversation.mesh.links() == ()
    assert "unicast" not in conversation.page()


def test_busy_process_waits_longer_for_others(conversation):
    for _ in range(9):
        conversation.pass_time(7.0)
        conversation.say(1, wire.Pong(1))
        conversation.say(2, wire.Pong(1))
    silence(conversation, SHORT_HEARTBEAT.timeout_s + 1.0)
    assert len(conversation.mesh.links()) == 2, "its timers are late, so its timeouts are extended"
