"""Fuzzes, guided by coverage, what can be sent to an agent: python -m tests.fuzz.frames [TARGET [SECONDS]].

    mesh       frames of a member to a Mesh with two links and a channel: nothing raises, all its laws hold afterwards,
               and what it keeps and answers stays bounded
    ring       messages of a member to an allocator that has a ring: the same
    handshake  bytes of a stranger to the accepting end of a link: the one error that is meant for it, or silence
    invitation the same with an open invitation; and any text as an invitation, and any bytes as the answer to one
    dns        queries and responses to each of our DNS parsers: nothing raises, and they agree with dnspython

The input is a list of pieces, each a mutation of what the protocol itself would say. A crash is written to a file by
libFuzzer and can be run again by naming it. Hypothesis tests the same codecs without coverage in every `make test`
(tests/property); a running agent is attacked over its port by tests/e2e/test_attacks_on_limits.py.
"""

import os
import random
import sys
from collections.abc import Callable
from contextlib import suppress
from ipaddress import IPv4Network

import atheris
import dns.message
import dns.rrset
import msgspec

with atheris.instrument_imports(
    include=[
        "gossip",
        "ipam_crdt",
        "weavemesh.mesh.control.transport",
        "weavemesh.credentials",
        "weavemesh.access.invitations",
        "weavemesh.containers.dns",
        "weavemesh.policy.domains",
    ]
):
    import gossip
    from gossip import LinkId, Mesh, MeshOptions, wire
    from gossip.document import write_document
    from gossip.record import RecordBody, seal
    from ipam_crdt import Allocate, Allocator, Electorate, MessageReceived, Owner, PeersReachable, RingReceived
    from tests.toolkit.dns_bytes import check_parsers
    from tests.unit.gossip.fake_signer import FakeSigner, fake_verify
    from weavemesh.access.invitations.token import Grant, Invitation
    from weavemesh.base.errors import UserError
    from weavemesh.credentials.certificates import LeafIssuer, MembershipAuthority
    from weavemesh.credentials.identity import Identity
    from weavemesh.mesh.control.transport.failure import LinkFailed
    from weavemesh.mesh.control.transport.framing import FrameDecoder, FrameViolation, encode_frame
    from weavemesh.mesh.control.transport.guests import Guests, drop_invalid_server_name
    from weavemesh.mesh.control.transport.tls import TlsChannel

PIECES_MAX = 64
ANSWER_BYTES_PER_PIECE_MAX = 64 * 1024
"""A piece of a few bytes must not bring about more than what a mesh of three has to say."""
UNIVERSE = IPv4Network("10.32.0.0/24")


class State:
    """A channel that keeps nothing."""

    def digest(self) -> bytes:
        return b"digest"

    def state(self) -> bytes:
        return b"state"


def pieces(data: bytes, seeds: list[bytes]) -> list[bytes]:
    """Cut the input: a byte says how long a piece is and whether it is one of the seeds with bytes changed."""
    found: list[bytes] = []
    while data and len(found) < PIECES_MAX:
        head, data = data[0], data[1:]
        length = head & 0x1F
        given, data = data[:length], data[length:]
        if head & 0x80 and given:
            piece = bytearray(seeds[given[0] % len(seeds)])
            for at, value in zip(given[1::2], given[2::2], strict=False):
                if piece:
                    piece[at % len(piece)] ^= value
            found.append(bytes(piece))
        else:
            found.append(given)
    return found


