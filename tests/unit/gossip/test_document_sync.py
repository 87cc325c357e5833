"""Tests document replication with transcripts of a Mesh. The peer names sort as eve < ann < cat < bob < me < dan."""

import pytest
from msgspec.structs import replace

import gossip
from gossip import DOCUMENT_BYTES_MAX, Counters, LinkBlocked, LinkFree, LinkId, LocalMisuse, NameOwners, PublishDocument
from gossip.document import Document, write_document
from gossip.document_sync import WRITE_BYTES_BURST, WRITE_INTERVAL_S
from gossip.link import DOCUMENT_BYTES_BURST
from gossip.record_sync import FORGED_MAX, FORWARD_DELAY_S
from gossip.wanted_documents import REQUEST_INTERVAL_S, REQUEST_TIMEOUT_S
from gossip.wire import ChannelDigest, DigestEntry, DocumentDigest, DocumentRequest, Documents, StateHash
from tests.unit.gossip.transcript import NAMES, SIGNERS, Conversation, record


def document(origin, version, content=b"pods"):
    return write_document(SIGNERS[origin], 1, version, content)


def announced(*documents, is_complete=False):
    return DocumentDigest(tuple(DigestEntry(it.origin, *it.rank) for it in documents), is_complete)


def conversation_with(*peers, snapshot=None):
    """Return a conversation with a link to each of the given peers, in which all peers own addresses."""
    it = Conversation(snapshot=snapshot)
    it.feed(NameOwners(frozenset(NAMES.values())))
    for number, peer in enumerate(peers, start=1):
        it.meet(number, peer, record(peer, 1, 1, ["me"]))
    for _ in range(2):
        it.pass_time(0.2)
    it.forget()
    return it


def receive(conversation, link, *documents):
    """Let a neighbour announce and send documents."""
    conversation.say(link, announced(*documents))
    conversation.say(link, Documents(documents))


def test_own_document_is_announced_and_sent_on_request():
    conversation = conversation_with("ann", "bob")
    for _ in range(2):
        conversation.feed(PublishDocument(b"pods"))
    conversation.say(1, DocumentRequest((NAMES["me"], NAMES["eve"])))
    conversation.reads("""
        >> PublishDocument(content=b'pods')
        << document of me changed
        << 1: document digest me@1.1
        << 2: document digest me@1.1
        << persist
        >> PublishDocument(content=b'pods')
        >> 1: request documents me eve
        << 1: documents me@1.1
    """)
    assert conversation.mesh.document(NAMES["me"]) == b"pods"


def test_changes_within_a_moment_are_one_document():
    conversation = conversation_with("ann")
    for content in (b"1", b"2", b"3"):
        conversation.feed(PublishDocument(content))
    conversation.forget()
    conversation.pass_time(WRITE_INTERVAL_S)
    conversation.reads("""
        >> 0.45 s
        << document of me changed
        << 1: document digest me@1.2
    """)
    assert conversation.mesh.document(NAMES["me"]) == b"3"


def test_new_document_is_requested_once_and_announced_to_others():
    conversation = conversation_with("ann", "bob", "cat")
    conversation.say(1, announced(document("eve", 1)))
    conversation.say(2, announced(document("eve", 1)))
    conversation.say(1, Documents((document("eve", 1),)))
    conversation.say(2, announced(document("eve", 1)))
    conversation.pass_time(FORWARD_DELAY_S)
    conversation.reads("""
        >> 1: document digest eve@1.1
        << 1: request documents eve
        >> 2: document digest eve@1.1
        >> 1: documents eve@1.1
        << document of eve changed
        << persist
        >> 2: document digest eve@1.1
        >> 0.42 s
        << 3: document digest eve@1.1
    """)
    assert conversation.mesh.document(NAMES["eve"]) == b"pods"


def test_document_is_requested_from_another_neighbour_after_a_timeout():
    conversation = conversation_with("ann", "bob")
    for link in (1, 2):
        conversation.say(link, announced(document("eve", 1)))
    conversation.forget()
    conversation.pass_time(REQUEST_TIMEOUT_S)
    assert "<< 2: request documents eve" in conversation.page()


