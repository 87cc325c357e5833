import asyncio
from unittest.mock import Mock

import gossip
from tests.toolkit.memory_links import MemoryNetwork
from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh.mesh_pair import PORT, SECRETS, LinkedPeer, said
from weavemesh.mesh.control.mesh_service import MeshService
from weavemesh.mesh.peers.summary import Summary
from weavemesh.mesh.peers.table import PeerTable


def service_of(peer):
    summary = Summary.decode(said(peer, address=None).summary)
    peers = PeerTable(peer.mesh, peer.identity, SECRETS)
    return MeshService(
        peer.mesh, peer.transport, peers, own=summary, secrets=SECRETS, cache=Mock(run=asyncio.Event().wait)
    )


async def test_published_document_reaches_those_who_watch():
    network = MemoryNetwork()
    peers = [LinkedPeer(network, host) for host in ("one", "two")]
    one, two = map(service_of, peers)
    changed = asyncio.Queue()
    two.watch_documents(changed.put_nowait)
    async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as group:
        tasks = []
        for service in (one, two):
            await service.open()
            tasks.append(group.create_task(service.run()))
            service.feed(gossip.NameOwners(frozenset(peer.identity.name for peer in peers)))
        two.feed(gossip.ConnectTargets((gossip.Target(f"one:{PORT}"),), replace=False))
        for content in (b"pods", b"more pods"):
            one.publish_document(content)
            assert await changed.get() == peers[0].identity.name
            assert two.core.document(peers[0].identity.name) == content
        for task in tasks:
            task.cancel()
