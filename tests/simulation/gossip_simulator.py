"""A simulator of many gossip meshes. Their links keep the order of frames, as TCP does.

A cut delays frames but does not lose them, and each end closes the link by its own heartbeat. After each step of a
peer, its invariants are checked.
"""

import hashlib
import random
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from math import inf

import gossip
from gossip import LinkId, Mesh, MeshOptions, PeerName, Reason, Target
from gossip.record import Verify
from tests.toolkit.simulator import Clock, Host, Simulator
from tests.unit.gossip.fake_signer import FakeSigner, fake_verify

CHANNEL = "words"
DIAL_TIMEOUT_S = 3.0
SMALL_MESH_MAX = 12
"""In larger meshes, checks of all peers are made less often, and snapshots are taken only when needed."""
RECORDS_CHECKED_EVERY = 50
EVENT_CPU_S, SIGNATURE_CPU_S, HANDSHAKE_CPU_S = 0.0002, 0.0008, 0.005
"""Estimates of what input costs a host that has a `cpu_share`."""


class Words:
    """The state of a channel: a growing set of words."""

    def __init__(self) -> None:
        self.words: set[bytes] = set()

    def digest(self) -> bytes:
        return hashlib.sha256(self.state()).digest()

    def state(self) -> bytes:
        return b"\n".join(sorted(self.words))

    def learn(self, payload: bytes) -> bytes:
        """Add words, and return those that were new."""
        new = sorted({*payload.split(b"\n")} - self.words - {b""})
        self.words.update(new)
        return b"\n".join(new)


@dataclass(eq=False)
class Pipe:
    """One direction of a link."""

    ident: LinkId
    """The number of the link at the receiver."""
    receiver: "GossipHost"
    life: int
    """The run of the receiver. After a crash, nothing arrives any more."""
    arrives_at: float = 0.0
    acked_at: float = -inf
    """When TCP last acknowledged a frame. That needs no CPU time of the receiver."""
    is_proxied: bool = False
    """A proxy acknowledges all frames."""
    held: list[gossip.Input] = field(default_factory=list)
    """Frames that wait for the end of a cut."""


@dataclass(eq=False, kw_only=True)
class GossipHost(Host[Mesh]):
    """One peer, its links, and what it has received and published."""

    name: PeerName
    signer: FakeSigner
    target: Target
    epoch: int = 0
    words: Words = field(default_factory=Words)
    said: set[bytes] = field(default_factory=set)
    """All summaries that it has ever published."""
    documents: list[bytes] = field(default_factory=list)
    """All documents that it has ever published, in order."""
    has_lost_count: bool = False
    """Whether a backup was restored. It may then use an epoch again, and its unicasts may look like replays."""
    pipes: dict[LinkId, Pipe] = field(default_factory=dict)
    """The pipe to the other end, by the number of the link here."""
    seen: dict[PeerName, tuple[int, int]] = field(default_factory=dict)
    """The newest (epoch, version) that it has seen of each origin in this run."""
    seen_documents: dict[PeerName, int] = field(default_factory=dict)
    """The number of the newest document that it has seen of each origin in this run."""
    unicasts: list[tuple[PeerName, bytes]] = field(default_factory=list)
    uses_proxy: bool = False
    dials: int = 0
    links_opened: int = 0
    frames_sent: int = 0
    bytes_sent: int = 0
    is_disk_due: bool = False


