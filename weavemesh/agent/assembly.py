"""Builds the mesh from the stored state: control links, address pool, tunnels and directory."""

import asyncio
import os
import random
import time
from contextlib import AsyncExitStack
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from weavemesh.access.devices.interface import DeviceInterface
from weavemesh.access.overlap import first_start
from weavemesh.agent import saved_tables, startup
from weavemesh.agent.lost_ring import LostRing, was_member
from weavemesh.api.readiness import ReadinessLog
from weavemesh.base import state_files
from weavemesh.base.service import Service
from weavemesh.base.state_directory import StateDirectory
from weavemesh.config.agent_config import AgentConfig
from weavemesh.containers.pods.delegated import stored_gateways
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.cluster_secret import DEFAULT_FILE
from weavemesh.credentials.identity import Identity
from weavemesh.credentials.key_rotation import KeyRotation
from weavemesh.linux.firewalls.transit import TransitFilter
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.host_view import HostViewer
from weavemesh.linux.nftables import kernel_features
from weavemesh.mesh.connectivity.datagrams.udp_socket import refuse_taken_port
from weavemesh.mesh.connectivity.device.endpoint_update import DeviceEndpointUpdater
from weavemesh.mesh.connectivity.liveness.absent_peers import AbsentPeers
from weavemesh.mesh.connectivity.liveness.answered_peers import AnsweredPeers, read_answered
from weavemesh.mesh.connectivity.liveness.stopped_agents import StoppedAgents
from weavemesh.mesh.connectivity.probing.probe_service import TunnelProbes
from weavemesh.mesh.connectivity.probing.tunnel_prober import Prober
from weavemesh.mesh.connectivity.service import ConnectivityService
from weavemesh.mesh.control.address_pool import RING_CHANNEL, AddressPool
from weavemesh.mesh.control.gossip_cache import GossipCache
from weavemesh.mesh.control.initial_peers import electorate, resolve_all
from weavemesh.mesh.control.keys import KeyService
from weavemesh.mesh.control.membership import NEWCOMER_CHANNEL, Membership
from weavemesh.mesh.control.mesh_service import MeshService
from weavemesh.mesh.control.targets import Targets
from weavemesh.mesh.control.transport.dialer import TlsTransport
from weavemesh.mesh.control.transport.guests import Guests
from weavemesh.mesh.control.transport.proxy import ProxyClient
from weavemesh.mesh.directory.clusters import Clusters, cluster_of
from weavemesh.mesh.directory.nodes import NodeTable
from weavemesh.mesh.directory.presence import Presence
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.directory.versions import Versions
from weavemesh.mesh.guard.service import Guard
from weavemesh.mesh.host import Host
from weavemesh.mesh.limits.link_budget import LinkBudget
from weavemesh.mesh.peers.machine import Machine
from weavemesh.mesh.peers.table import PeerTable
from weavemesh.mesh.tunnel.apply import Kernel
from weavemesh.mesh.tunnel.mtu import tunnel_mtu
from weavemesh.mesh.tunnel.service import TunnelService


class Assembly(NamedTuple):
    """The core components of the mesh, on which `weavemesh.agent.agent` builds the other services."""

    host: Host
    services: list[Service]
    """The mesh's services, in start order."""
    targets: Targets
    tunnels: TunnelService
    paths: ConnectivityService
    stopped: StoppedAgents
    absent_peers: AbsentPeers
    epoch: int
    lost_ring: LostRing | None
    guests: Guests
    transit: TransitFilter
    device_interface: DeviceInterface
    is_member: bool
    """True if this host had joined or created a mesh before this start."""


