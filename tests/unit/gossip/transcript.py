"""Records the inputs (`>>`) and outputs (`<<`) of a `Mesh` as a text transcript, with readable names and frames.

The Mesh under test is called "me". The other peers are FakeSigners with nicknames, and the test sends their frames.
"""

from __future__ import annotations

import random
import textwrap
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

import gossip
from gossip import LinkId, Mesh, MeshOptions, PeerName, Reason, Target, wire
from gossip.context import Context
from gossip.record import Record, RecordBody, seal
from tests.unit.gossip.fake_signer import FakeSigner, fake_verify

NICKNAMES = ("me", "ann", "bob", "cat", "dan", "eve")
SIGNERS = {nickname: FakeSigner(nickname) for nickname in NICKNAMES}
NAMES = {nickname: signer.name for nickname, signer in SIGNERS.items()}


def record(
    origin: str, epoch: int, version: int, links: Iterable[str] = (), summary: bytes = b"", **fields: Any
) -> Record:
    """Return a signed record of `origin` with these links."""
    body = RecordBody(summary, tuple(sorted(NAMES[nickname] for nickname in links)), **fields)
    return seal(SIGNERS[origin], epoch, version, body)


def address_in_summary(_: PeerName, summary: bytes) -> tuple[Target, ...]:
    """Implement `MeshOptions.dial_addresses` for tests, in which a summary is simply an address."""
    return (Target(summary.decode()),) if summary else ()


class FixedRandom(random.Random):
    """A fake random generator that returns the midpoint of each range and the first elements for each sample."""

    def uniform(self, a: float, b: float) -> float:
        return (a + b) / 2

    def random(self) -> float:
        return 0.0

    def sample(self, population: Sequence[Any], k: int, *, counts: object = None) -> list[Any]:  # noqa: ARG002 - the signature of random.Random
        return list(population[:k])


def context_with(*records: Record) -> Context:
    """Return a `Context` for the peer "me", for testing a single component."""
    context = Context(
        signer=SIGNERS["me"],
        verify=fake_verify,
        is_member=lambda _name, _proofs: True,
        epoch=7,
        options=MeshOptions(dial_addresses=address_in_summary),
        rng=FixedRandom(1),
    )
    for known in records:
        context.store.merge(known, 0.0)
    return context


class Words:
    """A `Gossiper` whose state is a single string."""

    def __init__(self, text: bytes = b"") -> None:
        self.text = text

    def digest(self) -> bytes:
        return self.text[:8]

    def state(self) -> bytes:
        return self.text


class Conversation:
    """Passes inputs to a Mesh and records the conversation."""

    def __init__(self, *, snapshot: bytes | None = None, epoch: int = 1, discovery: bool = True) -> None:
        self.now = 100.0
        self.words = Words()
        self.accepted: bytes | None = None
        """The membership proof that peers must present, or None if all peers are members."""
        self.mesh = Mesh(
            signer=SIGNERS["me"],
            verify=fake_verify,
            is_member=lambda _name, proofs: self.accepted is None or self.accepted in proofs,
            epoch=epoch,
            options=MeshOptions(dial_addresses=address_in_summary, discovery=discovery),
            rng=FixedRandom(1),
            snapshot=snapshot,
            now=self.now,
        )
        self.mesh.register("words", self.words)
        self._lines: list[str] = []
        self._answer()

    # -- inputs --------------------------------------------------------------------------------------------------------

    def feed(self, event: gossip.Input) -> None:
        """Pass an input to the mesh, and record it and the resulting outputs."""
        self._lines.append(f">> {_input_text(event)}")
        self.mesh.receive(event, self.now)
        self._answer()

    def tick(self) -> None:
        """Advance the clock to the mesh's next deadline."""
        deadline = self.mesh.deadline()
        assert deadline is not None
        self.pass_time(deadline - self.now)

    def pass_time(self, seconds: float) -> None:
        """Advance the clock by a fixed time, regardless of the mesh's deadline."""
        self.now += seconds
        self._lines.append(f">> {self.now - 100:.2f} s")
        self.mesh.tick(self.now)
        self._answer()

    def connect(self, *targets: str, replace: bool = False) -> None:
        """Add targets for the mesh to dial."""
        self.feed(gossip.ConnectTargets(tuple(Target(target) for target in targets), replace=replace))

    def fail(self, target: str, reason: str = "refused") -> None:
        """Report a failed dial to the mesh."""
        self.feed(gossip.DialFailed(Target(target), Reason(reason)))

    def open(self, link: int, peer: str, *, target: str | None = None, outbound: bool = False) -> None:
        """Open a link, outbound if a target is given."""
        dialled = Target(target) if target is not None else None
        is_outbound = outbound or target is not None
        self.feed(
            gossip.LinkOpened(LinkId(link), NAMES[peer], f"192.0.2.{link}:6783", outbound=is_outbound, target=dialled)
        )

    def close(self, link: int, reason: str = "reset") -> None:
        """Report a closed link to the mesh."""
        self.feed(gossip.LinkClosed(LinkId(link), Reason(reason)))

    def say(self, link: int, frame: wire.Frame) -> None:
        """Deliver a frame from the remote end of a link."""
        self.feed(gossip.FrameReceived(LinkId(link), wire.encode(frame)))

    def meet(
        self,
        link: int,
        peer: str,
        *records: Record,
        target: str | None = None,
        epoch: int = 1,
    ) -> None:
        """Establish a link and let `peer` send records over it, without adding any of this to the transcript."""
        lines, self._lines = self._lines, []
        self.open(link, peer, target=target)
        self.say(link, wire.Hello(1, 1, epoch, 1))
        self.say(link, wire.Pong(1))
        if records:
            self.say(link, wire.Records(records))
        self._lines = lines

    # -- what was said -------------------------------------------------------------------------------------------------

    def forget(self) -> None:
        """Clear the transcript."""
        self._lines = []

    def page(self) -> str:
        """Return the transcript."""
        return "\n".join(self._lines)

    def reads(self, expected: str) -> None:
        """Assert that the transcript matches the expected text, and then clear it."""
        said, self._lines = "\n".join(self._lines), []
        assert said == textwrap.dedent(expected).strip(), f"it was:\n{said}"

    def _answer(self) -> None:
        self._lines += [f"<< {_output_text(output)}" for output in self.mesh.outputs()]
        assert not self.mesh.check()


