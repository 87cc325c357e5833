"""One of each message between agents, and of each request and answer of the local API, as bytes."""

from collections.abc import Mapping
from ipaddress import IPv4Address, ip_address
from typing import Any

import msgspec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossip import Target, document, failure_detector, record, unicast, wire
from ipam_crdt import votes
from ipam_crdt import wire as ring_wire
from ipam_crdt.block import Block
from ipam_crdt.ring import OwnershipMap, Ring
from ipam_crdt.types import Owner
from tests.released.decoders import INVITATION, KEY, UNIVERSE, read, requests
from weavemesh.access.admin.revision import Content, Gateway, Revision
from weavemesh.access.invitations.token import Grant
from weavemesh.base.types import Endpoint
from weavemesh.containers.cni import frame as cni
from weavemesh.containers.multicast import model as multicast
from weavemesh.credentials.admin_key import AdminKey
from weavemesh.credentials.identity import Identity
from weavemesh.mesh.connectivity.datagrams import check_packet
from weavemesh.mesh.connectivity.events import Loss, RelayDistance, SignalMessage, TrialStep
from weavemesh.mesh.connectivity.finding import signaling
from weavemesh.mesh.connectivity.probing import probe_service
from weavemesh.mesh.control.transport import framing
from weavemesh.mesh.directory import document as directory
from weavemesh.mesh.directory.model import Entry, NamedPort
from weavemesh.mesh.peers.config_summary import ConfigSummary
from weavemesh.mesh.peers.summary import RingMembership, Summary
from weavemesh.operations.check import messages as check


