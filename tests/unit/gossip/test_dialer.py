from gossip import PublishSummary, Target, TargetPhase, wire
from gossip.targets import REDIRECTED_S
from tests.unit.gossip.transcript import Conversation, record


def test_target_is_not_dialled_by_discovery(conversation):
    conversation.connect("dan:1")
    conversation.fail("dan:1")
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]), record("dan", 1, 1, summary=b"dan:1"))
    conversation.forget()
    conversation.pass_time(0.1)
    conversation.reads("""
        >> 0.10 s
        << 1: state hash words=
        << 1: records me@1.2[bob]
        << changed me
    """)


def test_failed_discovery_dial_is_repeated(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]), record("dan", 1, 1, summary=b"dan:1"))
    conversation.pass_time(0.1)
    conversation.fail("dan:1")
    conversation.pass_time(0.3)
    conversation.forget()
    conversation.pass_time(0.4)
    conversation.reads("""
        >> 0.80 s
        << dial dan:1
    """)
    assert conversation.mesh.targets() == ()


def test_target_waits_only_after_the_last_link_has_ended(conversation):
    conversation.connect("h:1")
    conversation.meet(1, "bob", target="h:1")
    conversation.open(2, "bob")
    conversation.close(1)
    assert [view.phase for view in conversation.mesh.targets()] == [TargetPhase.LINKED]
    conversation.close(2)
    assert [view.phase for view in conversation.mesh.targets()] == [TargetPhase.WAITING]


def test_peer_is_dialled_once_its_address_is_known(conversation):
    conversation.feed(PublishSummary(b"me:1"))
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]), record("dan", 1, 1))
    for _ in range(4):
        conversation.pass_time(0.9)
    conversation.say(1, wire.Records((record("dan", 1, 2, summary=b"dan:1"),)))
    conversation.forget()
    conversation.pass_time(0.5)
    conversation.reads("""
        >> 4.10 s
        << 1: state hash words=
        << dial dan:1
    """)


def refused(*others):
    """Return a conversation in which a hub at its link limit has rejected us and suggested the given addresses."""
    conversation = Conversation()
    conversation.connect("hub:1")
    conversation.open(1, "bob", target="hub:1")
    conversation.pass_time(1.0)
    conversation.forget()
    conversation.say(1, wire.Bye("no room", wire.ByeCode.BUSY, tuple(Target(other) for other in others)))
    conversation.tick()
    assert f"dial {others[0]}" in conversation.page()
    return conversation


def test_named_peers_are_dialled_before_the_full_one():
    conversation = refused("cat:1")
    while conversation.now < 101.0 + REDIRECTED_S:
        conversation.forget()
        conversation.tick()
    assert "dial hub:1" in conversation.page(), "the named peer does not answer"


def test_full_peer_is_dialled_again_after_all_named_ones_failed():
    conversation = refused("cat:1", "dan:1")
    conversation.forget()
    conversation.fail("cat:1")
    conversation.tick()
    assert "dial dan:1" in conversation.page()
    assert "dial hub:1" not in conversation.page()
    conversation.fail("dan:1")
    assert "dial hub:1" in conversation.page()


def test_full_peer_is_dialled_again_if_the_named_one_is_full():
    conversation = refused("cat:1")
    conversation.open(2, "cat", target="cat:1")
    conversation.forget()
    conversation.say(2, wire.Bye("no room", wire.ByeCode.BUSY, ()))
    assert "dial hub:1" in conversation.page()
