"""Feeds random frames, links and owner changes to a `Mesh` with tiny limits, and checks for errors and leaked state."""

import random

import pytest

import gossip
from gossip import UNPROVEN, LinkId, Mesh, MeshOptions, Reason, document_sync, record_store, shares, wire
from gossip.document import write_document
from gossip.record import RecordBody, seal
from gossip.unicast import write_unicast
from tests.unit.gossip.fake_signer import FakeSigner, fake_verify
from tests.unit.gossip.transcript import Words

ME = FakeSigner("me")
SIGNERS = [ME, *(FakeSigner(f"peer {number}") for number in range(11))]
NAMES = [signer.name for signer in SIGNERS]


def open_mesh(snapshot, now):
    mesh = Mesh(
        signer=ME,
        verify=fake_verify,
        is_member=lambda _, proofs: not proofs,
        epoch=1,
        options=MeshOptions(dial_addresses=lambda *_: (), stated_time=lambda _, summary, __: len(summary)),
        rng=random.Random(1),
        snapshot=snapshot,
        now=now,
    )
    mesh.register("words", Words())
    return mesh


def random_frame(rng, step):
    signers, version = rng.choices(SIGNERS, k=rng.randint(1, 5)), max(0, step + rng.randint(-9, 9))
    entries = tuple(wire.DigestEntry(signer.name, 1, version, b"") for signer in signers)

    def content():
        return bytes(rng.choice((0, 10, 300, 2000)))

    def body():
        links = tuple(rng.sample(NAMES, rng.randint(0, 8)))
        return RecordBody(content(), links, addresses=content(), proofs=(b"false",) * (rng.random() < 0.1))

    match rng.randrange(9):
        case 0 | 1 | 2:
            return wire.Records(tuple(seal(signer, 1, version + rng.randrange(3), body()) for signer in signers))
        case 3 | 4:
            return wire.DocumentDigest(entries, is_complete=rng.random() < 0.5)
        case 5 | 6:
            return wire.Documents(tuple(write_document(signer, 1, version, content()) for signer in signers))
        case 7:
            return write_unicast(signers[0], "words", signers[-1].name, content(), epoch=1, sequence=version)
    names = tuple(signer.name for signer in signers)
    others = (wire.Digest(entries), wire.Request(names), wire.DocumentRequest(names), wire.StateHash(b"", ()))
    return rng.choice(others)


def random_owners(rng):
    owners = rng.sample(NAMES, rng.randint(0, len(NAMES)))
    groups = ((), (NAMES[1],), (NAMES[1], NAMES[2]), (UNPROVEN, NAMES[1]), (UNPROVEN, NAMES[1], NAMES[2]))
    return gossip.NameOwners(frozenset(owners), {owner: (*rng.choice(groups), owner) for owner in owners})


def random_inputs(rng, step, links):
    if len(links) < 3 or rng.random() < 0.02:
        link, hello = LinkId(step + 1), wire.Hello(1, 1, 1, step)
        opened = gossip.LinkOpened(
            link, rng.choice(NAMES), f"192.0.2.{rng.randrange(4)}:1", outbound=False, target=None
        )
        return [opened, gossip.FrameReceived(link, wire.encode(hello))]
    link = rng.choice(links)
    if rng.random() < 0.85:
        return [gossip.FrameReceived(link, wire.encode(random_frame(rng, step)))]
    others = (
        gossip.LinkClosed(link, Reason("reset")),
        gossip.LinkBlocked(link),
        gossip.LinkFree(link),
        gossip.PublishDocument(bytes(step)),
    )
    return [rng.choice((*others, random_owners(rng), random_owners(rng)))]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_full_limits_break_no_law_and_forgotten_peers_leave_nothing(seed, monkeypatch):
    monkeypatch.setattr(shares, "UNPROVEN_MAX", 4)
    monkeypatch.setattr(shares, "WORK_BURST_US", 50_000)
    monkeypatch.setattr(record_store, "NON_OWNERS_MAX", 3)
    monkeypatch.setattr(record_store, "USUAL_BYTES", 1500)
    monkeypatch.setattr(document_sync, "USUAL_BYTES", 300)
    monkeypatch.setattr(document_sync, "ABSENT_S", 1.0)
    rng, now = random.Random(seed), 0.0
    mesh = open_mesh(None, now)
    for step in range(600):
        now += rng.choice((0, 0, 0.01, 0.06, 0.3))
        mesh.tick(now)
        for event in random_inputs(rng, step, [link.link for link in mesh.links()]):
            mesh.receive(event, now)
        mesh.outputs()
        assert not mesh.check()
        assert all(view.next_hop for view in mesh.peers() if view.hops)
        if rng.random() < 0.005:
            mesh = open_mesh(mesh.snapshot(), now)
