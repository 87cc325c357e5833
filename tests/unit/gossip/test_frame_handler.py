"""Tests that frames on a closed link or a link to ourselves have no effect. `test_mesh.py` covers other frames."""

from gossip import Counters, FrameReceived, LinkId, wire
from tests.unit.gossip.transcript import record


def test_frames_of_unknown_links_are_ignored(conversation):
    for frame in (wire.encode(wire.Ping(1)), b"\xc1", b""):
        conversation.mesh.receive(FrameReceived(LinkId(7), frame), conversation.now)
    assert conversation.mesh.counters() == Counters()


def test_invalid_frame_closes_a_self_link(conversation):
    conversation.open(1, "me")
    conversation.forget()
    conversation.mesh.receive(FrameReceived(LinkId(1), b"\xc1"), conversation.now)
    assert [str(output) for output in conversation.mesh.outputs()] == [
        "CloseLink(link=1, reason='this is the peer itself')"
    ]


def test_frames_after_a_violation_are_ignored(conversation):
    conversation.meet(1, "bob")
    conversation.mesh.receive(FrameReceived(LinkId(1), b"\xc1"), conversation.now)
    conversation.say(1, wire.Records((record("ann", 1, 1),)))
    assert len(conversation.mesh.peers()) == 1
