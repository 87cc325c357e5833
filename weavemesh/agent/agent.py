"""Builds the agent's services, starts them in order, and stops them in reverse. Pods stay connected after a stop."""

import asyncio
import os
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from logging import INFO

from weavemesh import __version__
from weavemesh.access.admin.service import AdminService
from weavemesh.access.devices.service import DeviceService
from weavemesh.access.invitations.service import InvitationService
from weavemesh.access.kubelets.service import KubeletService
from weavemesh.access.nodes.reachability import ReachabilityCheck
from weavemesh.access.nodes.service import NodeService
from weavemesh.access.overlap.service import OverlapService
from weavemesh.access.routes.gateways import Gateways
from weavemesh.access.routes.service import RouteService
from weavemesh.agent import cleanup, systemd_service
from weavemesh.agent.assembly import Assembly, assemble
from weavemesh.agent.boot_gate import BootGate
from weavemesh.agent.ephemeral_notes import EphemeralNotes
from weavemesh.agent.health import HealthService
from weavemesh.agent.leftovers import Leftovers
from weavemesh.agent.lifecycle import Lifecycle
from weavemesh.agent.lost_files import LostFiles
from weavemesh.agent.next_start import NextStartCheck
from weavemesh.agent.node_services import Controller, NodeServices
from weavemesh.agent.process import AgentProcess
from weavemesh.agent.rollout_gate import RolloutGate
from weavemesh.agent.ruleset_check import RulesetCheck
from weavemesh.agent.start_obstacles import StartObstacles
from weavemesh.api.agent_process import SOCKET_NAME
from weavemesh.api.server import ApiServer
from weavemesh.base import logs, supervision
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.open_files import allow_open_files
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.config.agent_config import AgentConfig
from weavemesh.containers.cni.service import CniService
from weavemesh.containers.dns import standby
from weavemesh.containers.dns.service import DnsService
from weavemesh.containers.docker.service import DockerService
from weavemesh.containers.ipam.service import IpamService
from weavemesh.containers.multicast.service import MulticastService
from weavemesh.containers.podman import netavark
from weavemesh.containers.podman.port_takeover import PortTakeover
from weavemesh.containers.podman.publisher import PodmanPublisher
from weavemesh.containers.podman.service import PodmanService
from weavemesh.containers.pods.load_balancers import LoadBalancerCheck
from weavemesh.containers.pods.model import GATEWAY_IPV4, host_ifname
from weavemesh.containers.pods.published_ports import PublishedPorts
from weavemesh.containers.pods.service import PodService
from weavemesh.containers.pods.service_nat import ServiceNat
from weavemesh.linux import claims
from weavemesh.mesh.control.transport.guests import drop_invalid_server_name
from weavemesh.mesh.directory.name_list import NameList
from weavemesh.operations.check.service import CheckService
from weavemesh.operations.flows.service import FlowService
from weavemesh.operations.metrics.service import MetricsService
from weavemesh.operations.metrics.traffic import TrafficService
from weavemesh.operations.mirror.service import MirrorService
from weavemesh.operations.status.kernel import KernelStatus
from weavemesh.operations.status.obstacles import ObstacleService
from weavemesh.operations.status.service import StatusService
from weavemesh.policy.domains.service import DomainService
from weavemesh.policy.endpoints import Endpoints
from weavemesh.policy.enforce.enforcer import Enforcer
from weavemesh.policy.enforce.gate import Gate
from weavemesh.policy.preview.service import InventoryService
from weavemesh.policy.service import PolicyService
from weavemesh.policy.sources import PolicySources

OPEN_FILES = 32768
"""Limit on open files that the agent requests at startup. At full capacity, the streams and the relay together need
about 1,300 sockets, and DNS about 14,000.
"""


async def run_agent(
    config: AgentConfig, *, on_ready: Callable[[str], None], gate: BootGate, controller: Controller | None = None
) -> None:
    """Run an agent until it receives SIGTERM, SIGINT or a stop request. Tunnels and pods stay connected afterwards.

    Raises UserError if the host's identity, secret, options, state, ports or tunnel device are unusable. A host that is
    not a member of a mesh yet refuses to start for any other UserError too, such as a target with a different secret.

    On a Kubernetes node, `controller` creates the service that connects the agent to the cluster.
    """
    logs.configure(level=config.log_level)
    allow_open_files(OPEN_FILES)
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(supervision.errors.handle_loop_exception)
    sys.unraisablehook = drop_invalid_server_name
    async with AsyncExitStack() as stack:
        mesh = await assemble(config, stack)
        host = mesh.host
        services, lifecycle, process = build_services(mesh, on_ready=on_ready, controller=controller)
        for service in services:
            gate.note_step()
            if not mesh.is_member:
                await service.check_new_host()
            await service.open()
            stack.push_async_callback(service.close)
        # Publish this host's first record now. All services have been opened, so the record is complete, and none of
        # them is running yet.
        host.mesh.publish()
        log(INFO, Event.AGENT_STARTED, peer=host.identity.name, datapath=host.mesh.own.datapath, version=__version__)
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, process.stopped.set)
        is_untouched = not mesh.is_member and config.node is None and await cleanup.is_untouched()
        try:
            await run_services(services, until=process.stopped, may_refuse=lifecycle.may_refuse, gate=gate)
        except Exception:
            # A new host learns of a wrong secret only after its guard is installed, and nobody would run `down` then.
            if is_untouched and lifecycle.may_refuse():
                with suppress(UserError):
                    await asyncio.to_thread(standby.remove, config.run_dir)
                    await cleanup.remove_everything(config.interface, keep_pods=True)
                    await asyncio.to_thread(cleanup.restore_settings, config.run_dir)
            raise
    log(INFO, Event.AGENT_STOPPED)


