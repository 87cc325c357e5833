"""The agent: opens what it needs and runs its services until it is stopped. Pods stay connected after that.

The services know each other through the table of peers (`weavemesh.peers.table`) and the mesh
(`weavemesh.control.mesh_service`).
"""

import asyncio
import gc
import random
import signal
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from logging import INFO

from gossip import ConnectTargets, Target
from ipam_crdt import Electorate
from weavemesh import __version__
from weavemesh.agent import startup
from weavemesh.agent.answered_peers import follow_answers, read_answered
from weavemesh.agent.handlers import Handlers
from weavemesh.agent.lifecycle import Lifecycle
from weavemesh.agent.lost_files import LostFiles, has_published_policies
from weavemesh.agent.lost_ring import LostRing
from weavemesh.agent.planner import TunnelPlanner
from weavemesh.agent.pod_services import PodServices
from weavemesh.api.messages import SOCKET_NAME
from weavemesh.api.server import ApiServer
from weavemesh.base import logs, supervision
from weavemesh.base.logs import Event, log
from weavemesh.base.state_folder import StateFolder
from weavemesh.base.types import IPAddress
from weavemesh.check.service import PacketCheck
from weavemesh.config.agent_config import AgentConfig
from weavemesh.connectivity.endpoint_update import DeviceEndpointUpdater
from weavemesh.connectivity.path_mtu import PathMtus
from weavemesh.connectivity.probe_service import TunnelProbes
from weavemesh.connectivity.service import ConnectivityService
from weavemesh.connectivity.tunnel_prober import Prober
from weavemesh.connectivity.udp_socket import refuse_taken_port
from weavemesh.control.address_pool import RING_CHANNEL, AddressPool
from weavemesh.control.initial_peers import electorate, resolve_all
from weavemesh.control.membership import NEWCOMER_CHANNEL, Membership
from weavemesh.control.mesh_service import MeshService
from weavemesh.control.target_resolver import TargetResolver
from weavemesh.control.transport.dialer import StreamTransport
from weavemesh.control.transport.rate_limit import LinkBudget
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.cluster_secret import DEFAULT_FILE
from weavemesh.credentials.identity import Identity
from weavemesh.credentials.key_rotation import KeyRotation
from weavemesh.directory.service import Directory
from weavemesh.dns.service import DnsService
from weavemesh.flows.service import FlowService
from weavemesh.linux import malloc, original_settings
from weavemesh.metrics.server import MetricsServer
from weavemesh.mirror.service import MirrorService
from weavemesh.peers.table import PeerTable
from weavemesh.pods.delegated import stored_gateways
from weavemesh.policy.denials import Denials
from weavemesh.policy.rules import PolicyRules
from weavemesh.policy.service import PolicyService, table_guard
from weavemesh.policy.sources import PolicySources
from weavemesh.tunnel.apply import Kernel
from weavemesh.tunnel.mtu import tunnel_mtu
from weavemesh.tunnel.reconciler import Reconciler


async def run_agent(config: AgentConfig, *, on_ready: Callable[[str], None]) -> None:
    """Run an agent until SIGTERM, SIGINT or a stop request. Tunnels and pods stay connected.

    UserError if it cannot start, or if all peers that it should join have another cluster secret.
    """
    malloc.keep_heap_small()
    logs.configure(level=config.log_level)
    asyncio.get_running_loop().set_exception_handler(supervision.errors.add_of_callback)
    async with AsyncExitStack() as stack:
        agent = await Agent.assemble(config, stack, on_ready)
        gc.freeze()  # the objects so far are needed until the end
        gc.enable()
        await agent.run()
    log(INFO, Event.AGENT_STOPPED)


