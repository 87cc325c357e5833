from gossip import FrameReceived, LinkId, wire
from gossip.link_manager import SELF_LINKS_MAX
from tests.unit.gossip.transcript import Conversation, record


def test_later_release_with_a_common_version_is_accepted(conversation):
    conversation.open(1, "bob")
    conversation.say(1, wire.Hello(1, 9, 1, 1))
    assert conversation.mesh.links()[0].established


def test_release_without_a_common_version_gets_the_reason(conversation):
    conversation.open(1, "bob")
    conversation.forget()
    conversation.say(1, wire.Hello(2, 3, 1, 1))
    conversation.reads("""
        >> 1: hello, wire 2 to 3, epoch 1, serial 1
        << 1: bye: 'no common wire version: the peer has 2 to 3, we have 1 to 1'
        << close 1: no common wire version: the peer has 2 to 3, we have 1 to 1
    """)


def test_simultaneous_links_need_one_record(conversation):
    conversation.pass_time(1)
    conversation.open(1, "ann")
    conversation.open(2, "bob")
    conversation.open(3, "cat")
    conversation.forget()
    for link in (1, 2, 3):
        conversation.say(link, wire.Hello(1, 1, 1, 1))
    conversation.pass_time(0.1)
    conversation.reads("""
        >> 1: hello, wire 1 to 1, epoch 1, serial 1
        << 1: ping 1
        >> 2: hello, wire 1 to 1, epoch 1, serial 1
        << 2: ping 1
        >> 3: hello, wire 1 to 1, epoch 1, serial 1
        << 3: ping 1
        >> 1.10 s
        << 1: records me@1.2[ann,bob,cat]
        << 2: records me@1.2[ann,bob,cat]
        << 3: records me@1.2[ann,bob,cat]
        << changed me
    """)


def test_lost_neighbour_is_removed_from_our_record(conversation):
    conversation.meet(1, "ann", record("ann", 1, 1, ["me"]))
    conversation.meet(2, "bob", record("bob", 1, 1, ["me"]))
    conversation.pass_time(0.2)
    conversation.pass_time(0.2)
    conversation.forget()
    conversation.close(1)
    conversation.reads("""
        >> link 1 closed: reset
        << 2: records me@1.3[bob]
        << changed ann
        << changed me
    """)


def test_dialling_end_pings_and_sends_the_round_trip_time(conversation):
    conversation.meet(1, "ann")
    conversation.meet(2, "bob", target="h:2")
    conversation.meet(3, "cat", target="h:3")
    conversation.pass_time(0.25)
    conversation.mesh.receive(FrameReceived(LinkId(3), wire.encode(wire.Pong(1))), conversation.now)
    conversation.pass_time(0.25)
    conversation.forget()
    conversation.pass_time(1.25)
    conversation.say(1, wire.Ping(77, 1500))
    conversation.reads("""
        >> 1.75 s
        << 2: ping 2
        << 3: ping 2
        >> 1: ping 77, 1500 us
        << 1: pong 77
    """)


def test_self_links_are_limited(conversation):
    for link in range(1, SELF_LINKS_MAX + 1):
        conversation.open(link, "me")
    conversation.forget()
    conversation.open(SELF_LINKS_MAX + 1, "me")
    conversation.reads(f"""
        >> link {SELF_LINKS_MAX + 1} opened to me
        << close {SELF_LINKS_MAX + 1}: this is the peer itself
    """)


def test_pings_of_all_links_soon_go_out_together():
    conversation = Conversation(discovery=False)
    for link, peer in enumerate(("ann", "bob", "cat"), start=1):
        conversation.meet(link, peer, target=f"{peer}:1")
        conversation.pass_time(0.5)
    rounds = []
    while conversation.now < 115:
        for link in (1, 2, 3):
            conversation.say(link, wire.Pong(0))
        conversation.forget()
        conversation.tick()
        rounds.append(conversation.page().count(": ping "))
    assert [count for count in rounds if count][-4:] == [3, 3, 3, 3]