def mesh_target() -> Callable[[bytes], None]:
    me, ann, bob = FakeSigner("me"), FakeSigner("ann"), FakeSigner("bob")
    records = tuple(
        seal(signer, epoch, version, RecordBody(b"summary", (other.name,)))
        for signer, other, epoch, version in ((ann, me, 1, 1), (ann, bob, 1, 2), (bob, ann, 2, 1), (me, ann, 9, 1))
    )
    document = write_document(ann, 1, 1, b"pods")
    seeds = [
        wire.encode(frame)
        for frame in (
            wire.Hello(1, 1, 1, 1),
            wire.bye("no", wire.ByeCode.BUSY, (gossip.Target("192.0.2.9:6783"),)),
            wire.Ping(1),
            wire.Pong(1),
            wire.StateHash(bytes(16), (wire.ChannelDigest("ipam", b"other"),), b"other"),
            wire.Digest((wire.DigestEntry(ann.name, 1, 1, bytes(8)), wire.DigestEntry(bob.name, 9, 9, bytes(8)))),
            wire.Request((ann.name, me.name)),
            wire.Records(records),
            wire.State("ipam", b"state", answer=True),
            wire.News("ipam", b"news"),
            wire.News("another", b"news"),
            wire.DocumentDigest((wire.DigestEntry(ann.name, *document.rank),), is_complete=True),
            wire.DocumentRequest((ann.name, me.name)),
            wire.Documents((document,)),
            wire.Unicast("ipam", ann.name, me.name, 8, 1, 1, ann.public_key, b"payload", bytes(32)),
        )
    ]

    def run(data: bytes) -> None:
        mesh = Mesh(
            signer=me,
            verify=fake_verify,
            is_member=lambda _name, _proofs: True,
            epoch=1,
            options=MeshOptions(dial_addresses=lambda _, said: (gossip.Target("192.0.2.7:6783"),) if said else ()),
            rng=random.Random(1),
            snapshot=None,
            now=0.0,
        )
        mesh.register("ipam", State())
        mesh.receive(gossip.PublishSummary(b"mine"), 0.0)
        mesh.receive(gossip.NameOwners(frozenset({me.name, ann.name})), 0.0)
        mesh.receive(gossip.PublishDocument(b"mine"), 0.0)
        for number, signer in ((1, ann), (2, bob)):
            mesh.receive(
                gossip.LinkOpened(LinkId(number), signer.name, "192.0.2.1:1", outbound=False, target=None), 0.0
            )
            mesh.receive(gossip.FrameReceived(LinkId(number), seeds[0]), 0.0)
        mesh.outputs()
        now, said = 0.0, pieces(data, seeds)
        for number, piece in enumerate(said):
            now += 0.1 * (number % 7 == 0)
            mesh.receive(gossip.FrameReceived(LinkId(1 + number % 2), piece), now)
            mesh.tick(now)
        answered = sum(len(output.frame) for output in mesh.outputs() if isinstance(output, gossip.SendFrame))
        assert answered <= ANSWER_BYTES_PER_PIECE_MAX * (1 + len(said)), "an answer out of proportion"
        assert mesh.check() == [], mesh.check()
        Mesh(
            signer=me,
            verify=fake_verify,
            is_member=lambda _name, _proofs: True,
            epoch=2,
            options=MeshOptions(dial_addresses=lambda *_: ()),
            rng=random.Random(1),
            snapshot=mesh.snapshot(),
            now=now,
        )

    return run


def ring_target() -> Callable[[bytes], None]:
    def allocator(name: str, electorate: Electorate | None) -> Allocator:
        return Allocator(
            owner=Owner(name),
            universe=UNIVERSE,
            electorate=electorate,
            snapshot=None,
            rng=random.Random(1),
            now=0.0,
            unix_offset=0.0,
        )

    founder = allocator("ann", Electorate.addressed(0))
    founder.receive(Allocate("pod", 10.0), 0.0)
    state = founder.state()
    joiner = allocator("bob", None)
    joiner.receive(RingReceived(Owner("ann"), state), 0.0)
    joiner.receive(PeersReachable((Owner("ann"),)), 0.0)
    joiner.receive(Allocate("pod", 10.0), 0.0)
    asked = [output.payload for output in joiner.outputs() if hasattr(output, "payload")]
    seeds = [state, joiner.state(), *asked]

    def run(data: bytes) -> None:
        me = allocator("ann", Electorate.addressed(0))
        me.receive(PeersReachable((Owner("bob"),)), 0.0)
        me.receive(Allocate("pod", 10.0), 0.0)
        for number, piece in enumerate(pieces(data, seeds)):
            event = MessageReceived if number % 2 else RingReceived
            me.receive(event(Owner("bob"), piece), 0.1 * number)
            me.outputs()
        assert me.check() == [], me.check()

    return run


