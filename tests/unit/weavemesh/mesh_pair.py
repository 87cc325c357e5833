"""Peers with a gossip core, connected by links in memory."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import gossip
from gossip import Mesh, MeshOptions, PeerName, Target
from tests.toolkit.memory_links import MemoryNetwork
from tests.toolkit.waiting import DEADLINE_S
from weavemesh.base.core_runner import CoreRunner
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.credentials.identity import Identity, verify
from weavemesh.mesh.control.links import ControlLinks
from weavemesh.mesh.peers.summary import Summary
from weavemesh.mesh.peers.table import dial_addresses

PORT = 6783
SECRETS = AcceptedSecrets(ClusterSecret.generate())


class LinkedPeer:
    """A gossip core with its links, on a host of the network in memory."""

    def __init__(
        self, network: MemoryNetwork, host: str, *, secret: str = "the secret", identity: Identity | None = None
    ) -> None:
        """With the identity of an earlier peer, it is that peer after a restart."""
        self.identity = identity or Identity.generate(nickname=host)
        self.mesh = Mesh(
            signer=self.identity,
            verify=verify,
            is_member=lambda _name, _proofs: True,
            epoch=1 if identity is None else 2,
            options=MeshOptions(dial_addresses=dial_addresses),
            rng=random.Random(host),
            snapshot=None,
            now=asyncio.get_running_loop().time(),
        )
        self.transport = network.transport(host, peer=self.identity.name, secret=secret)
        self.driver: CoreRunner[gossip.Input, gossip.Output] = CoreRunner(self.mesh, self._perform)
        self.links = ControlLinks(self.transport, self.driver.feed)
        self.changed = asyncio.Event()

    def _perform(self, output: gossip.Output) -> None:
        match output:
            case gossip.Dial() | gossip.SendFrame() | gossip.CloseLink():
                self.links.perform(output)
            case _:
                pass
        self.changed.set()

    def connect(self, *hosts: str) -> None:
        targets = tuple(Target(f"{host}:{PORT}") for host in hosts)
        self.driver.feed(gossip.ConnectTargets(targets, replace=False))

    def reachable(self) -> set[PeerName]:
        return {view.name for view in self.mesh.peers() if view.reachable}

    async def until(self, condition: Callable[[], bool]) -> None:
        """Return when the condition holds. It is checked after each output of the core."""
        async with asyncio.timeout(DEADLINE_S):
            while not condition():
                self.changed.clear()
                try:
                    async with asyncio.timeout(0.05):
                        await self.changed.wait()
                except TimeoutError:
                    continue


def said(peer: LinkedPeer, *, address: str | None) -> gossip.PublishSummary:
    """The summary that a peer publishes."""
    summary = Summary(
        nickname=peer.identity.nickname,
        version="0.1.0",
        wireguard_proof=peer.identity.wireguard_proof,
        port=6783,
        advertised=("203.0.113.9:7000",),
        endpoints=(),
        overlay_ipv4=address,
        datapath="kernel",
        mtu=1420,
        started_at=1_700_000_000.0,
    )
    return gossip.PublishSummary(summary.encode(), SECRETS.proofs(peer.identity.name))


@asynccontextmanager
async def running(*peers: LinkedPeer) -> AsyncIterator[None]:
    """The peers run within the block."""
    async with asyncio.TaskGroup() as group:
        tasks = []
        for peer in peers:
            listener = await peer.transport.listen(PORT)
            tasks += [group.create_task(peer.links.run(listener)), group.create_task(peer.driver.run())]
        await asyncio.sleep(0)  # the tasks begin
        yield
        for task in tasks:
            task.cancel()