class Agent:
    """The services of one agent."""

    def __init__(
        self,
        config: AgentConfig,
        *,
        folder: StateFolder,
        secrets: AcceptedSecrets,
        identity: Identity,
        kernel: Kernel,
        mtus: PathMtus,
        host_addresses: tuple[IPAddress, ...],
        electorate: Electorate | None,
        saved_ring: bytes | None,
        lost_ring: LostRing | None,
        on_ready: Callable[[str], None],
    ) -> None:
        """UserError if the state folder does not fit the configuration. Nothing has changed then."""
        startup.refuse_changed_ipv6_range(config, folder)
        now, started_at = asyncio.get_running_loop().time(), time.time()
        epoch = folder.next_epoch(started_at)
        core = startup.open_mesh(config, identity, secrets, folder, epoch=epoch, now=now)
        if lost_ring is None:
            allocator = startup.open_allocator(config, identity, electorate, saved_ring, now)
        else:
            allocator = lost_ring.allocator()
        had_policies = has_published_policies(core.document(identity.name))
        relay, relay_autosave = startup.open_relay(config, folder)

        self._config, self._secrets, self._identity, self._kernel = config, secrets, identity, kernel
        self._started_at = started_at
        self._peers = PeerTable(core, identity, secrets, answered=read_answered(folder))
        self._mesh = MeshService(
            core,
            StreamTransport(secrets.issuer(identity), LinkBudget(self._peers.sends_too_much)),
            self._peers,
            own=startup.own_summary(config, identity, kernel, host_addresses, mtus.device_mtu, relay, started_at),
            secrets=secrets,
            save=partial(folder.write, startup.MESH_FILE),
        )
        self._pool = AddressPool(
            allocator,
            ipv6_range=config.ipalloc_range6,
            save=partial(folder.write, startup.RING_FILE),
            feed=self._mesh.feed,
            ranges_changed=self._peers.set_ranges,
        )
        self._pool.former_ula = lost_ring.ula if lost_ring else None
        self._membership = Membership(
            core,
            self._pool,
            self._peers.lineages,
            targets=config.targets,
            feed=self._mesh.feed,
            clock=asyncio.get_running_loop().time,
        )
        self._mesh.listen(RING_CHANNEL, self._membership.receive, self._pool)
        self._mesh.listen(NEWCOMER_CHANNEL, self._membership.receive)
        self._mesh.listen_recalled(self._membership.recalled)
        self._peers.watch_each(self._membership.peer_changed)
        self._peers.watch(self._membership.update)

        self._probes = TunnelProbes(Prober(rng=random.Random()), mtus)
        self._answered = follow_answers(self._probes, self._peers, folder)
        self._paths = ConnectivityService(
            self._mesh,
            self._peers,
            self._probes,
            port=config.port,
            epoch=epoch,
            relay=relay,
            relay_autosave=relay_autosave,
            tunnel=DeviceEndpointUpdater(kernel.device, kernel.host_addresses),
            interface=config.interface,
        )
        planner = TunnelPlanner(config, identity, self._peers, self._pool, mtus)
        self._reconciler = Reconciler(
            kernel, planner.plan, applied=self._paths.update_peers, lineage_of=self._peers.lineages.of
        )
        self._rotation = KeyRotation(
            identity,
            folder.path,
            every_s=config.rotate_key_every_s,
            settle=self._reconciler.settle,
            announce=self._mesh.publish_key,
        )
        self._lifecycle = Lifecycle(
            config,
            identity,
            secrets,
            folder,
            mesh=self._mesh,
            peers=self._peers,
            pool=self._pool,
            membership=self._membership,
            probes=self._probes,
            reconciler=self._reconciler,
            kernel=kernel,
            started_at=started_at,
            epoch=epoch,
            lost_ring=lost_ring,
            on_ready=on_ready,
        )
        self._peers.watch_each(self._reconciler.peer_changed)
        self._peers.watch(self._reconciler.changed)
        self._probes.listen(self._reconciler.hear_tunnel)
        self._directory = Directory(
            self._mesh,
            self._peers,
            self._pool,
            self._probes,
            folder,
            nickname=identity.nickname,
            is_node=config.node is not None,
            domain=config.dns_domain,
        )
        self._policy = PolicyService(
            self._directory,
            self._pool,
            PolicySources(
                self._directory,
                self._peers,
                core,
                folder,
                policy_from=config.policy_from,
                is_node=config.node is not None,
            ),
            rules=PolicyRules(is_enforced=config.policy == "enforce"),
            guard=table_guard(),
        )
        self._lost_files = LostFiles(folder, self._policy.sources, had_policies=had_policies)
        self._denials = Denials(self._policy)
        self._flows = FlowService(self._directory, self._denials)
        self._mirrors = MirrorService(self._directory, self._pool, folder, own_name=self._peers.own_name)
        self._pods = PodServices(
            self._pool,
            self._directory,
            self._policy,
            mtu=mtus.device_mtu,
            interface=config.interface,
            bridges=kernel.bridges,
            folder=folder,
            control_port=config.port,
            masquerade=config.masquerade,
            # In Kubernetes, the cluster's own DNS stays in charge of pods.
            dns_domain=config.dns_domain if config.node is None else None,
        )
        self._dns = DnsService(
            self._directory,
            domain=config.dns_domain,
            peers=self._peers,
            addresses=self._pods.addresses,
            interface=config.interface,
        )
        self._check = PacketCheck(
            perform=self._pods.perform,
            mesh=self._mesh,
            peers=self._peers,
            pool=self._pool,
            masquerades=config.masquerade,
        )

    @classmethod
    async def assemble(cls, config: AgentConfig, stack: AsyncExitStack, on_ready: Callable[[str], None]) -> "Agent":
        """Open everything that an agent needs; `stack` closes it. UserError if something is wrong."""
        secrets = AcceptedSecrets.load(config.secret_file or DEFAULT_FILE, force=config.force_weak_secret)
        # A node of Kubernetes needs forwarding with any network, so nothing is restored there.
        record = partial(original_settings.record, config.run_dir) if config.node is None else None
        kernel = await Kernel.open(interface=config.interface, datapath=config.datapath, record_settings=record)
        stack.push_async_callback(kernel.close)
        gateways = stored_gateways(config.state_dir)
        for network in (config.ipalloc_range, config.ipalloc_range6):
            if network is not None:
                startup.refuse_overlap(await kernel.routes_overlapping(network, gateways=gateways), network)
        if not await kernel.has_interface():
            refuse_taken_port(config.port)
        host_addresses = await kernel.host_addresses()
        mtu = config.mtu or tunnel_mtu(await kernel.underlay_mtu())
        folder = stack.enter_context(StateFolder.open(config.state_dir))
        identity = Identity.load_or_create(folder.path, nickname=config.nickname)
        founders = electorate(config, await resolve_all(config.targets), host_addresses)
        saved_ring = folder.read(startup.RING_FILE)
        agent = cls(
            config,
            folder=folder,
            secrets=secrets,
            identity=identity,
            kernel=kernel,
            mtus=await startup.open_mtus(kernel, device_mtu=mtu),
            host_addresses=host_addresses,
            electorate=founders,
            saved_ring=saved_ring,
            lost_ring=None if saved_ring else await LostRing.find(config, identity, folder, kernel, founders),
            on_ready=on_ready,
        )
        stack.push_async_callback(agent._pods.close)
        await agent._lost_files.close_if_policies_are_lost()
        folder.complete_copies()
        await agent._mesh.open(config.port)
        stack.callback(agent._mesh.close)
        agent._api = ApiServer.open(config.run_dir / SOCKET_NAME)
        stack.callback(agent._api.close)
        agent._pods.listen(config.run_dir)
        agent._metrics = stack.enter_context(MetricsServer.open(config.metrics_addr))
        return agent

    _api: ApiServer
    _metrics: MetricsServer

    async def run(self) -> None:
        """Run until a signal or a stop request."""
        self._mesh.publish()  # before other services use the mesh, so that our first record is complete
        log(INFO, Event.AGENT_STARTED, peer=self._identity.name, datapath=self._kernel.datapath, version=__version__)
        stopped = asyncio.Event()
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stopped.set)
        handlers = Handlers(
            config=self._config,
            identity=self._identity,
            secrets=self._secrets,
            started_at=self._started_at,
            mesh=self._mesh,
            peers=self._peers,
            pool=self._pool,
            membership=self._membership,
            probes=self._probes,
            paths=self._paths,
            kernel=self._kernel,
            pod_services=self._pods,
            directory=self._directory,
            dns=self._dns,
            policy=self._policy,
            denials=self._denials,
            flow_api=self._flows,
            mirrors=self._mirrors,
            packets=self._check,
            readiness=self._lifecycle.readiness,
            waits_for=self._lifecycle.waits_for,
            rotate_key=self._rotation.rotate,
            services=(
                self._reconciler,
                self._pods,
                self._paths,
                self._directory,
                self._dns,
                self._policy,
                self._denials,
                self._mirrors,
                self._lost_files,
                self._lifecycle,
            ),
            stop_agent=stopped.set,
        )
        async with asyncio.TaskGroup() as group:
            policy = group.create_task(self._policy.run())
            await self._policy.settled()  # before pods are connected
            await self._pods.recover()
            services = supervision.supervise(
                self._mesh.run,
                partial(self._secrets.follow, self._mesh.publish),
                TargetResolver(self._config, self._mesh, self._peers, self._pool, self._kernel.host_addresses).run,
                self._pool.run,
                self._reconciler.run,
                partial(self._reconciler.watch_device, self._config.interface),
                self._rotation.run,
                self._paths.run,
                self._answered.run,
                self._directory.run,
                self._pods.run,
                self._dns.run,
                self._denials.run,
                self._flows.run,
                self._mirrors.run,
                partial(self._check.serve, partial(handlers.status, brief=True)),
                partial(self._api.serve, handlers),
                partial(self._metrics.serve, partial(handlers.status, brief=True)),
                self._lifecycle.run,
                is_starting=lambda: not self._lifecycle.has_started,
            )
            self._mesh.feed(ConnectTargets(tuple(map(Target, self._config.targets)), replace=True))
            tasks = [policy, group.create_task(services)]
            await stopped.wait()
            for task in tasks:
                task.cancel()
