"""Peers with a gossip core and an address ring, connected by links in memory."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, IPv4Network
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock

import gossip
from gossip import Lineage, PeerName
from ipam_crdt import Allocator, Electorate, Owner
from tests.toolkit.memory_links import MemoryNetwork
from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh.local_api import sample_config
from tests.unit.weavemesh.mesh_pair import PORT, LinkedPeer
from tests.unit.weavemesh.mesh_pair import running as linked
from tests.unit.weavemesh.sample_directory import SampleDirectory
from weavemesh.base.errors import UserError
from weavemesh.containers.ipam.service import IpamService
from weavemesh.credentials.identity import Identity
from weavemesh.mesh.control.address_pool import RING_CHANNEL, AddressPool
from weavemesh.mesh.control.links import ControlLinks, LinkInput
from weavemesh.mesh.control.membership import NEWCOMER_CHANNEL, Membership, peer_display_name
from weavemesh.mesh.control.mesh_service import NoState
from weavemesh.mesh.limits.lineages import Lineages
from weavemesh.mesh.peers.summary import RingMembership, Summary

UNIVERSE = IPv4Network("10.32.0.0/24")


class RingPeer(LinkedPeer):
    """A peer with both cores. `targets` are hosts of the network, as on the command line."""

    def __init__(
        self,
        network: MemoryNetwork,
        host: str,
        *targets: str,
        electorate: Electorate | None,
        nickname: str = "",
        identity: Identity | None = None,
        snapshot: bytes | None = None,
    ) -> None:
        super().__init__(network, host, identity=identity)
        self.disk_error: UserError | None = None
        self.snapshot = snapshot
        self.targets = targets
        self._nickname = nickname or host
        self._has_update = False
        allocator = open_allocator(self.identity, electorate, snapshot=snapshot)
        self._lineages = Lineages()
        self.pool = AddressPool(
            allocator,
            save=self._save,
            feed=self.driver.feed,
            ranges_changed=self._ranges_changed,
        )
        self.pool.set_display_names(lambda name: peer_display_name(self.mesh, name))
        self.mesh.register(RING_CHANNEL, self.pool)
        self.mesh.register(NEWCOMER_CHANNEL, NoState())
        self.membership = Membership(
            self.mesh,
            self.pool,
            self._lineages,
            targets=[f"{target}:{PORT}" for target in targets],
            feed=self.driver.feed,
            clock=asyncio.get_running_loop().time,
        )
        self.links = ControlLinks(self.transport, self._hear_link)
        self.attached: dict[str, str] = {}
        self.directory = SampleDirectory()
        self.directory.own_name = self.identity.name
        self.handlers = IpamService(
            self.mesh,
            pool=self.pool,
            membership=self.membership,
            directory=self.directory,
            pods=SimpleNamespace(stopped=self.attached, links=AsyncMock(return_value={})),
            domain=sample_config().dns_domain,
        )

    def start(self) -> None:
        """Publish our summary, and dial the targets."""
        self.publish()
        self.connect(*self.targets)
        self._news()

    def publish(self, ring: RingMembership | None = None) -> None:
        """Publish our summary with the ring that we are in."""
        summary = Summary(
            nickname=self._nickname,
            version="0",
            wireguard_proof=self.identity.wireguard_proof,
            port=PORT,
            advertised=(),
            endpoints=(),
            overlay_ipv4=None,
            datapath="none",
            mtu=1420,
            started_at=0.0,
            ring=ring,
        )
        self.driver.feed(gossip.PublishSummary(summary.encode()))

    async def address(self, ident: str = "pod") -> IPv4Address:
        return await self.pool.allocate(ident, deadline_s=DEADLINE_S)

    def _perform(self, output: gossip.Output) -> None:
        match output:
            case gossip.Delivered():
                self.membership.receive(output)
            case gossip.Recalled():
                self.membership.recalled(output)
            case gossip.PeerChanged(peer=peer):
                self.membership.peer_changed(peer)
                self._news()
            case _:
                super()._perform(output)
        self.changed.set()

    def _hear_link(self, event: LinkInput) -> None:
        self.driver.feed(event)
        self._news()

    def _ranges_changed(self, _: object, donors: Mapping[PeerName, Lineage]) -> None:
        self._lineages.set_donors(donors, own=self.identity.name)
        self._news()

    def _news(self) -> None:
        if not self._has_update:
            self._has_update = True
            asyncio.get_running_loop().call_soon(self._act)

    def _act(self) -> None:
        self._has_update = False
        self.membership.update()
        self.changed.set()

    def _save(self, snapshot: bytes) -> None:
        if self.disk_error is not None:
            raise self.disk_error
        self.snapshot = snapshot


def open_allocator(
    identity: Identity, electorate: Electorate | None, *, snapshot: bytes | None = None, ring_id: bytes | None = None
) -> Allocator:
    now = asyncio.get_running_loop().time()
    return Allocator(
        owner=Owner(identity.name),
        universe=UNIVERSE,
        electorate=electorate,
        snapshot=snapshot,
        rng=Random(identity.name),
        now=now,
        unix_offset=time.time() - now,
        ring_id=ring_id,
    )


@asynccontextmanager
async def running(*peers: RingPeer) -> AsyncIterator[None]:
    """The peers run within the block."""
    async with linked(*peers), asyncio.TaskGroup() as group:
        tasks = [group.create_task(peer.pool.run()) for peer in peers]
        for peer in peers:
            peer.start()
        yield
        for task in tasks:
            task.cancel()


async def together(*peers: RingPeer) -> None:
    """Return when each peer has an address of the same ring and can reach all others."""
    await asyncio.gather(*(peer.address("host") for peer in peers))
    await until(peers, lambda peer: len(peer.pool.allocator.owners()) == len(peers))
    await until(peers, lambda peer: len(peer.reachable()) == len(peers))


async def until(peers: Iterable[RingPeer], condition: Callable[[RingPeer], bool]) -> None:
    """Return when the condition holds for each peer."""
    for peer in peers:
        await peer.until(lambda peer=peer: condition(peer))  # type: ignore[misc]