class GossipSimulator(Simulator[GossipHost]):
    """Gossip meshes that publish summaries, spread words and send unicasts."""

    def __init__(
        self,
        *,
        seed: int = 1,
        host_count: int,
        delay_s: tuple[float, float] = (0.001, 0.1),
        discovery: bool = True,
        verify: Verify = fake_verify,
        clock: Clock | None = None,
        has_documents: bool = False,
    ) -> None:
        """`has_documents`: each host that starts owns addresses and publishes a document."""
        signers = [FakeSigner(f"host{index}") for index in range(host_count)]
        hosts = [
            GossipHost(index=index, name=signer.name, signer=signer, target=Target(f"{signer.nickname}:6783"))
            for index, signer in enumerate(signers)
        ]
        super().__init__(seed=seed, hosts=hosts, delay_s=delay_s, clock=clock)
        self._is_small = host_count <= SMALL_MESH_MAX
        self.has_discovery = discovery
        """Whether hosts that start from now on use discovery."""
        self._has_documents = has_documents
        self._verify = verify
        self._by_target = {host.target: host for host in hosts}
        self._by_name = {host.name: host for host in hosts}
        self._link_count = 0

    # -- actions of a test ---------------------------------------------------------------------------------------------

    def start(self, host: GossipHost, *targets: Target) -> None:
        """Start a host with these targets, unless it is running."""
        if not host.is_up:
            super().start(host)
            if targets:
                self.feed(host, gossip.ConnectTargets(targets, replace=False))

    def start_all(self, *targets: Target) -> None:
        """Start all hosts with these targets, or with the first host as target."""
        for host in self.hosts:
            self.start(host, *(targets or [self.hosts[0].target]))

    def clog(self, host: GossipHost, *, is_clogged: bool) -> None:
        """Report all links of a host as blocked or free."""
        for link in host.pipes:
            self.feed(host, gossip.LinkBlocked(link) if is_clogged else gossip.LinkFree(link))

    def describe(self, host: GossipHost, text: bytes) -> None:
        """Let a host publish its address and a text."""
        summary = host.target.encode() + b" " + text
        host.said.add(summary)
        self.feed(host, gossip.PublishSummary(summary))

    def publish_document(self, host: GossipHost, content: bytes) -> None:
        """Let a host publish a document that it has never published before."""
        host.documents.append(content)
        self.feed(host, gossip.PublishDocument(content))

    def name_owners(self, *owners: GossipHost) -> None:
        """Tell all running hosts who owns addresses."""
        for host in self.alive():
            self.feed(host, gossip.NameOwners(frozenset(owner.name for owner in owners)))

    def say(self, host: GossipHost, word: bytes) -> None:
        """Let a host spread a word."""
        self.feed(host, gossip.GossipNews(CHANNEL, host.words.learn(word)))

    def unicast(self, host: GossipHost, destination: GossipHost, payload: bytes) -> None:
        """Let a host send a unicast."""
        self.feed(host, gossip.SendUnicast(CHANNEL, destination.name, payload))

    # -- state of the mesh ---------------------------------------------------------------------------------------------

    def alive(self) -> list[GossipHost]:
        """Return the running hosts."""
        return [host for host in self.hosts if host.is_up]

    def all_reach_all(self) -> bool:
        """Return whether all hosts are running and can reach each other."""
        return all(host.is_up and len(host.core.reachable()) == len(self.hosts) - 1 for host in self.hosts)

    def agrees(self) -> bool:
        """Return whether all running hosts have the same records, documents and words, and reach exactly the running
        hosts.
        """
        alive = self.alive()
        names = {host.name for host in alive}
        return (
            len({host.core.fingerprint() for host in alive}) == 1
            and len({host.words.digest() for host in alive}) == 1
            and self.agrees_on_documents()
            and all({*host.core.reachable(), host.name} == names for host in alive)
        )

    def agrees_on_documents(self) -> bool:
        """Return whether all running hosts have the newest document of each running host, and the same of others."""
        known = {tuple(host.core.document(other.name) for other in self.hosts) for host in self.alive()}
        if not self._has_documents or not known:
            return len(known) <= 1
        contents = zip(self.hosts, next(iter(known)), strict=True)
        return len(known) == 1 and all(not host.is_up or content == host.documents[-1] for host, content in contents)

    def topologies(self) -> set[tuple[tuple[PeerName, int, int, bytes | None, tuple[PeerName, ...]], ...]]:
        """Return the different views of the mesh, without local values. There is one if all hosts agree."""
        return {
            tuple(sorted((v.name, v.epoch, v.version, v.summary, v.links) for v in host.core.peers()))
            for host in self.alive()
        }

    def links_opened(self) -> int:
        """Return the number of opened ends of links."""
        return sum(host.links_opened for host in self.hosts)

    # -- hosts ---------------------------------------------------------------------------------------------------------

    def build(self, host: GossipHost) -> Mesh:
        host.epoch += 1
        host.seen, host.seen_documents = {}, {}
        host.words = self.channel(host)
        mesh = Mesh(
            signer=host.signer,
            verify=partial(self._verify_on, host),
            is_member=lambda _name, _proofs: True,
            epoch=host.epoch,
            options=MeshOptions(dial_addresses=_address_in_summary, discovery=self.has_discovery),
            rng=random.Random(self.rng.getrandbits(64)),
            snapshot=host.disk,
            now=self.now,
        )
        mesh.register(CHANNEL, host.words)
        return mesh

    def _verify_on(self, host: GossipHost, *signed: bytes) -> bool:
        self.charge(host, SIGNATURE_CPU_S)
        return self._verify(*signed)

    def channel(self, _: GossipHost) -> Words:
        """Return the state of the channel of a host that starts."""
        return Words()

    def join(self, host: GossipHost) -> None:
        self.describe(host, b"life %d" % host.life)
        if self._has_documents:
            self.feed(host, gossip.NameOwners(frozenset(self._by_name)))
            self.publish_document(host, b"pods of life %d" % host.life)

    def crash(self, host: GossipHost, *, is_silent: bool = False) -> None:
        """Stop a host at once. Silent: the other hosts are not informed. Otherwise their links are reset."""
        if host.is_disk_due:
            self._persist(host)
        super().crash(host)
        for pipe in host.pipes.values():
            if not is_silent:
                self._send(host, pipe, gossip.LinkClosed(pipe.ident, Reason("connection reset")))
        host.pipes = {}

    def perform(self, host: GossipHost, output: gossip.Output) -> None:
        match output:
            case gossip.SendFrame(link, frame):
                host.frames_sent += 1
                host.bytes_sent += len(frame)
                if (pipe := host.pipes.get(link)) is not None:
                    self._send(host, pipe, gossip.FrameReceived(pipe.ident, frame))
            case gossip.Dial(target):
                self._dial(host, target)
            case gossip.CloseLink(link):
                if (pipe := host.pipes.pop(link, None)) is not None:
                    self._send(host, pipe, gossip.LinkClosed(pipe.ident, Reason("connection closed")))
            case gossip.Delivered(_, source, payload, unicast):
                self.deliver(host, source, payload, is_unicast=unicast)
            case gossip.PeerChanged(peer):
                if self._is_small or self.steps % RECORDS_CHECKED_EVERY == 0:
                    self._check_record(host, peer)
            case gossip.DocumentChanged(peer):
                self._check_document(host, peer)
            case gossip.Persist() if self._is_small:
                self._persist(host)
            case gossip.Persist():
                host.is_disk_due = True

    def deliver(self, host: GossipHost, source: PeerName, payload: bytes, *, is_unicast: bool) -> None:
        """Handle a message of the channel."""
        if is_unicast:
            assert (source, payload) not in host.unicasts, f"{host.name} got a unicast twice"
            host.unicasts.append((source, payload))
        elif new := host.words.learn(payload):
            self.at(self.now, partial(self.feed, host, gossip.GossipNews(CHANNEL, new)), host=host)

    @staticmethod
    def _persist(host: GossipHost) -> None:
        host.disk = host.core.snapshot()
        host.is_disk_due = False

    # -- links ---------------------------------------------------------------------------------------------------------

    def mend(self, one: GossipHost, other: GossipHost) -> None:
        super().mend(one, other)
        self._release((one, other))

    def heal(self) -> None:
        super().heal()
        self._release(self.hosts)

    def _release(self, hosts: Iterable[GossipHost]) -> None:
        """Send what a cut has delayed."""
        for host in hosts:
            for pipe in [*host.pipes.values()]:
                held, pipe.held = pipe.held, []
                for event in held:
                    self._send(host, pipe, event)

    def _dial(self, host: GossipHost, target: Target) -> None:
        host.dials += 1
        callee = self._by_target.get(target)
        if callee is not None and callee.is_up and self.is_parted(host, callee):
            when, action = DIAL_TIMEOUT_S, partial(self.feed, host, gossip.DialFailed(target, Reason("timed out")))
        else:
            when, action = self._delay(), partial(self._connect, host, callee, target)
        self.at(self.now + when, action, host=host)

    def _connect(self, caller: GossipHost, callee: GossipHost | None, target: Target) -> None:
        if callee is None or not callee.is_up:
            self.feed(caller, gossip.DialFailed(target, Reason("connection refused")))
            return
        here, there = LinkId(self._link_count + 1), LinkId(self._link_count + 2)
        self._link_count += 2
        caller.pipes[here] = outward = Pipe(there, callee, callee.life, is_proxied=caller.uses_proxy)
        callee.pipes[there] = inward = Pipe(here, caller, caller.life, is_proxied=caller.uses_proxy)
        caller.links_opened += 1
        callee.links_opened += 1
        callers_silence_s = None if caller.uses_proxy else lambda: self.now - outward.acked_at
        dialled = gossip.LinkOpened(here, callee.name, f"{callee.name}:1", True, target, callers_silence_s)
        accepted = gossip.LinkOpened(
            there, caller.name, f"{caller.name}:2", False, None, lambda: self.now - inward.acked_at
        )
        # The handshake is complete, so both ends get this in spite of a later cut.
        self._arrive(inward, dialled)
        self._arrive(outward, accepted)

    def _send(self, sender: GossipHost, pipe: Pipe, event: gossip.Input) -> None:
        if pipe.held or self.is_parted(sender, pipe.receiver):
            pipe.held.append(event)
        else:
            self._arrive(pipe, event)
        if pipe.is_proxied or (not pipe.held and pipe.ident in pipe.receiver.pipes):
            pipe.acked_at = self.now

    def _arrive(self, pipe: Pipe, event: gossip.Input) -> None:
        """Deliver this to the other end after everything that was sent before."""

        def arrive() -> None:
            if isinstance(event, gossip.LinkClosed):
                pipe.receiver.pipes.pop(pipe.ident, None)
            self.feed(pipe.receiver, event)

        def enqueue() -> None:
            if pipe.receiver.life == pipe.life:
                cost_s = HANDSHAKE_CPU_S if isinstance(event, gossip.LinkOpened) else EVENT_CPU_S
                self.submit(pipe.receiver, cost_s, arrive, droppable=False, socket=str(pipe.ident))

        if pipe.receiver.life == pipe.life:
            pipe.arrives_at = max(pipe.arrives_at, self.now + self._delay())
            self.at(pipe.arrives_at, enqueue)

    def _delay(self) -> float:
        return self.rng.uniform(*self.delay_s)

    # -- invariants ----------------------------------------------------------------------------------------------------

    def check(self, host: GossipHost) -> None:
        if self._is_small or self.steps % len(self.hosts) == 0:
            assert host.core.check() == []

    def _check_record(self, host: GossipHost, peer: PeerName) -> None:
        view = host.core.peer(peer)
        if view is None or view.summary is None or peer not in self._by_name:
            return  # an invented peer
        before = host.seen.get(peer, (-1, -1))
        assert (view.epoch, view.version) >= before, f"{host.name} went back from {before} of {peer}"
        host.seen[peer] = (view.epoch, view.version)
        said = self._by_name[peer].said
        assert not view.summary or view.summary in said, f"{host.name} believes what {peer} never said"

    def _check_document(self, host: GossipHost, peer: PeerName) -> None:
        content = host.core.document(peer)
        if content is None or peer not in self._by_name:
            return  # an invented peer
        origin = self._by_name[peer]
        assert content in origin.documents, f"{host.name} believes what {peer} never published"
        number = origin.documents.index(content)
        if not origin.has_lost_count:
            before = host.seen_documents.get(peer, -1)
            assert number >= before, f"{host.name} went back from document {before} of {peer} to {number}"
        host.seen_documents[peer] = number


def _address_in_summary(_: PeerName, summary: bytes) -> tuple[Target, ...]:
    return (Target(summary.split(b" ")[0].decode()),) if summary else ()
