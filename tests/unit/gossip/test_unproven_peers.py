"""Tests that unproven peers have lower priority than proven peers for links, dials and the snapshot."""

from gossip import UNPROVEN, LinkId, LinkOpened, NameOwners, wire
from gossip.document import write_document
from gossip.link import LINKS_MAX
from gossip.link_trimmer import UNPROVEN_AGE_S
from gossip.mesh import decode_snapshot
from gossip.record import RecordBody, seal
from tests.unit.gossip.fake_signer import FakeSigner
from tests.unit.gossip.transcript import NAMES, SIGNERS, Conversation, record

GHOSTS = [FakeSigner(f"ghost {number}") for number in range(200)]


def among_ghosts(*, discovery=True):
    conversation = Conversation(discovery=discovery)
    lineages = {ghost.name: (UNPROVEN, NAMES["eve"], ghost.name) for ghost in GHOSTS}
    conversation.feed(NameOwners(frozenset({*lineages, *NAMES.values()}), lineages))
    return conversation


def linked(conversation):
    return [link.peer for link in conversation.mesh.links()]


def test_old_link_to_an_unproven_peer_gives_way_to_a_new_link():
    conversation = among_ghosts(discovery=False)
    numbers = range(10, 10 + LINKS_MAX)
    for number in numbers:
        conversation.feed(LinkOpened(LinkId(number), GHOSTS[number].name, "192.0.2.9:1", outbound=False, target=None))
        conversation.say(number, wire.Hello(1, 1, 1, 1))
    conversation.open(1, "ann")
    assert NAMES["ann"] not in linked(conversation)
    for _ in range(int(UNPROVEN_AGE_S)):
        conversation.pass_time(1)
        for number in numbers:
            conversation.say(number, wire.Ping(1))
    conversation.open(2, "ann")
    assert NAMES["ann"] in linked(conversation) and len(linked(conversation)) == LINKS_MAX


def test_proven_peer_is_dialled_before_a_crowd_of_unproven_ones():
    conversation = among_ghosts()
    crowd = [seal(ghost, 1, 1, RecordBody(b"ghost%d:1" % number, ())) for number, ghost in enumerate(GHOSTS)]
    conversation.meet(1, "bob", *crowd, record("dan", 1, 1, summary=b"dan:1"))
    conversation.pass_time(1)
    assert "<< dial dan:1" in conversation.page()


def test_snapshot_has_no_document_of_an_unproven_peer():
    conversation = among_ghosts()
    conversation.meet(1, "bob")
    documents = tuple(write_document(signer, 1, 1, b"pods") for signer in (GHOSTS[0], SIGNERS["bob"]))
    conversation.say(1, wire.DocumentDigest(tuple(wire.DigestEntry(it.origin, *it.rank) for it in documents), False))
    conversation.say(1, wire.Documents(documents))
    assert conversation.mesh.document(GHOSTS[0].name) == b"pods"
    assert decode_snapshot(conversation.mesh.snapshot()).documents == documents[1:]