def samples() -> dict[str, bytes]:
    """By kind and name, what this release sends."""
    ann, bob = (
        Identity(
            identity_key=Ed25519PrivateKey.from_private_bytes(bytes([n] * 32)),
            wireguard_seed=bytes([n] * 32),
            nickname=name,
        )
        for n, name in ((1, "ann"), (2, "bob"))
    )
    admin = AdminKey(bytes(32))
    owners = Owner(ann.name), Owner(bob.name)
    endpoint = Endpoint(IPv4Address("192.0.2.1"), 6783)
    ring = Ring.create(b"r" * 16, UNIVERSE, owners)
    statement = ring_wire.Statement(b"r" * 16, OwnershipMap(ring), 1_700_000_000, 86_400, owners[1:], owners[:1], True)
    decree = votes.Accepted(votes.Ballot(3, owners[0]), votes.Decree(b"r" * 16, tuple(sorted(owners))))
    vote = votes.Vote(owners[0], 7, votes.Electorate.addressed(1), tuple(sorted(owners)), decree.ballot, decree)
    summary = Summary(
        nickname="ann", version="0.1.0", wireguard_proof=ann.wireguard_proof, port=6783, advertised=("192.0.2.1:6783",),
        endpoints=("192.0.2.2:6783",), overlay_ipv4="10.32.0.1", ipv6_range="fd00:1::/96", datapath="kernel", mtu=1420,
        started_at=1.5, seen_as=("192.0.2.3:6783",), relay_ports=(26783, 26910), node="uid/node", place="region/zone",
        ring=RingMembership(b"r" * 16, "10.32.0.0/12", is_unused=True), cluster="east", tcp_paths=(bob.name,),
        expects_tcp=True, config=ConfigSummary(admin_key=admin.public, revision=2, tag="0f", is_empty=False),
    )  # fmt: skip
    body = record.RecordBody(
        summary.encode(), (bob.name,), (record.PathReport(bob.name, None, "no answer"),), b"addresses", (b"p" * 16,)
    )
    entries = (
        Entry(IPv4Address("10.32.0.7"), "web", "pod", "shop", {"app": "web"}, (NamedPort("http", "TCP", 80),)),
        Entry(IPv4Address("192.168.1.9"), "printer", "custom"),
    )
    content, _ = directory.encode(entries, directory.pack_policies(b"[]") or b"")
    sealed, written = record.seal(ann, 5, 6, body), document.write_document(ann, 5, 6, content)
    rank = wire.DigestEntry(ann.name, *sealed.rank)
    frames = (
        wire.Hello(1, 1, 5, 2, (wire.DOCUMENTS_FEATURE,)),
        wire.bye("full", wire.ByeCode.BUSY, (Target("192.0.2.9:6783"),)),
        wire.Ping(3, 250),
        wire.Pong(3),
        wire.StateHash(b"h" * 16, (wire.ChannelDigest("ipam", b"digest"),), b"documents"),
        wire.Digest((rank,)),
        wire.Request((ann.name,)),
        wire.Records((sealed,)),
        wire.State("ipam", b"state", answer=True),
        wire.News("ipam", b"news"),
        unicast.write_unicast(ann, "ring", bob.name, b"payload", epoch=5, sequence=9),
        wire.DocumentDigest((rank,), is_complete=True),
        wire.DocumentRequest((ann.name,)),
        wire.Documents((written,)),
    )
    probe = probe_service.encode_probe(7, packet_bytes=100)
    checked = check_packet.CheckMessage(
        sender=ann.name, receiver=bob.name, nonce=7, allocate_for=bob.name, uses_relay=True
    )
    reply = check.PodReply(nonce=7, ipv4=0x0A200007, has_ipv6=True, problems=(("a problem", "a remedy"),))
    large = Entry(
        IPv4Address("10.32.0.8"), "large", "pod", "shop", {f"k{n}": "" for n in range(65)},
        tuple(NamedPort(f"p{n}", "TCP", 80) for n in range(65)), is_described=False,
    )  # fmt: skip
    unusual = Entry(IPv4Address("10.32.0.9"), "new", "container", has_ipv6=False)
    member = multicast.Member(
        IPv4Address("10.32.0.7"), 3, (ip_address("239.1.1.1").packed, ip_address("ff05::7").packed)
    )
    attachments = {multicast.ATTACHMENT: multicast.encode(multicast.Members((member,), 1420))}
    given = ring_wire.encode_ring(Ring(ring.ring_id, UNIVERSE, ring, [(Block(0x0A280000, 13), owners[:1])]), UNIVERSE)
    mesh_file = Content(
        policies={"db": {"policies": {"db": {"for": "app=db", "in": "none"}}}}, names={"sql.example.com": ("db",)},
        routes={"172.20.0.0/24": (Gateway("bob", bob.name),)}, resolvers={"office.lan": ("172.20.0.53",)},
    )  # fmt: skip
    from_host = {"policies": {"db": {"for": "app=db", "in": [{"from": "host:bob"}]}}, "hosts": {"bob": bob.name}}
    with_hosts = Content(policies={"db": from_host}, wildcard_names={"*.apps.example.com": ("db",)})
    deletion = cni.encode_request({"CNI_COMMAND": "DEL"}, b"{}", has_netns=False)
    grant = Grant(
        secret="text", ipalloc_range=None, ipalloc_range6=None, ipalloc_default_subnet=None, admin=admin.public
    )
    kinds = (*directory.SERVICE_KINDS, directory.PROJECT_KIND, *directory.EXPORT_KINDS)
    services = [directory.Group(kind, "east", {}, (), ((0x0A200007, "web.shop"),)) for kind in kinds]
    services.append(msgspec.structs.replace(services[-1], ports=(NamedPort("sql", "TCP", 5432),), hostnames=("db-0",)))
    signal = SignalMessage((endpoint,), ((bob.name, RelayDistance(0.5)),), (bob.name,), True, True)
    in_trial = msgspec.structs.replace(
        signal,
        relays=((bob.name, RelayDistance(0.5, stream_legs=1)),),
        heavy_loss=Loss(0.25),
        needs_trials=True,
        path_label=bob.name,
        step=TrialStep.TESTING,
    )
    return {
        **{f"frame {type(one).__name__}": wire.encode(one) for one in frames},
        "frame Hello direct": wire.encode(
            wire.Hello(1, 1, 5, 2, (wire.DOCUMENTS_FEATURE, wire.DIRECT_FEATURE, wire.LONG_HEARTBEAT_FEATURE))
        ),
        "record": msgspec.msgpack.encode(sealed),
        "document": msgspec.msgpack.encode(written),
        "summary": summary.encode(),
        "directory": content,
        "directory large": directory.encode([large])[0],
        "directory unusual": directory.encode([unusual], stopped=entries[:1])[0],
        "groups": directory.encode(entries, directory.pack_rest(b"", attachments))[0],
        "services": directory.encode(entries, services=services)[0],
        "revision": Revision.sign(admin, mesh_file, number=2, ring_id="72", parent=Revision.first(admin)).encode(),
        "revision with hosts and wildcards": Revision.sign(
            admin, with_hosts, number=2, ring_id="72", parent=Revision.first(admin)
        ).encode(),
        "grant": INVITATION.seal(msgspec.msgpack.encode(grant)),
        "neighbour ping": msgspec.msgpack.encode(failure_detector.IndirectPing(bob.name, 4)),
        "neighbour ack": msgspec.msgpack.encode(failure_detector.IndirectAck(bob.name, 4)),
        "ring": ring_wire.encode_ring(ring, UNIVERSE),
        "ring none": ring_wire.encode_ring(None, UNIVERSE),
        "ring with donors": given,
        "donors": given,
        "statement with clock": ring_wire.encode_statement(msgspec.structs.replace(statement, clock=(1_700_000, 9))),
        "block offer": ring_wire.encode_message(ring_wire.Request.offer(ring)),
        "block accepted": ring_wire.encode_message(ring_wire.Accept(b"r" * 16)),
        "statement": ring_wire.encode_statement(statement),
        "block request": ring_wire.encode_message(ring_wire.Request(b"r" * 16, 0x0A200007, *UNIVERSE, 11)),
        "block denied": ring_wire.encode_message(ring_wire.Deny(b"r" * 16, None, ring_wire.DenyReason.FULL, 11)),
        "votes": votes.encode_votes([vote]),
        "signal": signaling.encode_signal(signal),
        "signal in a trial": signaling.encode_signal(in_trial),
        "check": checked.encode(KEY),
        "check answer": msgspec.structs.replace(checked, observed_endpoint=endpoint).encode(KEY),
        "probe": probe,
        "answer-to-probe": probe_service.encode_padded_response(probe) or b"",
        "link hello": framing.encode_message(framing.Hello(("a feature",)))[4:],
        "link goodbye": framing.encode_message(framing.Goodbye("it stops"))[4:],
        "pod request": check.encode(check.PodRequest(nonce=7)),
        "pod reply": check.encode(reply),
        "cni": deletion,
        # Only the executable sets this flag.
        "cni netavark": deletion[:7] + bytes([cni._IS_NETAVARK]) + deletion[8:],
        **{
            f"{kind} {operation}": example(type_)
            for operation, types in requests().items()
            for kind, type_ in zip(("api-request", "api-answer"), types, strict=True)
            if type_ is not None
        },
    }


