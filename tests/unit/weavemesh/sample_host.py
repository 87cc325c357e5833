"""A `Host` that is alone in its mesh. It has the agent's own parts, with links in memory and a fake kernel."""

from contextlib import contextmanager
from ipaddress import IPv4Network
from random import Random
from unittest.mock import Mock

import gossip
from ipam_crdt import Allocator, Electorate, Owner
from tests.toolkit.memory_links import MemoryNetwork
from tests.unit.weavemesh.directory_host import Probes
from tests.unit.weavemesh.fake_kernel import FakeKernel
from tests.unit.weavemesh.mesh_pair import LinkedPeer, said
from weavemesh.api.readiness import ReadinessLog
from weavemesh.base.state_directory import StateDirectory
from weavemesh.config.agent_config import check
from weavemesh.config.options import Options
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.linux.host_view import HostViewer
from weavemesh.mesh.connectivity.liveness.stopped_agents import StoppedAgents
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.control.membership import Membership
from weavemesh.mesh.control.mesh_service import MeshService
from weavemesh.mesh.directory.clusters import Clusters
from weavemesh.mesh.directory.nodes import NodeTable
from weavemesh.mesh.directory.presence import Presence
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.guard.service import Guard
from weavemesh.mesh.host import Host
from weavemesh.mesh.peers.summary import Summary
from weavemesh.mesh.peers.table import PeerTable


@contextmanager
def lone_host(path, *, pool=None, kernel=None):
    """`path` is its state and run directory. Needs a running event loop."""
    kernel = kernel or FakeKernel()
    peer = LinkedPeer(MemoryNetwork(), "one")
    peer.driver.feed(gossip.PublishSummary(b"invalid"))
    secrets = AcceptedSecrets(ClusterSecret.generate())
    peers = PeerTable(peer.mesh, peer.identity, secrets)
    summary = Summary.decode(said(peer, address=None).summary)
    mesh = MeshService(peer.mesh, peer.transport, peers, own=summary, secrets=secrets, cache=Mock())
    allocator = Allocator(
        owner=Owner(peer.identity.name),
        universe=IPv4Network("10.32.0.0/12"),
        electorate=Electorate.addressed(0),
        snapshot=None,
        rng=Random(1),
        now=0.0,
        unix_offset=0.0,
    )
    pool = pool or AddressPool(allocator, save=lambda _: None, feed=mesh.feed, ranges_changed=peers.set_ranges)
    config, probes = check(Options(), state_dir=path, run_dir=path, environment={}), Probes()
    presence = Presence(peer.mesh, peers, probes, StoppedAgents(peer.mesh, peers, probes))
    with StateDirectory.open(path) as folder:
        nodes = NodeTable(peer.mesh, peers, pool, own_node=None)
        clusters = Clusters(peer.mesh, peers, nodes, folder, own=None)
        yield Host(
            config=config,
            identity=peer.identity,
            folder=folder,
            readiness=ReadinessLog(),
            mesh=mesh,
            peers=peers,
            pool=pool,
            membership=Membership(peer.mesh, pool, peers.lineages, targets=(), feed=mesh.feed, clock=lambda: 0.0),
            directory=Directory(
                mesh, peers, pool, presence, folder, clusters=clusters, nickname="one", domain=config.dns_domain
            ),
            nodes=nodes,
            guard=Guard(config, peer=peer.identity.name, kernel=kernel),
            kernel=kernel,
            viewer=HostViewer(config.interface, kernel=kernel),
        )
