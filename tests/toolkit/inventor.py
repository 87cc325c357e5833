"""A member of the mesh that plays any number of hosts. They own addresses and publish names, but have no tunnels.

    python -m tests.toolkit.inventor ADDRESS

Tests run it with `inventor`. It connects to an agent with the cluster secret of its machine. Commands on standard
input; each is answered with `said`:

    hosts COUNT                       get blocks from the agent, and give 256 addresses to each of so many new hosts
    askers COUNT                      so many new hosts ask the agent for a block themselves
    names COUNT PATTERN [ADDRESS]     each host publishes so many names: for its own addresses, or for this one
    pad                               each host publishes the largest record that is valid
    announce COUNT                    announce the documents of so many hosts that do not exist
    pause SECONDS                     only answer: the agent asks again for records that came before their addresses
    flood SECONDS KIND...             send as fast as the agent reads: names, records, hosts, strangers, unicasts, bulk

A PATTERN can contain {host}, {entry} and {random}, which is 200 characters that are different each time. Each container
has the label app=NICKNAME-OF-ITS-HOST.
"""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from itertools import count, cycle, islice

from gossip import PeerName, wire
from gossip.document import Document, write_document
from gossip.record import RECORD_LINKS_MAX, REPORTS_MAX, PathReport, Record, RecordBody, open_body, seal
from gossip.unicast import write_unicast
from ipam_crdt import Owner
from ipam_crdt.block import Block
from ipam_crdt.ring import Ownership, OwnershipMap
from ipam_crdt.wire import Request, Statement, decode_statement, encode_message, encode_statement
from tests.toolkit.lab import BIN, PROJECT, Machine, running
from weavemesh import __version__
from weavemesh.credentials.certificates import LeafIssuer, MembershipAuthority
from weavemesh.credentials.cluster_secret import DEFAULT_FILE, ClusterSecret
from weavemesh.credentials.identity import Identity
from weavemesh.mesh.control.transport.connection import TlsConnection
from weavemesh.mesh.control.transport.dialer import TlsTransport
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.peers.summary import ENDPOINTS_MAX, RingMembership, Summary, summary_in

NICKNAME = "inventor"
PORT = 6783
FAN_OUT = 200
"""Hosts that get their addresses from one host, and are linked with it. A record has room for no more."""
QUEUED_BYTES_MAX = 256 * 1024


@dataclass(eq=False)
class Host:
    identity: Identity
    links: list[PeerName]
    blocks: OwnershipMap = field(default_factory=OwnershipMap)
    """As in its statement."""
    children: int = 0

    @property
    def name(self) -> PeerName:
        return self.identity.name

    def own(self) -> list[Block]:
        return [block for block, ownership in self.blocks if ownership.owner == Owner(self.name)]