def misread(recorded: Mapping[str, Any]) -> list[str]:
    """The recorded samples that this release cannot read, or reads otherwise, as sentences."""
    wrong = []
    for name, sample in recorded.items():
        try:
            wrong += disagreements(name, sample["read"], read(name, bytes.fromhex(sample["bytes"])))
        except Exception as error:  # noqa: BLE001 - all messages are tried
            wrong.append(f"{name}: {error!r}")
    return wrong


def disagreements(name: str, theirs: Any, ours: Any) -> list[str]:
    """Where this source reads a sample otherwise than a release does.

    The local API is internal, so it may drop a field as long as both sides can decode what the other one sends.
    """
    wrong = differences(theirs, ours, name)
    return [text for text in wrong if not (name.startswith("api-") and text.endswith(", and is 'missing'"))]


def differences(recorded: Any, present: Any, place: str = "it") -> list[str]:
    """Where the present value differs. It may have more fields, but not fewer."""
    if isinstance(recorded, dict) and isinstance(present, dict):
        return [
            text
            for name, below in recorded.items()
            for text in differences(below, present.get(name, "missing"), f"{place}.{name}")
        ]
    if isinstance(recorded, list) and isinstance(present, list) and len(recorded) == len(present):
        pairs = enumerate(zip(recorded, present, strict=True))
        return [text for number, pair in pairs for text in differences(*pair, f"{place}[{number}]")]
    return [] if recorded == present else [f"{place} was {recorded!r}, and is {present!r}"]


def example(type_: Any) -> bytes:
    """JSON with all fields of a type, from its schema."""
    schema = msgspec.json.schema(type_, schema_hook=lambda _: {"type": "string"})

    def value(node: Mapping[str, Any]) -> Any:
        if "$ref" in node:
            return value(schema["$defs"][node["$ref"].rpartition("/")[2]])
        if "anyOf" in node:
            return value(next(one for one in node["anyOf"] if one.get("type") != "null"))
        if "enum" in node:
            return next(one for one in node["enum"] if one is not None)
        match node.get("type"):
            case "object":
                more = node.get("additionalProperties")
                some = {"key": value(more)} if isinstance(more, dict) else {}
                return some | {name: value(below) for name, below in node.get("properties", {}).items()}
            case "array":
                return [value(one) for one in node.get("prefixItems", [node.get("items")]) if one is not None]
            case kind:
                return {"integer": 7, "number": 1.5, "boolean": True, "string": "text"}.get(str(kind), {"any": "thing"})

    return msgspec.json.encode(value(schema))
