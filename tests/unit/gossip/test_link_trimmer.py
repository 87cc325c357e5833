"""Tests which surplus links are closed, and when."""

from gossip import FrameReceived, LinkId, LinkOpened, Target, TargetPhase, wire
from gossip.link_trimmer import LINK_AGE_MIN_S, SPARE_LINKS, TRIM_DELAY_S, TRIM_INTERVAL_S
from gossip.record import RecordBody, seal
from tests.unit.gossip.fake_signer import FakeSigner
from tests.unit.gossip.transcript import Conversation

PEERS = sorted((FakeSigner(f"peer {number}") for number in range(15)), key=lambda signer: signer.name)
ME = FakeSigner("me").name


def said(signer, *links):
    return seal(signer, 1, 1, RecordBody(b"", tuple(sorted(links))))


def linked(conversation, links, *, target=None, place="h{number}:1"):
    """Open links to the given peers, each of which lists the given neighbours in its record."""
    for number, names in links.items():
        ident, signer = LinkId(number + 1), PEERS[number]
        dialled = Target("h:1") if number == target else None
        if dialled is not None:
            conversation.connect("h:1")
        conversation.mesh.receive(
            LinkOpened(ident, signer.name, place.format(number=number), outbound=dialled is not None, target=dialled),
            conversation.now,
        )
        frames = (wire.Hello(1, 1, 1, 1), wire.Pong(1), wire.Records((said(signer, ME, *names),)))
        for frame in frames:
            conversation.mesh.receive(FrameReceived(ident, wire.encode(frame)), conversation.now)
    conversation.mesh.outputs()
    conversation.forget()


def live(conversation, seconds):
    """Advance the clock while all peers keep sending frames. Return the peers whose links were closed."""
    before = {link.peer for link in conversation.mesh.links()}
    for _ in range(round(seconds / 0.25)):
        conversation.pass_time(0.25)
        for link in conversation.mesh.links():
            conversation.mesh.receive(FrameReceived(link.link, wire.encode(wire.Pong(99))), conversation.now)
        conversation.mesh.outputs()
    return sorted(before - {link.peer for link in conversation.mesh.links()})


def all_but(but):
    return tuple(signer.name for number, signer in enumerate(PEERS[:7]) if number != but)


FULL = {number: all_but(number) for number in range(7)}
"""Seven peers that are all linked to each other and to us. In this mesh of eight, each peer aims for three links."""


def test_surplus_links_are_closed(conversation):
    linked(conversation, FULL)
    gone = live(conversation, LINK_AGE_MIN_S + 1.0)
    assert len(conversation.mesh.links()) == 3 + SPARE_LINKS
    assert len(gone) == 2
    assert "bye: 'there are enough links', code 3" in conversation.page()
    assert live(conversation, 3.0) == []


def test_many_peers_at_one_address_cannot_displace_links(conversation):
    linked(conversation, {number: all_but(number) for number in range(3)})
    linked(conversation, dict.fromkeys(range(3, 14), (ME,)), place="evil:1")
    assert live(conversation, LINK_AGE_MIN_S + TRIM_DELAY_S + 3.0) == []
    linked(conversation, {14: ()}, place="evil:1")
    assert PEERS[14].name not in {link.peer for link in conversation.mesh.links()}, (
        "this address has as many links as are accepted"
    )
    linked(conversation, {14: ()})
    assert PEERS[14].name in {link.peer for link in conversation.mesh.links()}, "another address has room"


def test_young_links_are_kept(conversation):
    linked(conversation, FULL)
    assert live(conversation, LINK_AGE_MIN_S - 0.25) == []


def test_neighbours_with_the_most_links_are_closed_first(conversation):
    linked(conversation, FULL | {0: all_but(0)[:4], 3: (*all_but(3), PEERS[9].name)})
    live(conversation, LINK_AGE_MIN_S - 0.25)
    gone = live(conversation, TRIM_INTERVAL_S)
    assert PEERS[3].name in gone and PEERS[0].name not in gone
    assert len(gone) == 2


def test_only_link_of_a_neighbour_to_the_mesh_is_kept(conversation):
    far = tuple(PEERS[number].name for number in (8, 9, 10, 11))
    linked(conversation, FULL | {0: far})
    gone = live(conversation, LINK_AGE_MIN_S + 5.0)
    assert PEERS[0].name not in gone
    assert len(gone) == 2


def test_neighbours_with_few_links_are_kept(conversation):
    few = {number: (PEERS[(number + 1) % 7].name, PEERS[(number - 1) % 7].name) for number in range(7)}
    linked(conversation, few)
    assert live(conversation, LINK_AGE_MIN_S + 5.0) == []


def test_neighbours_that_need_another_link_are_closed_later(conversation):
    ring = {number: tuple(PEERS[(number + step) % 7].name for step in (1, -1, 2)) for number in range(7)}
    linked(conversation, ring)
    others = tuple(said(signer) for signer in PEERS[7:])
    # These records grow the mesh to sixteen peers, so each peer aims for four links.
    conversation.say(1, wire.Records(others))
    assert live(conversation, TRIM_DELAY_S - 0.25) == []
    gone = live(conversation, 1.5)
    assert len(gone) == 1


def test_targets_are_closed_last_and_need_no_link_while_reachable(conversation):
    linked(conversation, FULL | {6: (*all_but(6), PEERS[9].name)}, target=6)
    assert PEERS[6].name not in live(conversation, LINK_AGE_MIN_S + 5.0)
    conversation.say(7, wire.bye("there are enough links", wire.ByeCode.SURPLUS))
    (target,) = conversation.mesh.targets()
    assert target.phase is TargetPhase.REACHED
    conversation.forget()
    for link in conversation.mesh.links():
        conversation.close(link.link)
    live(conversation, 0.5)
    assert "dial h:1" in conversation.page(), "it is no longer reachable through other hosts"


def test_without_discovery_no_link_is_closed():
    conversation = Conversation(discovery=False)
    linked(conversation, FULL)
    assert live(conversation, LINK_AGE_MIN_S + 5.0) == []


def test_surplus_new_link_is_closed_before_it_is_published(conversation):
    five = {number: (*all_but(number)[:3], PEERS[8].name) for number in range(5)}
    linked(conversation, five)
    live(conversation, 1.0)
    conversation.say(1, wire.Records((said(PEERS[8], *(PEERS[number].name for number in range(5))),)))
    version = conversation.mesh.peers()[0].version
    conversation.connect("h:9")
    ident = LinkId(9)
    conversation.mesh.receive(
        LinkOpened(ident, PEERS[8].name, "h:9", outbound=True, target=Target("h:9")), conversation.now
    )
    conversation.mesh.receive(FrameReceived(ident, wire.encode(wire.Hello(1, 1, 1, 0))), conversation.now)
    assert [view.phase for view in conversation.mesh.targets()] == [TargetPhase.REACHED]
    conversation.mesh.outputs()
    live(conversation, 2.0)
    assert conversation.mesh.peers()[0].version == version
    opened = LinkOpened(LinkId(10), PEERS[9].name, "h:10", outbound=False, target=None)
    conversation.mesh.receive(opened, conversation.now)
    conversation.mesh.receive(FrameReceived(LinkId(10), wire.encode(wire.Hello(1, 1, 1, 1))), conversation.now)
    assert PEERS[9].name in [link.peer for link in conversation.mesh.links()], (
        "a peer without another route is accepted"
    )
