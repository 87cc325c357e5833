from gossip import Reason, TargetPhase, wire
from gossip.clone_watch import SHOWN_S, CloneWatch
from tests.unit.gossip.transcript import Conversation, record


def test_two_foreign_records_make_a_clone():
    watch = CloneWatch()
    watch.record_seen(b"h:1", 10.0)
    assert watch.view(10.0) is None
    watch.record_seen(b"h:2", 11.0)
    view = watch.view(12.0)
    assert view is not None
    assert (view.times, view.last_at, view.summary, view.address) == (2, 11.0, b"h:2", None)


def test_single_link_makes_a_clone():
    watch = CloneWatch()
    watch.link_seen("192.0.2.7:1", 5, 10.0)
    view = watch.view(10.0)
    assert view is not None
    assert (view.summary, view.address, view.epoch) == (None, "192.0.2.7:1", 5)


def test_old_signs_of_a_clone_are_forgotten():
    watch = CloneWatch()
    watch.link_seen("192.0.2.7:1", 5, 10.0)
    assert watch.view(10.0 + SHOWN_S) is not None
    assert watch.view(10.1 + SHOWN_S) is None
    watch.record_seen(b"", 20.0 + SHOWN_S)
    assert watch.view(20.0 + SHOWN_S) is None, "the count begins anew"


def test_mesh_reports_a_clone(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]))
    for version in (1, 2):
        conversation.say(1, wire.Records((record("me", 5 * version, 1, ["bob"], b"h:666"),)))
        conversation.pass_time(0.3)
    clone = conversation.mesh.clone()
    assert clone is not None
    assert clone.summary == b"h:666"
    assert Conversation().mesh.clone() is None


def test_dial_to_a_clone_is_reported(conversation):
    conversation.connect("h:1")
    conversation.open(1, "me", target="h:1")
    conversation.forget()
    conversation.say(1, wire.Hello(1, 1, 2, 0))
    conversation.reads("""
        >> 1: hello, wire 1 to 1, epoch 2, serial 0
        << close 1: another machine with this peer's identity
        << changed me
    """)
    (target,) = conversation.mesh.targets()
    assert (target.phase, target.reason) == (
        TargetPhase.OURSELVES,
        Reason("another machine with this peer's identity is there"),
    )
    clone = conversation.mesh.clone()
    assert clone is not None
    assert clone.address == "192.0.2.1:6783"


def test_self_links_are_limited_and_time_out(conversation):
    for link in range(1, 7):
        conversation.open(link, "me")
    assert conversation.page().count("hello") == 4
    assert conversation.page().count("close") == 2
    conversation.close(1)
    conversation.say(2, wire.Ping(1))
    conversation.forget()
    conversation.pass_time(3.5)
    conversation.reads("""
        >> 3.50 s
        << close 3: this is the peer itself
        << close 4: this is the peer itself
    """)
    assert conversation.mesh.deadline() is None
