"""A member that invents peers and floods, for the simulator of gossip. It speaks the protocol by itself."""

from collections.abc import Callable, Iterable
from itertools import count, cycle, islice

import gossip
from gossip import LinkId, PeerName, wire
from gossip.document import Document, write_document
from gossip.record import Record, RecordBody, seal
from gossip.unicast import write_unicast
from tests.simulation.gossip_simulator import CHANNEL
from tests.unit.gossip.fake_signer import FakeSigner

STEP_S = 0.1
AT_ONCE = 20
FAN_OUT = 10
"""Each tenth ghost has links to the liar and to the next nine."""


class Liar:
    """A core that links with its targets, and does `attack` ten times a second."""

    def __init__(self, signer: FakeSigner, *, ghost_count: int) -> None:
        self.signer = signer
        self.ghosts = [FakeSigner(f"ghost {number}") for number in range(ghost_count)]
        """The invented peers that own addresses."""
        self.victims: list[PeerName] = []
        self.attack: Callable[[Liar], None] = lambda _: None
        self.overheard: list[wire.Unicast] = []
        self._links: dict[LinkId, PeerName] = {}
        self._documents: dict[PeerName, Document] = {}
        self._versions, self._turns = count(1), cycle(self.ghosts)
        self._sizes = ((ghost, 12_000 >> max(0, number) // 2) for number, ghost in enumerate(self.ghosts, start=-20))
        self._outputs: list[gossip.Output] = []
        self._due_at, self._is_introduced = 0.0, True

    # -- as a core

    def receive(self, event: gossip.Input, _: float, /) -> None:
        match event:
            case gossip.ConnectTargets(targets):
                self._outputs += map(gossip.Dial, targets)
            case gossip.LinkOpened(link, peer):
                self._links[link] = peer
                self._outputs.append(gossip.SendFrame(link, wire.encode(wire.Hello(1, 1, 1, link))))
                self._is_introduced = False
            case gossip.LinkClosed(link):
                self._links.pop(link, None)
            case gossip.FrameReceived(link, encoded):
                self._hear(link, wire.decode(encoded))

    def tick(self, now: float) -> None:
        self._due_at = now + STEP_S
        self.tell(wire.Ping(1))
        if not self._is_introduced:
            self._is_introduced = True
            self.introduce()
        self.attack(self)

    def deadline(self) -> float:
        return self._due_at

    def outputs(self) -> list[gossip.Output]:
        outputs, self._outputs = self._outputs, []
        return outputs

    def check(self) -> list[str]:
        return []

    def _hear(self, link: LinkId, frame: wire.Frame) -> None:
        if isinstance(frame, wire.DocumentRequest):
            asked = (wire.Documents((self._documents[it],)) for it in frame.origins if it in self._documents)
            self._outputs += (gossip.SendFrame(link, wire.encode(answer)) for answer in asked)
        elif isinstance(frame, wire.Unicast):
            self.overheard.append(frame)

    # -- what it can do

    def tell(self, frame: wire.Frame) -> None:
        encoded = wire.encode(frame)
        self._outputs += (gossip.SendFrame(link, encoded) for link in self._links)

    def introduce(self) -> None:
        """Publish its own record and those of all ghosts. They are all reachable through it."""
        hubs = self.ghosts[::FAN_OUT]
        records = [self._record(self.signer, (*self._links.values(), *(hub.name for hub in hubs)))]
        self.tell(wire.Records((*records, *map(self._ghost_record, self.ghosts))))

    def flood_records(self) -> None:
        self.tell(wire.Records(tuple(map(self._ghost_record, self._next_ghosts()))))

    def fill_records(self) -> None:
        for ghost, size in self._next_sizes():
            self.tell(wire.Records((self._ghost_record(ghost, bytes(size // 2)),)))

    def flood_strangers(self) -> None:
        strangers = (FakeSigner(f"stranger {self._version()}") for _ in range(AT_ONCE))
        self.tell(wire.Records(tuple(self._record(stranger, (), b"9" * 12) for stranger in strangers)))

    def flood_documents(self) -> None:
        self.publish(self._next_ghosts(), size=2000)

    def fill_documents(self) -> None:
        for ghost, size in self._next_sizes():
            self.publish([ghost], size=size)

    def announce_nothing(self) -> None:
        """Announce documents of peers that do not exist."""
        first = self._version() * 300
        entries = (wire.DigestEntry(PeerName(f"{first + number:016}"), 1, 1, b"") for number in range(300))
        self.tell(wire.DocumentDigest(tuple(entries), is_complete=False))

    def announce_for_others(self) -> None:
        """Announce newer documents of the victims, and never send them."""
        entries = (wire.DigestEntry(victim, 99, self._version(), b"") for victim in self.victims)
        self.tell(wire.DocumentDigest(tuple(entries), is_complete=False))

    def flood_unicasts(self) -> None:
        for ghost, victim in zip(self._next_ghosts(), cycle(self.victims)):
            number = self._version()
            self.tell(write_unicast(ghost, CHANNEL, victim, b"%d" % number, epoch=1, sequence=number))

    def forge_unicasts(self) -> None:
        """Send unicasts in the names of the victims, and repeat their real ones."""
        for source, destination in zip(self.victims * 4, self.victims[::-1] * 4, strict=True):
            self.tell(wire.Unicast(CHANNEL, source, destination, 9, 1, self._version(), b"", b"forged", b""))
        for unicast in self.overheard * 10:
            self.tell(unicast)

    def publish(self, ghosts: Iterable[FakeSigner], *, size: int) -> None:
        documents = [write_document(ghost, 1, self._version(), bytes(size)) for ghost in ghosts]
        self._documents |= {document.origin: document for document in documents}
        entries = tuple(wire.DigestEntry(document.origin, *document.rank) for document in documents)
        self.tell(wire.DocumentDigest(entries, is_complete=False))

    def _ghost_record(self, ghost: FakeSigner, padding: bytes = b"") -> Record:
        number = self.ghosts.index(ghost)
        hub, *others = self.ghosts[number - number % FAN_OUT :][:FAN_OUT]
        links = (self.signer, *others) if ghost is hub else (hub,)
        return self._record(ghost, tuple(it.name for it in links), padding)

    def _record(self, signer: FakeSigner, links: tuple[PeerName, ...], padding: bytes = b"") -> Record:
        return seal(signer, 1, self._version(), RecordBody(b"nowhere:1 " + padding, links))

    def _next_ghosts(self, number: int = AT_ONCE) -> list[FakeSigner]:
        return [*islice(self._turns, number)]

    def _next_sizes(self) -> Iterable[tuple[FakeSigner, int]]:
        """Long things first, then shorter ones for the rest of the room."""
        return islice(self._sizes, 2)

    def _version(self) -> int:
        return next(self._versions)