def handshake_target() -> Callable[[bytes], None]:
    issuer = LeafIssuer(identity=Identity.generate(nickname="me"), authority=MembershipAuthority.from_seed(bytes(32)))
    dialler = TlsChannel(issuer.contexts().dial, outbound=True)
    dialler.start()
    seeds = [dialler.outgoing(), b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\x00\x05hello"]

    def run(data: bytes) -> None:
        channel = TlsChannel(issuer.contexts().accept, outbound=False)
        try:
            for piece in pieces(data, seeds):
                channel.receive(piece)
        except LinkFailed:
            pass
        assert channel.peer is None, "a stranger was let in"

    return run


def invitation_target() -> Callable[[bytes], None]:
    identity, invitation = Identity.generate(nickname="me"), Invitation(bytes(32), "abcd2345", ("192.0.2.1:6783",))
    guests, sys.unraisablehook = Guests(), drop_invalid_server_name
    guests.issuers = {invitation.name: invitation.issuer(identity)}
    members = LeafIssuer(identity=identity, authority=MembershipAuthority.from_seed(bytes(32))).contexts()
    members.accept.sni_callback = guests.select_context
    dialler = TlsChannel(members.dial, outbound=True, server_name=invitation.name)
    dialler.start()
    grant = Grant(secret="secret", ipalloc_range="10.32.0.0/12", ipalloc_range6=None, ipalloc_default_subnet=None)
    answers = [msgspec.msgpack.encode(answer) for answer in (grant, "used")]
    seeds = [dialler.outgoing(), invitation.text().encode(), *answers, *map(encode_frame, answers)]

    def run(data: bytes) -> None:
        channel, decoder = TlsChannel(members.accept, outbound=False), FrameDecoder()
        said = pieces(data, seeds)
        with suppress(LinkFailed):
            for piece in said:
                channel.receive(piece)
        assert channel.peer is None, "a stranger was let in"
        for piece in said:
            invitation.read_answer(piece)
            with suppress(UserError):
                assert Invitation.parse(piece.decode(errors="replace")) == invitation, "a typing error went unnoticed"
        with suppress(FrameViolation):
            for frame in decoder.feed(b"".join(said)):
                invitation.read_answer(frame.content)

    return run


def dns_target() -> Callable[[bytes], None]:
    queries = [dns.message.make_query("www.example.com", "A", use_edns=version, id=1) for version in (-1, 0)]
    response = dns.message.make_response(queries[1])
    response.answer.append(dns.rrset.from_text("www.example.com.", 60, "IN", "CNAME", "example.com."))
    response.answer.append(dns.rrset.from_text("example.com.", 60, "IN", "A", "192.0.2.1"))
    response.authority.append(dns.rrset.from_text("com.", 60, "IN", "SOA", "a. b. 1 1 1 1 30"))
    seeds = [message.to_wire() for message in (*queries, response)]

    def run(data: bytes) -> None:
        for piece in (*pieces(data, seeds)[:2], data):
            check_parsers(piece, seeds[-1])
            check_parsers(seeds[0], piece)

    return run


TARGETS = {
    "dns": dns_target,
    "mesh": mesh_target,
    "ring": ring_target,
    "handshake": handshake_target,
    "invitation": invitation_target,
}


def main() -> None:
    name, seconds = [*sys.argv[1:3], *("mesh", "60")[len(sys.argv[1:3]) :]]
    seed = f"-seed={os.environ.get('WEAVEMESH_FIRST_SEED') or 0}"
    atheris.Setup([sys.argv[0], f"-max_total_time={seconds}", "-max_len=2048", "-timeout=10", seed], TARGETS[name]())
    atheris.Fuzz()


if __name__ == "__main__":
    main()
