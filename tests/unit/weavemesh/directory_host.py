"""A host with a real directory, and others that say what a test lets them say."""

from collections.abc import Awaitable, Callable
from functools import cache
from ipaddress import IPv4Address, IPv4Network, IPv6Network
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import cast

from msgspec.structs import replace

from gossip import Mesh, PeerName
from tests.toolkit.memory_links import MemoryNetwork
from tests.unit.weavemesh.mesh_pair import SECRETS, LinkedPeer, said
from tests.unit.weavemesh.sample_pool import Disk, open_pool, running
from weavemesh.base.state_directory import StateDirectory
from weavemesh.mesh.connectivity.events import TunnelSilent
from weavemesh.mesh.connectivity.liveness.stopped_agents import StoppedAgents
from weavemesh.mesh.connectivity.probing.path_mtu import PathMtus
from weavemesh.mesh.connectivity.probing.probe_service import TunnelProbes
from weavemesh.mesh.connectivity.probing.tunnel_prober import Prober, TunnelHealth
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.control.mesh_service import MeshService
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.clusters import Cluster, Clusters
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.nodes import NodeTable
from weavemesh.mesh.directory.presence import Presence
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.peers.summary import Summary
from weavemesh.mesh.peers.table import PeerTable

OTHER, LIAR = PeerName("bbbbbbbbbbbbbbbb"), PeerName("cccccccccccccccc")
OWN_BLOCK, OTHER_BLOCK, LIARS_BLOCK = (IPv4Network(f"10.32.0.{n}/26") for n in (0, 64, 128))
FAR = IPv4Address("10.32.0.70")
CLUSTER = "uid-of-this-cluster"
ULA = IPv6Network("fd57::/96")


class Probes(TunnelProbes):
    """Tunnels that answer when the test says so."""

    def __init__(self) -> None:
        super().__init__(Prober(PathMtus(device_mtu=1420, unproven=1420, adopted={}, rng=Random(1)), rng=Random(1)))
        self.agent_silent_since = None
        self.last_answer: float | None = None
        self._silent: set[str] = set()
        self.news.watch(self._hear)

    def _hear(self, news) -> None:
        (self._silent.add if isinstance(news, TunnelSilent) else self._silent.discard)(news.peer)

    def health(self, name: str) -> TunnelHealth | None:
        return TunnelHealth(
            0.001, self.last_answer, 0.0, silent=name in self._silent, agent_silent_since=self.agent_silent_since
        )


class Documents(MeshService):
    """The documents of all peers, in place of gossip."""

    def __init__(self) -> None:
        self.said: dict[PeerName, bytes] = {}
        self.published: list[bytes] = []
        self.reachable: tuple[PeerName, ...] = ()
        self.are_current = True
        self.on_document = lambda _: None
        self.members: dict[PeerName, str] = {}
        """The nicknames of the other hosts."""
        self.clusters: dict[PeerName, Cluster] = {}
        """The clusters that they claim."""
        self.found_instead: dict[PeerName, PeerName] = {}
        """Who has answered at the address of each host."""
        self.core = cast(
            "Mesh",
            SimpleNamespace(
                has_current_documents=lambda: self.are_current,
                document=self.said.get,
                peers=self._others,
                peer=self._other,
                reachable=lambda: self.reachable,
            ),
        )

    def _others(self) -> list[SimpleNamespace | None]:
        return [self._other(name) for name in self.members]

    def _other(self, name: PeerName) -> SimpleNamespace | None:
        if name not in self.members:
            return None
        summary = _summary(self.members[name], self.clusters.get(name))
        return SimpleNamespace(
            name=name,
            reachable=name in self.reachable,
            is_member=True,
            found_instead=self.found_instead.get(name),
            summary=summary,
        )

    def watch_documents(self, act):
        self.on_document = act

    def publish_document(self, content: bytes) -> None:
        self.published.append(content)


class Host:
    """A host whose agent can restart."""

    probes: Probes
    table: PeerTable
    state: StateDirectory

    def __init__(self, folder: Path, *, is_node: bool = False, cluster_name: str | None = None) -> None:
        self.cluster_name = cluster_name
        self.folder, self.disk, self.documents, self.is_node = folder, Disk(), Documents(), is_node

    def say(self, peer: PeerName, *entries: Entry, policies: bytes = b"") -> None:
        """Another host publishes these entries, and policies as JSON."""
        self.say_bytes(peer, document.encode(entries, document.pack_policies(policies) or b"")[0])

    def say_bytes(self, peer: PeerName, content: bytes) -> None:
        self.documents.said[peer] = content
        self.documents.on_document(peer)

    async def run(self, scenario: Callable[[Directory, AddressPool], Awaitable[None]]) -> None:
        """Run an agent's directory during the scenario."""
        self.probes = Probes()
        peer = LinkedPeer(MemoryNetwork(), "host1")
        self.table = table = PeerTable(peer.mesh, peer.identity, SECRETS)
        table.set_ranges({peer.identity.name: (OWN_BLOCK,), OTHER: (OTHER_BLOCK,), LIAR: (LIARS_BLOCK,)})
        self.stopped = stopped = StoppedAgents(self.documents.core, table, self.probes)
        with StateDirectory.open(self.folder) as self.state:
            async with running(open_pool(self.disk, ipv6_range=ULA)) as pool:
                own = Cluster(CLUSTER, self.cluster_name) if self.is_node else None
                self.nodes = NodeTable(self.documents.core, table, pool, own_node=own and f"{CLUSTER}/host1")
                clusters = Clusters(self.documents.core, table, self.nodes, self.state, own=own)
                directory = Directory(
                    self.documents,
                    table,
                    pool,
                    Presence(self.documents.core, table, self.probes, stopped),
                    self.state,
                    nickname="host1",
                    clusters=clusters,
                    domain="mesh.internal",
                )
                await scenario(directory, pool)


@cache
def _summary(nickname: str, cluster: Cluster | None) -> bytes:
    return replace(
        Summary.decode(said(LinkedPeer(MemoryNetwork(), "x"), address=None).summary),
        nickname=nickname,
        node=cluster and f"{cluster.id}/{nickname}",
        cluster=cluster and cluster.name,
    ).encode()