def test_a_neighbour_that_answers_late_is_asked_less_and_less_often():
    conversation = conversation_with("ann")
    conversation.say(1, announced(document("eve", 1)))
    while conversation.now < 125:
        conversation.say(1, gossip.wire.Pong(1))
        conversation.tick()
    assert conversation.page().count("request documents eve") == 5
    conversation.say(1, Documents((document("eve", 1),)))
    assert conversation.mesh.document(NAMES["eve"]) == b"pods"


def test_late_document_is_accepted_after_all_its_links_have_ended():
    conversation = conversation_with("ann", "bob")
    conversation.say(1, announced(document("eve", 1)))
    conversation.close(1)
    conversation.pass_time(REQUEST_TIMEOUT_S)
    conversation.say(2, Documents((document("eve", 1),)))
    assert conversation.mesh.document(NAMES["eve"]) == b"pods"


def test_documents_of_a_busy_mesh_are_requested_together_from_few_neighbours():
    conversation = conversation_with("ann", "bob")
    conversation.say(1, announced(document("dan", 1)))
    assert "<< 1: request documents dan" in conversation.page(), "the first request does not wait"
    conversation.forget()
    conversation.say(1, announced(document("eve", 1), document("cat", 1)))
    conversation.say(2, announced(document("cat", 1)))
    assert "request" not in conversation.page()
    conversation.pass_time(REQUEST_INTERVAL_S)
    assert "<< 1: request documents eve cat" in conversation.page()


def test_newer_document_that_was_announced_meanwhile_is_requested_next():
    conversation = conversation_with("ann")
    for version in (1, 2):
        conversation.say(1, announced(document("eve", version)))
    conversation.forget()
    conversation.say(1, Documents((document("eve", 1),)))
    conversation.pass_time(REQUEST_INTERVAL_S)
    assert "<< 1: request documents eve" in conversation.page()


def test_old_document_in_place_of_the_requested_one_is_ignored():
    conversation = conversation_with("ann")
    receive(conversation, 1, document("eve", 2))
    conversation.say(1, announced(document("eve", 3)))
    conversation.pass_time(REQUEST_INTERVAL_S)
    conversation.say(1, Documents((document("eve", 1, b"former labels"),)))
    assert conversation.mesh.document(NAMES["eve"]) == b"pods"


def test_document_of_a_new_peer_waits_until_it_owns_addresses():
    conversation = conversation_with("ann")
    conversation.feed(NameOwners(frozenset({NAMES["me"], NAMES["ann"]})))
    conversation.forget()
    conversation.say(1, announced(document("eve", 1)))
    assert "request" not in conversation.page()
    conversation.feed(NameOwners(frozenset(NAMES.values())))
    conversation.pass_time(REQUEST_INTERVAL_S)
    assert "<< 1: request documents eve" in conversation.page()


def test_document_of_a_former_owner_is_forgotten():
    conversation = conversation_with("ann")
    receive(conversation, 1, document("eve", 1))
    conversation.forget()
    conversation.feed(NameOwners(frozenset({NAMES["me"], NAMES["ann"]})))
    assert "<< document of eve changed" in conversation.page()
    assert conversation.mesh.document(NAMES["eve"]) is None


def test_peer_that_owns_no_addresses_publishes_no_document():
    conversation = Conversation()
    conversation.feed(NameOwners(frozenset({NAMES["ann"]})))
    conversation.feed(PublishDocument(b"pods"))
    assert conversation.mesh.document(NAMES["me"]) is None
    conversation.feed(NameOwners(frozenset({NAMES["ann"], NAMES["me"]})))
    assert conversation.mesh.document(NAMES["me"]) == b"pods"


def test_differing_hash_is_answered_with_all_ranks():
    conversation = conversation_with("ann")
    conversation.feed(PublishDocument(b"pods"))
    conversation.forget()
    state_hash = StateHash(conversation.mesh.fingerprint(), (ChannelDigest("words", b""),), b"different")
    conversation.say(1, state_hash)
    conversation.say(1, announced(document("eve", 1), is_complete=True))
    conversation.reads("""
        >> 1: state hash words=
        << 1: document digest me@1.1, complete
        >> 1: document digest eve@1.1, complete
        << 1: document digest me@1.1
        << 1: request documents eve
    """)