class Inventor:
    """Speaks the protocol of `gossip` for all its hosts, over one link."""

    def __init__(self) -> None:
        self._secret = ClusterSecret.load(DEFAULT_FILE)
        self._me = Host(Identity.generate(nickname=NICKNAME), [])
        self._hosts: list[Host] = []
        self._records: dict[PeerName, Record] = {}
        self._documents: dict[PeerName, Document] = {}
        self._names = (110, "pod-{host}-{entry}", "")
        self._asked: dict[PeerName, None] = {}
        self._is_padded = False
        self._versions = count(1)
        self._agent: RecordBody | None = None
        self._link: TlsConnection

    async def run(self, address: str) -> None:
        """Connect to the agent at this address, and perform the commands until standard input ends."""
        authority = MembershipAuthority.from_seed(self._secret.authority_seed())
        transport = TlsTransport(LeafIssuer(identity=self._me.identity, authority=authority))
        dial = partial(transport.dial, address, PORT)
        self._link = await dial()
        self._me.links.append(self._link.peer)
        commands = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(it) for it in (self._stay_linked(dial), self._keep_alive(), self._answer())]
            while self._agent is None or not self._agent.addresses:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
            await self._publish([self._me])
            tell(f"linked {self._me.name}")
            while line := await commands.readline():
                command, *arguments = line.decode().split()
                await getattr(self, command)(*arguments)
                tell("said")
            for task in tasks:
                task.cancel()

    # The commands

    async def hosts(self, wanted: str) -> None:
        left = int(wanted)
        while (owned := sum(block.size for block in self._me.own())) < 256 * (left + 1):
            await self._ask([self._me])
            assert sum(block.size for block in self._me.own()) > owned, "the agent gives no more addresses"
        new: list[Host] = []
        while left:
            giver = self._new_host(self._me)
            group = [self._new_host(giver) for _ in range(min(left, FAN_OUT) - 1)]
            for host in (giver, *group):
                block = self._give(self._me, giver)
                if host is not giver:
                    self._transfer(block, giver, host)
            new += (giver, *group)
            left -= 1 + len(group)
            await asyncio.sleep(0)
        self._hosts += new
        await self._publish([self._me, *sorted(new, key=lambda host: -host.children)])

    async def askers(self, wanted: str) -> None:
        for _ in range(0, int(wanted), FAN_OUT):
            hub = self._new_host(self._me)
            new = [hub, *(self._new_host(hub) for _ in range(min(int(wanted), FAN_OUT) - 1))]
            await self._publish([self._me, *new])
            await self._ask(new)
            self._hosts += [host for host in new if host.blocks]
            await self._publish(new)

    async def names(self, entries: str, pattern: str, address: str = "") -> None:
        self._names = int(entries), pattern, address
        await self._publish_names(self._hosts)

    async def pad(self) -> None:
        self._is_padded = True
        await self._publish(self._hosts)

    async def announce(self, wanted: str) -> None:
        entries = (wire.DigestEntry(PeerName(os.urandom(8).hex()), 1, 1, b"") for _ in range(int(wanted)))
        self._send(wire.DocumentDigest(tuple(entries), is_complete=False))

    async def pause(self, seconds: str) -> None:
        await asyncio.sleep(float(seconds))

    async def flood(self, seconds: str, *kinds: str) -> None:
        until, hosts = time.monotonic() + float(seconds), cycle(self._hosts)
        while time.monotonic() < until:
            some = [*islice(hosts, 20)]
            floods: dict[str, Callable[[], Awaitable[None]]] = {
                "names": partial(self._publish_names, some),
                "records": partial(self._publish, some),
                "hosts": self._replace_hosts,
                "strangers": self._strangers,
                "unicasts": partial(self._unicasts, some or [self._me]),
                "bulk": self._bulk,
            }
            for kind in kinds:
                await floods[kind]()
                await self._drain(until)

    async def _replace_hosts(self) -> None:
        """Some hosts give their addresses to new ones."""
        leaves = [host for host in self._hosts[:100] if not host.children]
        for host in leaves[:20]:
            self._hosts.remove(host)
            self._hosts.append(self._new_host(host))
            self._transfer(host.own()[0], host, self._hosts[-1])
            await self._publish([host, self._hosts[-1]])

    async def _strangers(self) -> None:
        await self._publish([Host(Identity.generate(), [self._me.name]) for _ in range(20)], are_kept=False)

    async def _unicasts(self, hosts: list[Host]) -> None:
        assert self._agent is not None
        for host in hosts:
            for peer in (self._link.peer, *self._agent.links):
                for channel in ("ring", "path"):
                    self._unicast(host, channel, peer, b"")

    async def _bulk(self) -> None:
        """Large frames cost little CPU time, so they exceed the rate limit of a link on a slow machine, too."""
        for _ in range(16):
            self._unicast(self._me, "bulk", self._link.peer, bytes(32 * 1024))

    # Addresses

    def _new_host(self, neighbour: Host) -> Host:
        host = Host(Identity.generate(nickname=f"ghost{next(self._versions)}"), [neighbour.name])
        neighbour.links.append(host.name)
        neighbour.children += 1
        return host

    async def _ask(self, hosts: list[Host]) -> None:
        """Each asks the agent for a block. Returns when the last one has it, or after some seconds."""
        ring, universe = self._ring()
        for host in hosts:
            request = Request(ring.ring_id, None, *universe, next(self._versions))
            self._unicast(host, "ipam", self._link.peer, encode_message(request))
        by_name, had = {Owner(host.name): host for host in hosts}, [*hosts[-1].blocks]
        for _ in range(50):
            await asyncio.sleep(0.1)
            assert self._agent is not None
            for block, ownership in decode_statement(self._agent.addresses, universe).blocks:
                asker = by_name.get(ownership.owner)
                if asker and all(known <= ownership for _, known in asker.blocks.within(block)):
                    asker.blocks.put(block, ownership)
            if [*hosts[-1].blocks] != had:
                return

    def _give(self, giver: Host, to: Host) -> Block:
        block = Block(giver.own()[-1].end - 256, 24)
        self._transfer(block, giver, to, at=int(time.time()) // 600 * 600 + 1200)  # one version, so that entries join
        return block

    def _transfer(self, block: Block, giver: Host, to: Host, *, at: int = 0) -> None:
        ownership = Ownership(max(at, giver.blocks.within(block)[0][1].version + 1), Owner(to.name))
        giver.blocks.put(block, ownership)
        to.blocks.put(block, ownership)

    def _ring(self) -> tuple[RingMembership, Block]:
        assert self._agent is not None
        summary = summary_in(self._agent.summary)
        assert summary is not None and summary.ring is not None
        return RingMembership(summary.ring.ring_id, summary.ring.range, False), Block.of(
            IPv4Network(summary.ring.range)
        )

    # Records and documents

    async def _publish(self, hosts: Iterable[Host], *, are_kept: bool = True) -> None:
        for host in hosts:
            record = self._record(host)
            if are_kept:
                self._records[host.name] = record
            self._send(wire.Records((record,)))
            await self._drain()

    def _summary(self, host: Host, padding: int) -> Summary:
        own = host.own()
        port = 1024 + next(self._versions) % 60_000
        endpoints = tuple(f"198.51.100.{number + 1}:{port if padding else PORT}" for number in range(3 * ENDPOINTS_MAX))
        return Summary(
            nickname=host.identity.nickname,
            version=__version__,
            wireguard_proof=host.identity.wireguard_proof,
            port=PORT,
            advertised=endpoints[1::3] * padding,
            endpoints=endpoints[::3] if padding else endpoints[:1],
            seen_as=endpoints[2::3] * padding,
            overlay_ipv4=str(IPv4Address(own[0].start + 1)) if own else None,
            datapath="kernel",
            mtu=1420,
            started_at=time.time(),
            ring=self._ring()[0],
        )

    def _record(self, host: Host) -> Record:
        ring, padding = self._ring()[0], int(self._is_padded and host is not self._me)
        others = [self._hosts[number % len(self._hosts)].name for number in range(padding * RECORD_LINKS_MAX)]
        body = RecordBody(
            self._summary(host, padding).encode(),
            tuple(host.links + others)[:RECORD_LINKS_MAX],
            tuple(PathReport(other, None, "x" * 120) for other in others[:REPORTS_MAX]),
            encode_statement(Statement(ring.ring_id, host.blocks, int(time.time()), 86_400, (), ())),
            (self._secret.proof(host.name),),
        )
        return seal(host.identity, 1, next(self._versions), body)

    async def _publish_names(self, hosts: list[Host]) -> None:
        """Announce new documents. They are written when the agent asks for them."""
        version = next(self._versions)
        for host in hosts:
            self._documents[host.name] = Document(host.name, 1, version, b"", b"", b"")
        self._send(wire.DocumentDigest(self._ranks(self._documents[host.name] for host in hosts), is_complete=False))

    def _document(self, host: Host) -> Document:
        known, (entries, pattern, address) = self._documents[host.name], self._names
        if known.signature:
            return known
        start, labels = host.own()[0].start + 2, {"app": host.identity.nickname}
        named = (
            pattern.format(host=host.identity.nickname, entry=number, random=os.urandom(100).hex())
            for number in range(entries)
        )
        content, _ = document.encode(
            [
                Entry(IPv4Address(address), name, "custom")
                if address
                else Entry(IPv4Address(start + number % 250), name, "container", labels=labels)
                for number, name in enumerate(named)
            ]
        )
        self._documents[host.name] = write_document(host.identity, 1, known.version, content)
        return self._documents[host.name]

    @staticmethod
    def _ranks(things: Iterable[Record | Document]) -> tuple[wire.DigestEntry, ...]:
        return tuple(wire.DigestEntry(it.origin, *it.rank) for it in things)[-wire.RECORDS_MAX :]

    # The link

    def _hear(self, encoded: bytes) -> None:
        match wire.decode(encoded):
            case wire.Ping(number):
                self._send(wire.Pong(number))
            case wire.Records(records):
                self._agent = next((open_body(it) for it in records if it.origin == self._link.peer), self._agent)
            case wire.StateHash() if self._link.queued_bytes < QUEUED_BYTES_MAX:
                self._send(wire.Digest(self._ranks(self._records.values())))
                self._send(wire.DocumentDigest(self._ranks(self._documents.values()), is_complete=False))
            case wire.Request(origins) if self._link.queued_bytes < QUEUED_BYTES_MAX:
                asked = [self._records[origin] for origin in origins if origin in self._records]
                for start in range(0, min(len(asked), 400), 50):
                    self._send(wire.Records(tuple(asked[start : start + 50])))
            case wire.DocumentRequest(origins):
                self._asked |= dict.fromkeys(origins)

    async def _stay_linked(self, dial: Callable[[], Awaitable[TlsConnection]]) -> None:
        """An agent closes a link that brings far too much, or no heartbeat because all else waits before it."""
        while True:
            self._send(wire.Hello(1, 1, 1, next(self._versions)))
            await self._link.read(self._hear)
            self._link = await dial()

    async def _answer(self) -> None:
        """Write the requested documents one by one, because long ones take time."""
        while True:
            await asyncio.sleep(0.01)
            asked, self._asked = self._asked, {}
            for host in [host for host in self._hosts if host.name in asked and host.own()] if asked else ():
                self._send(wire.Documents((self._document(host),)))
                await self._drain()

    async def _keep_alive(self) -> None:
        for number in count(1):
            await asyncio.sleep(1)
            self._send(wire.Ping(number))

    def _unicast(self, host: Host, channel: str, peer: PeerName, content: bytes) -> None:
        self._send(write_unicast(host.identity, channel, peer, content, epoch=1, sequence=next(self._versions)))

    def _send(self, frame: wire.Frame) -> None:
        self._link.send(wire.encode(frame))

    async def _drain(self, until: float = float("inf")) -> None:
        await asyncio.sleep(0)
        while self._link.queued_bytes > QUEUED_BYTES_MAX and time.monotonic() < until:  # noqa: ASYNC110
            await asyncio.sleep(0.01)


def tell(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


class Remote:
    """A program on another machine that takes commands on its standard input, and answers each with `said`."""

    def __init__(self, process: "subprocess.Popen[str]") -> None:
        self._process = process
        self.linked = self.until("linked").split()[1:]
        """The rest of the line with which it has reported its link."""

    def until(self, beginning: str) -> str:
        """The next line of its output that begins so."""
        assert self._process.stdout is not None
        while not (line := self._process.stdout.readline()).startswith(beginning):
            assert line, "the program has ended"
        return line

    def begin(self, command: str) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{command}\n")
        self._process.stdin.flush()

    def say(self, command: str) -> None:
        self.begin(command)
        self.until("said")


@contextmanager
def inventor(machine: Machine, address: str, *, program: str = "tests.toolkit.inventor") -> Iterator[Remote]:
    """Run the program on a machine that has the secret, linked with the agent at this address."""
    command, pipe = machine.command(str(BIN / "python"), "-m", program, address), subprocess.PIPE
    with (
        subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env={"PYTHONPATH": str(PROJECT)}) as process,
        running(process),
    ):
        yield Remote(process)


if __name__ == "__main__":
    asyncio.run(Inventor().run(sys.argv[1]))