def build_services(
    mesh: Assembly, *, on_ready: Callable[[str], None], controller: Controller | None = None
) -> tuple[list[Service], Lifecycle, AgentProcess]:
    """Return all services in start order, together with the `Lifecycle` and `AgentProcess` services.

    The order has three phases: protect, connect, serve. The lists at the end of this function have them.
    `Lifecycle` tells the caller whether the agent may refuse to start, and `AgentProcess` when it should shut down.
    """
    host, kernel, probes = mesh.host, mesh.tunnels.kernel, mesh.paths.probes
    config, pool, directory = host.config, host.pool, host.directory
    # This list is filled in below. `StatusService`, `Lifecycle` and `ApiServer` keep a reference to it, so that they
    # can collect the status, the readiness and the API handlers of every service.
    services: list[Service] = []

    domains = DomainService(
        directory,
        host.peers,
        pool,
        kernel=host.kernel,
        folder=host.folder.path,
        tunnel=config.interface,
        policy_table=claims.POLICY.name,
        mesh_dns=None if config.dns_domain is None else GATEWAY_IPV4,
    )
    sources = PolicySources(
        config,
        directory=directory,
        peers=host.peers,
        mesh=host.mesh.core,
        nodes=host.nodes,
        pool=pool,
        folder=host.folder,
    )
    endpoints = Endpoints(directory, host.peers, pool, domains, nodes=host.nodes)
    # While 0.7.0 is adjacent, an agent in a container has no gate, because a rollback would leave it closed. Then
    # enable the gate everywhere.
    is_in_container = config.node is not None or systemd_service.is_container(os.environ)
    policy_gate, device_gate = (
        Gate(host.kernel, mark, veth_of=host_ifname, is_enabled=not is_in_container)
        for mark in (claims.GATE_MARK, claims.DEVICE_GATE_MARK)
    )
    enforcer = Enforcer(
        sources,
        endpoints,
        domains,
        kernel=host.kernel,
        gate=policy_gate,
        directory=directory,
        peers=host.peers,
        mesh=host.mesh.core,
        is_enforced=config.policy == "enforce",
        has_metrics=config.metrics_addr is not None,
    )
    lost_files = LostFiles(host, sources=sources)
    pods = PodService(
        config,
        pool=pool,
        directory=directory,
        kernel=host.kernel,
        viewer=host.viewer,
        enforcer=enforcer,
        routes=host.peers.routes,
        guard=host.guard,
        readiness=host.readiness,
        mtu=host.mesh.own.mtu,
    )
    service_nat = ServiceNat(config, kernel=host.kernel, pool=pool, addresses=pods.addresses)
    ports = PublishedPorts(
        config.run_dir, kernel=host.kernel, viewer=host.viewer, pool=pool, addresses=pods.addresses, directory=directory
    )
    podman = PodmanPublisher(directory, wiring=pods.wiring)
    cni = CniService(config, folder=host.folder, pods=pods, directory=directory, netavark=netavark, podman=podman)
    docker = DockerService(
        pods,
        kernel=host.kernel,
        directory=directory,
        enforcer=enforcer,
        routes=host.peers.routes,
        perform=cni.perform,
        run_dir=config.run_dir,
    )
    multicast = MulticastService(host, pods=pods, enforcer=enforcer, endpoints=endpoints)
    policy = PolicyService(
        own_name=host.identity.name,
        directory=directory,
        pool=pool,
        sources=sources,
        endpoints=endpoints,
        enforcer=enforcer,
        domains=domains,
        groups=multicast,
    )
    nodes = NodeService(host)
    kubelets = KubeletService(host, kernel=kernel, probes=probes, addresses=pods.addresses, refused=nodes.refused)
    routes = RouteService(host, gateways=Gateways(host, probes=probes), tunnels=mesh.tunnels, pods=pods)
    overlap = OverlapService(host)
    traffic = TrafficService(host, enforcer=enforcer)
    dns = DnsService(host, addresses=pods.addresses, allow=domains.allow)
    admin = AdminService(host, sources=sources, policy=policy, routes=routes, dns=dns)
    ipam = IpamService(
        host.mesh.core, pool=pool, membership=host.membership, directory=directory, pods=pods, domain=config.dns_domain
    )
    status = StatusService(
        host,
        kernel=kernel,
        paths=mesh.paths,
        stopped=mesh.stopped,
        absent_peers=mesh.absent_peers,
        pods=pods,
        services=services,
    )
    lifecycle = Lifecycle(
        host,
        tunnels=mesh.tunnels,
        probes=probes,
        services=services,
        epoch=mesh.epoch,
        lost_ring=mesh.lost_ring,
        is_member=mesh.is_member,
        on_ready=on_ready,
    )

    def failures() -> tuple[Problem, ...]:
        return *pods.unprotected(), *mesh.tunnels.failures, *supervision.errors.retried()

    process = AgentProcess(host, waits_for=lifecycle.waits_for, failures=failures)
    rollout_gate = RolloutGate(host, paths=mesh.paths, kernel=kernel)

    # A new pod gets its interface once its address is on disk and its packet filter and policies are applied
    # (`PodAddresses.ready`). The container runtime may start the pod only after the following steps have completed too.
    pods.wiring.last_steps += [
        part.finish_pod for part in (pods, overlap, service_nat, ports, multicast, docker.ports, traffic)
    ]
    pods.wiring.last_steps.append(lambda spec, _: policy_gate.add_veth(spec.ident))

    # Protect: the kernel gets its filters before any packet of the mesh can arrive or be forwarded.
    protect = [
        # The guard is first, because until then packets for the mesh leave unencrypted.
        host.guard,
        # The tunnels turn forwarding on, and their routes would hide an overlapping router.
        mesh.transit,
        overlap,
        # Policies apply before `pods` reconnects the running pods.
        sources,
        enforcer,
        domains,
        lost_files,
        # Running pods claim their addresses before the mesh can give them to another host.
        pods,
    ]
    # Connect: the control links, the address ring, the tunnels and the directory.
    connect = mesh.services
    # Serve: all that needs the mesh. The controller and the API are last, so that they find every service running.
    serve = [
        service_nat,
        ports,
        LoadBalancerCheck(config, addresses=pods.addresses),
        cni,
        docker,
        PodmanService(),
        PortTakeover(kernel=host.kernel, addresses=pods.addresses, ports=ports, is_node=config.node is not None),
        podman,
        dns,
        NameList(directory, host.peers, signed=dns.signed_names),
        InventoryService(directory),
        ipam,
        FlowService(host, pods=pods, policy=policy),
        MirrorService(kernel=host.kernel, directory=directory, pool=pool, folder=host.folder, policy=policy),
        multicast,
        policy,
        kubelets,
        nodes,
        ReachabilityCheck(host, kubelets=kubelets),
        routes,
        admin,
        InvitationService(host, guests=mesh.guests, routes=routes, policies=sources, admin=admin),
        DeviceService(host, interface=mesh.device_interface, pods=pods, enforcer=enforcer, gate=device_gate),
        ObstacleService(host, firewalls=pods.other_filters, transit=mesh.transit),
        Leftovers(pods=pods, enforcer=enforcer),
        StartObstacles(host),
        EphemeralNotes(host),
        KernelStatus(),
        RulesetCheck(sources, has_gate=policy_gate.is_enabled),
        NextStartCheck(host),
        status,
        CheckService(host, perform=cni.perform, report=status.report),
        traffic,
        MetricsService(config.metrics_addr, report=status.report, counts=traffic.counts),
        lifecycle,
        process,
        rollout_gate,
        HealthService(
            config.health_addr,
            progress=process.progress,
            has_node_rules=nodes.has_rules,
            can_protect_pods=enforcer.can_protect_pods,
            is_gate_open=lambda: rollout_gate.is_open,
        ),
    ]
    if controller is not None:
        node_services = NodeServices(
            directory=directory,
            nodes=host.nodes,
            policy=policy,
            mesh=host.mesh,
            targets=mesh.targets,
            membership=host.membership,
            ipam=ipam,
            status=status,
            process=process,
            rollout_gate=rollout_gate,
            routes=host.peers.routes,
            kernel=host.kernel,
        )
        serve.append(controller(node_services))
    serve.append(ApiServer(config.run_dir / SOCKET_NAME, services))
    services += (*protect, *connect, *serve)
    return services, lifecycle, process


async def run_services(
    services: Sequence[Service], *, until: asyncio.Event, may_refuse: Callable[[], bool], gate: BootGate
) -> None:
    """Start each service once the previous service is ready, and cancel them in reverse order when `until` is set.

    The host is protected once all services are ready. Errors are handled by `supervision.supervise`.
    """
    async with asyncio.TaskGroup() as group:
        tasks = []
        for service in services:
            gate.note_step()
            tasks.append(group.create_task(supervision.supervise(service.run, may_refuse=may_refuse)))
            with supervision.contained("the start of a service"):
                await service.ready()
        gate.note_protected()
        await until.wait()
        for task in reversed(tasks):
            task.cancel()
            await asyncio.wait([task])