def test_new_link_and_changed_record_send_no_document():
    conversation = conversation_with("ann")
    conversation.feed(PublishDocument(b"pods"))
    conversation.forget()
    conversation.meet(2, "bob", record("bob", 1, 1, ["me"]))
    conversation.pass_time(1.0)
    assert "<< 1: records" in conversation.page()
    assert "document" not in conversation.page()


def test_blocked_link_gets_the_announcement_afterwards():
    conversation = conversation_with("ann")
    conversation.feed(LinkBlocked(LinkId(1)))
    conversation.feed(PublishDocument(b"pods"))
    conversation.say(1, DocumentRequest((NAMES["me"],)))
    assert "<< 1:" not in conversation.page()
    conversation.feed(LinkFree(LinkId(1)))
    assert "<< 1: document digest me@1.1" in conversation.page()


def test_document_that_was_not_requested_is_ignored():
    conversation = conversation_with("ann")
    conversation.say(1, Documents((document("eve", 1),)))
    assert conversation.mesh.document(NAMES["eve"]) is None


def test_forged_documents_close_the_link():
    conversation = conversation_with("ann")
    forged = replace(document("eve", 1), content=b"lies")
    conversation.say(1, announced(forged))
    conversation.say(1, Documents((forged,) * FORGED_MAX))
    assert conversation.mesh.links() == ()
    assert conversation.mesh.document(NAMES["eve"]) is None
    assert conversation.mesh.counters() == Counters(forged=FORGED_MAX, violations=1)


def test_signature_of_a_record_is_not_valid_for_a_document():
    conversation = conversation_with("ann")
    its_record = record("eve", 1, 1)
    copied = Document(NAMES["eve"], 1, 1, its_record.public_key, its_record.body, its_record.signature)
    receive(conversation, 1, copied)
    assert conversation.mesh.document(NAMES["eve"]) is None


def test_peer_that_publishes_too_much_has_to_wait(monkeypatch):
    interval_s = 0.05
    monkeypatch.setattr("gossip.wanted_documents.REQUEST_INTERVAL_S", interval_s)
    conversation = conversation_with("ann")
    count = 0
    while count < 100:
        large = document("eve", count + 1, bytes(DOCUMENT_BYTES_MAX))
        conversation.forget()
        conversation.say(1, announced(large))
        conversation.pass_time(interval_s)
        if "request" not in conversation.page():
            break
        conversation.say(1, Documents((large,)))
        count += 1
    assert 2 * WRITE_BYTES_BURST <= count * DOCUMENT_BYTES_MAX <= 4 * WRITE_BYTES_BURST
    conversation.pass_time(10.0)
    assert "<< 1: request documents eve" in conversation.page()


def test_neighbour_that_requests_too_much_has_to_wait():
    conversation = conversation_with("ann")
    conversation.feed(PublishDocument(bytes(DOCUMENT_BYTES_MAX)))
    conversation.forget()
    for _ in range(100):
        conversation.say(1, DocumentRequest((NAMES["me"],) * 100))
    sent = conversation.page().count("<< 1: documents me")
    assert sent == -(-DOCUMENT_BYTES_BURST // (DOCUMENT_BYTES_MAX + 512))


def test_document_of_a_lost_run_is_replaced():
    """A host that has lost its state may write documents with lower ranks than in its earlier run."""
    conversation = conversation_with("ann")
    conversation.feed(PublishDocument(b"pods"))
    receive(conversation, 1, write_document(SIGNERS["me"], 1, 7, b"earlier pods"))
    conversation.forget()
    conversation.pass_time(1.0)
    assert "<< 1: document digest me@1.8" in conversation.page()
    assert conversation.mesh.document(NAMES["me"]) == b"pods"


def test_snapshot_has_all_documents():
    conversation = conversation_with("ann")
    conversation.feed(PublishDocument(b"pods"))
    receive(conversation, 1, document("eve", 1))
    again = conversation_with(snapshot=conversation.mesh.snapshot())
    assert [again.mesh.document(NAMES[peer]) for peer in ("me", "eve")] == [b"pods", b"pods"]


def test_too_large_document_is_a_mistake_of_the_caller():
    with pytest.raises(LocalMisuse):
        Conversation().feed(PublishDocument(bytes(DOCUMENT_BYTES_MAX + 1)))