async def assemble(config: AgentConfig, stack: AsyncExitStack) -> Assembly:
    """Create the agent's core services from the stored state, and register their cleanup with `stack`.

    Raises UserError if the host or its stored state is incompatible with the options.
    """
    secrets = AcceptedSecrets.load(
        config.secret_file or DEFAULT_FILE, force=config.force_weak_secret, state_dir=config.state_dir
    )
    proxy = ProxyClient.of(config.proxy, os.environ, run_dir=config.run_dir)
    host_kernel = HostKernel()
    viewer = HostViewer(config.interface, kernel=host_kernel)
    transit = TransitFilter(
        config.run_dir,
        kernel=host_kernel,
        viewer=viewer,
        interface=config.interface,
        mesh=config.ranges,
        gateways=partial(stored_gateways, config.state_dir),
        is_node=bool(config.node),
    )
    kernel = await _open_kernel(config, transit, stack)
    # Probe the kernel's features in a thread now. The result is cached, so later calls do not block.
    await asyncio.to_thread(kernel_features.missing)
    host_addresses = await kernel.host_addresses()
    device_mtu = config.mtu or tunnel_mtu(await kernel.underlay_mtu())
    folder = stack.enter_context(StateDirectory.open(config.state_dir))
    await saved_tables.remove_after_boot(config)
    identity = Identity.load_or_create(folder.path, nickname=config.nickname)
    saved_ring = folder.read(state_files.RING)
    founders = None
    # A member with its ring needs no founders, so a silent resolver does not delay its start.
    if not (saved_ring and was_member(folder)):
        founders = electorate(config, await resolve_all(config.targets), host_addresses)
    lost_ring = None if saved_ring else await LostRing.find(config, identity, folder, kernel, founders)
    startup.refuse_changed_ipv6_range(config, folder)
    if not was_member(folder):
        is_alone = founders is not None and founders.expected == 1 and config.node is None
        await first_start.check(config, creates_mesh=is_alone)

    clock, started_at = asyncio.get_running_loop().time, time.time()
    guard = Guard(config, peer=identity.name, kernel=host_kernel)
    # The stored guard gets the new epoch first, or a power cut between the two writes would outdate it.
    await guard.enter_epoch(folder.coming_epoch(started_at))
    epoch = folder.next_epoch(started_at)
    versions = Versions()
    core = startup.open_mesh(
        config, identity, secrets, folder, host_addresses, epoch=epoch, now=clock(), versions=versions
    )
    allocator = (
        lost_ring.allocator() if lost_ring else startup.open_allocator(config, identity, founders, saved_ring, clock())
    )

    peers = PeerTable(core, identity, secrets, answered=read_answered(folder))
    mtus = await startup.open_mtus(kernel, device_mtu=device_mtu, lineage_of=peers.lineages.of)
    relay, relay_autosave = startup.open_relay(config, folder, lineage_of=peers.lineages.of)
    machine = Machine(folder, host_addresses, started_at)
    own = startup.own_summary(config, identity, kernel, host_addresses, mtus.device_mtu, relay, started_at)
    transport = TlsTransport(
        secrets.issuer(identity), LinkBudget(peers.note_link_excess), routes=peers.routes, proxy=proxy
    )
    mesh = MeshService(
        core,
        transport,
        peers,
        own=replace(own, moved_at=machine.moved_at),
        secrets=secrets,
        cache=GossipCache(core, folder, config.run_dir, own_name=identity.name),
    )
    pool = AddressPool(
        allocator,
        ipv6_range=config.ipalloc_range6,
        save=partial(folder.write, state_files.RING),
        save_urgently=partial(folder.write, state_files.RING, is_urgent=True),
        feed=mesh.feed,
        ranges_changed=peers.set_ranges,
    )
    pool.former_ula = lost_ring.ula if lost_ring else None
    membership = Membership(core, pool, peers.lineages, targets=config.targets, feed=mesh.feed, clock=clock)
    mesh.listen(RING_CHANNEL, membership.receive, pool)
    mesh.listen(NEWCOMER_CHANNEL, membership.receive)
    mesh.listen_recalled(membership.recalled)
    peers.watch_each(membership.peer_changed)
    peers.watch(membership.update)

    probes = TunnelProbes(Prober(mtus, rng=random.Random(), lineage_of=peers.lineages.of), endpoint_of=peers.chosen)
    answered = AnsweredPeers(probes, peers, folder)
    stopped = StoppedAgents(core, peers, probes)
    stopped.changed.watch(lambda: pool.set_running(stopped.current()))
    absent_peers = AbsentPeers(mesh, peers, pool, probes, folder)
    paths = ConnectivityService(
        config,
        mesh,
        peers,
        probes,
        transport=transport,
        epoch=epoch,
        relay=relay,
        relay_autosave=relay_autosave,
        tunnel=DeviceEndpointUpdater(kernel.device, kernel.host_addresses, applying=kernel.applying),
        viewer=viewer,
    )
    tunnels = TunnelService(config, identity, peers, pool, paths=paths, kernel=kernel)
    rotation = KeyRotation(identity, folder.path, settle=tunnels.wait_for_device, announce=mesh.publish_key)
    nodes = NodeTable(core, peers, pool, own_node=config.node)
    clusters = Clusters(core, peers, nodes, folder, own=cluster_of(config.node, config.cluster_name))
    directory = Directory(
        mesh,
        peers,
        pool,
        Presence(core, peers, probes, stopped),
        folder,
        clusters=clusters,
        nickname=identity.nickname,
        domain=config.dns_domain,
        versions=versions,
    )
    pool.set_display_names(directory.display_name)
    readiness = ReadinessLog()
    keys = KeyService(
        mesh,
        peers,
        membership,
        rotation,
        readiness,
        every_s=config.rotate_key_every_s,
        without_gossip=stopped.without_gossip,
    )
    targets = Targets(config, mesh, peers, pool, membership, kernel.host_addresses)
    host = Host(
        config=config,
        identity=identity,
        folder=folder,
        readiness=readiness,
        mesh=mesh,
        peers=peers,
        pool=pool,
        membership=membership,
        directory=directory,
        nodes=nodes,
        guard=guard,
        kernel=host_kernel,
        viewer=viewer,
    )
    services = [mesh, machine, keys, targets, pool, tunnels, paths, answered, absent_peers]
    services += [directory, nodes, clusters]
    return Assembly(
        host,
        services,
        targets,
        tunnels,
        paths,
        stopped,
        absent_peers,
        epoch,
        lost_ring,
        transport.guests,
        transit,
        DeviceInterface(config.datapath),
        was_member(folder),
    )


async def _open_kernel(config: AgentConfig, transit: TransitFilter, stack: AsyncExitStack) -> Kernel:
    """Open the `Kernel` that manages the tunnel device.

    Raises UserError if another program uses the agent's WireGuard port.
    """
    kernel = await Kernel.open(
        interface=config.interface, datapath=config.datapath, may_forward=transit.before_sysctl_change
    )
    stack.push_async_callback(kernel.close)
    if not await kernel.has_interface():
        refuse_taken_port(config.port)
    return kernel