def nickname(name: str) -> str:
    """Return the nickname of a peer."""
    return next((nick for nick, peer in NAMES.items() if peer == name), name)


def _input_text(event: gossip.Input) -> str:
    match event:
        case gossip.LinkOpened(link, peer, _, outbound, target):
            return f"link {link} opened to {nickname(peer)}" + (f", dialled {target}" if outbound else "")
        case gossip.LinkClosed(link, reason):
            return f"link {link} closed: {reason}"
        case gossip.DialFailed(target, reason):
            return f"dial {target} failed: {reason}"
        case gossip.FrameReceived(link, frame):
            return f"{link}: {frame_text(wire.decode(frame))}"
        case gossip.ConnectTargets(targets, replace):
            return f"connect {' '.join(targets)}" + (" only" if replace else "")
        case gossip.SendUnicast(channel, destination, payload):
            return f"unicast on {channel} to {nickname(destination)}: {payload.decode()}"
        case _:
            return str(event)


def _output_text(output: gossip.Output) -> str:
    match output:
        case gossip.Dial(target):
            return f"dial {target}"
        case gossip.SendFrame(link, frame):
            return f"{link}: {frame_text(wire.decode(frame))}"
        case gossip.CloseLink(link, reason):
            return f"close {link}: {reason}"
        case gossip.PeerChanged(peer):
            return f"changed {nickname(peer)}"
        case gossip.Delivered(channel, source, payload, unicast):
            how = "unicast" if unicast else "news"
            return f"{how} on {channel} from {nickname(source)}: {payload.decode()}"
        case gossip.Recalled(addresses, is_member):
            return f"recalled {addresses.decode()}{'' if is_member else ', not by a member'}"
        case gossip.DocumentChanged(peer):
            return f"document of {nickname(peer)} changed"
        case gossip.Excess(largest, what):
            return f"too many {what} from {'/'.join(map(nickname, largest))}"
        case gossip.Persist():
            return "persist"


def frame_text(frame: wire.Frame) -> str:
    """Return a frame as a short text."""
    match frame:
        case wire.Hello(oldest, newest, epoch, serial):
            return f"hello, wire {oldest} to {newest}, epoch {epoch}, serial {serial}"
        case wire.Bye(reason, code):
            others = f", others {' '.join(frame.others)}" if frame.others else ""
            return f"bye: {reason!r}" + (f", code {code}" if code else "") + others
        case wire.Ping(number, rtt_us):
            return f"ping {number}" + (f", {rtt_us} us" if rtt_us else "")
        case wire.Pong(number):
            return f"pong {number}"
        case wire.StateHash(_, channels):
            return "state hash" + "".join(f" {entry.channel}={entry.digest.decode()}" for entry in channels)
        case wire.Digest(entries):
            return " ".join(("digest", *(f"{nickname(e.origin)}@{e.epoch}.{e.version}" for e in entries)))
        case wire.Request(origins):
            return "request " + " ".join(nickname(origin) for origin in origins)
        case wire.Records(records):
            return "records " + " ".join(record_text(record) for record in records)
        case wire.State(channel, payload, answer):
            return f"state of {channel}: {payload.decode()}" + (", and yours?" if answer else "")
        case wire.News(channel, payload):
            return f"news on {channel}: {payload.decode()}"
        case _:
            return _later_frame_text(frame)


def _later_frame_text(frame: wire.Unicast | wire.DocumentFrame) -> str:
    match frame:
        case wire.Unicast():
            ends = f"{nickname(frame.source)} to {nickname(frame.destination)}"
            return (
                f"unicast on {frame.channel} {ends}, {frame.hops} hops left: {frame.payload.decode(errors='replace')}"
            )
        case wire.DocumentDigest(entries, is_complete):
            ranks = " ".join(f"{nickname(e.origin)}@{e.epoch}.{e.version}" for e in entries)
            return f"document digest {ranks}" + (", complete" if is_complete else "")
        case wire.DocumentRequest(origins):
            return "request documents " + " ".join(nickname(origin) for origin in origins)
        case wire.Documents(documents):
            return "documents " + " ".join(f"{nickname(d.origin)}@{d.epoch}.{d.version}" for d in documents)


def record_text(it: Record) -> str:
    """Return a record as origin@epoch.version with its links."""
    try:
        body = msgspec.msgpack.decode(it.body)
    except msgspec.DecodeError:
        return f"{nickname(it.origin)}@{it.epoch}.{it.version} unreadable"
    links = ",".join(sorted(nickname(link) for link in body["links"]))
    return f"{nickname(it.origin)}@{it.epoch}.{it.version}[{links}]"
