"""Builds the status report from the state of all services, and logs when problems begin and end."""

import asyncio
import time
from collections.abc import Collection, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network
from typing import Any, Protocol

from msgspec.structs import asdict, replace

from gossip import PeerName
from weavemesh.base import supervision
from weavemesh.base.codes import DISK_FULL
from weavemesh.base.errors import UserError
from weavemesh.base.grace import problems_after_grace
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.pacing import paced
from weavemesh.base.problem import Problem, all_codes
from weavemesh.base.request import Nothing
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import EXPOSED_IDENT, HOST_IDENT, IPNetwork
from weavemesh.containers.pods.model import PodLink, WiringFailed, host_ifname
from weavemesh.containers.pods.requests import PodStatus
from weavemesh.containers.pods.service import PodService
from weavemesh.linux.codes import FIREWALL_DROPS, NFTABLES_FAILED
from weavemesh.linux.nftables.ruleset import NftablesError
from weavemesh.mesh.connectivity.liveness.absent_peers import AbsentPeers
from weavemesh.mesh.connectivity.liveness.stopped_agents import StoppedAgents
from weavemesh.mesh.connectivity.service import ConnectivityService
from weavemesh.mesh.host import Host
from weavemesh.mesh.peers.clones import problem_of_original
from weavemesh.mesh.peers.summary import Summary, summary_of
from weavemesh.mesh.tunnel.apply import Kernel
from weavemesh.mesh.tunnel.state import ObservedState
from weavemesh.operations.status import collect, container_dns, dropping_firewalls, host_requirements, obstacles
from weavemesh.operations.status.absent_nodes import NodesWithoutAgent
from weavemesh.operations.status.codes import PODS_UNREADABLE, ROUTE_MISSING, ROUTE_OVERRIDDEN
from weavemesh.operations.status.config_drift import config_drift
from weavemesh.operations.status.connecting import Connecting, is_connecting
from weavemesh.operations.status.diagnose import Snapshot, diagnose, with_findings
from weavemesh.operations.status.namesakes import mark_namesakes, yielding_peers
from weavemesh.operations.status.problem_log import ProblemLog
from weavemesh.operations.status.ranking import Ranking
from weavemesh.operations.status.report import PeerStatus, RelayedStatus, RouterStatus, SeenStatus, StatusReport
from weavemesh.operations.status.requests import REPORT, STATUS, MeshRanges, StatusQuery
from weavemesh.operations.status.versions import version_problems

PROTOCOL = "weavemesh/1"
CHECK_INTERVAL_S = 60.0
"""Interval between background status checks, which log problems even if no client requests the status."""
CHECK_INTERVAL_S_PER_PEER, CHECK_INTERVAL_S_MAX = 2.0, 300.0
"""A large mesh is checked less often, because a check takes 0.4 ms of CPU time for each peer."""


class Reporter(Protocol):
    """The signature of `StatusService.report`, for services that need a status report."""

    async def __call__(self, *, brief: bool = False) -> StatusReport: ...


class StatusService(Service):
    """Reports the state of the mesh, combined with the fields, lines and problems that other services contribute."""

    def __init__(
        self,
        host: Host,
        *,
        kernel: Kernel,
        paths: ConnectivityService,
        stopped: StoppedAgents,
        absent_peers: AbsentPeers,
        pods: PodService,
        services: Sequence[Service],
    ) -> None:
        self._host = host
        self._config, self._mesh, self._peers, self._pool = host.config, host.mesh, host.peers, host.pool
        self._kernel, self._paths, self._stopped, self._pods = kernel, paths, stopped, pods
        self._absent_peers = absent_peers
        self._services = services
        self._connecting, self._log = Connecting(), ProblemLog()
        self.absent = NodesWithoutAgent()
        """The controller of a Kubernetes node sets this."""
        # The codes are imported now, because an upgrade may replace their files while the agent runs.
        all_codes()

    async def run(self) -> None:
        while True:
            scaled_s = CHECK_INTERVAL_S_PER_PEER * len(self._peers.lineages.answered)
            await asyncio.sleep(min(max(CHECK_INTERVAL_S, scaled_s), CHECK_INTERVAL_S_MAX))
            await self.report(brief=True)

    def answers(self) -> Answers:
        return {STATUS: self._answer, REPORT: self._bug_report}

    async def report(self, *, brief: bool = False) -> StatusReport:
        """Return the current status with its problems. A `brief` report omits most per-peer details."""
        return await self._report(await self._fields(), brief=brief)

    async def _answer(self, query: StatusQuery) -> dict[str, object]:
        fields = await self._fields()
        if query.local:
            ipv4, *ipv6 = map(str, self._pool.networks())
            pods = self._pod_statuses(self._pod_addresses(), await self._pod_links([]))
            return fields | {"ipam": MeshRanges(range=ipv4, ipv6_range=next(iter(ipv6), None)), "pods": pods}
        return fields | asdict(await self._report(fields, brief=query.brief))

    async def _bug_report(self, _: Nothing) -> dict[str, object]:
        """Return the status, configuration, counters and invariant violations for a bug report, without secrets."""
        return {
            "status": await self._answer(StatusQuery()),
            "config": {name: str(value) for name, value in asdict(self._config).items()},
            "gossip": asdict(self._mesh.core.counters()),
            "peers_known": len(self._mesh.core.names()),
            "violations": {"gossip": self._mesh.core.check(), "ipam": self._pool.allocator.check()},
        }

    async def _fields(self) -> dict[str, Any]:
        return {name: value for service in self._services for name, value in (await service.status()).items()}

    async def _report(self, fields: Mapping[str, Any], *, brief: bool) -> StatusReport:
        """Collect and diagnose the status. A failure to read kernel state is reported as a problem, not raised."""
        findings = await self._reported_problems()
        device = await self._device(findings)
        inputs = await self._inputs(device, is_brief=brief)
        directory = self._host.directory
        counted = (
            replace(
                peer, containers=directory.containers(peer.name), cluster=directory.clusters.shown(PeerName(peer.name))
            )
            for peer in collect.peer_statuses(inputs)
        )
        peers = tuple([peer async for peer in paced(counted)])
        router = await self._router(inputs, findings)
        peers, router = await self._with_firewalls(peers, router, findings)
        allocations, addresses = self._pool.allocator.allocations(), self._pod_addresses()
        waiting_for = self._host.readiness.last or "waiting for a host with an address ring"
        ipam = collect.ipam_status(inputs, waiting_for=waiting_for, allocations=allocations)
        links = await self._pod_links(findings)
        # Until the tunnel device is up, the agent has not configured the host, so there is nothing to check.
        if device is not None and device.up:
            findings += await self._unmet_requirements(device, peers, addresses.keys() & links)
        findings += await self._disk_problems(findings)
        state = Snapshot(
            generated_at=inputs.unix_now,
            agent=replace(fields["agent"], device_is_up=device is not None and device.up),
            datapath=self._kernel.datapath,
            userspace_offload=None if device is None else device.userspace_offload,
            secret_fingerprint=self._mesh.secrets.newest.fingerprint(),
            router=router,
            peers=peers,
            ipam=ipam,
            pods=self._pod_statuses(addresses, links),
            absent=self.absent,
        )
        findings += filter(None, [self._host.readiness.refusal, *self._peers.excess.problems()])
        marked_peers = mark_namesakes(peers, yielding=yielding_peers(peers, ipam))
        findings += version_problems(marked_peers)
        lines = tuple(line for service in self._services for line in service.status_lines())
        report = diagnose(state, findings)
        report = replace(report, dns=fields.get("dns"), policy=fields.get("policy"), lines=(*lines, *report.lines))
        report = replace(report, without_mesh_dns=fields.get("without_mesh_dns", ()))
        report = replace(report, lines=(*report.lines, *(("Note", note) for note in container_dns.notes(report))))
        if report.agent.ready and self._host.readiness.refusal is None:
            report = with_findings(report, *config_drift(report))
        self._log.update(report.problems, inputs.now, is_starting=not report.agent.ready or is_connecting(report))
        return replace(
            report,
            routes=fields.get("routes", ()),
            invitations=fields.get("invitations", ()),
            unknown_nodes=fields.get("unknown_nodes", ()),
            connecting_s=self._connecting.duration_s(report, inputs.now),
        )

    async def _with_firewalls(
        self, peers: tuple[PeerStatus, ...], router: RouterStatus, findings: list[Problem]
    ) -> tuple[tuple[PeerStatus, ...], RouterStatus]:
        """Add the firewalls that explain why peers or targets do not answer."""
        port, attachment = self._config.port, self._host.directory.attachment
        if troubled := [PeerName(peer.name) for peer in peers if dropping_firewalls.is_troubled(peer)]:
            dropping = {name for name in troubled if b"probes" in attachment(name, obstacles.ATTACHMENT).split()}
            peers = await asyncio.to_thread(
                dropping_firewalls.of_peers,
                peers,
                targets=router.targets,
                interface=self._config.interface,
                port=port,
                dropping_probes=dropping,
            )
        if any(target.problem for target in router.targets):
            targets = await asyncio.to_thread(dropping_firewalls.of_targets, router.targets, port=port)
            # Until there is a ring, targets have no problems of their own.
            if not self._pool.allocator.ready:
                findings += (
                    FIREWALL_DROPS(f"no connection to {new.address}", remedy=new.problem.remedy, subject=new.address)
                    for old, new in zip(router.targets, targets, strict=True)
                    if new != old and new.problem
                )
            router = replace(router, targets=targets)
        return peers, router

    async def _unmet_requirements(
        self, device: ObservedState, peers: Sequence[PeerStatus], pods: Collection[str]
    ) -> list[Problem]:
        """Return the problems with the host's settings and with its routes to these peers and pods (given by ident).

        The agent may have changed a route deliberately since `device` was read, for example because a block has moved.
        A wrong route is therefore checked again, and is reported only if it is still expected.
        """
        mesh = self._pods.addresses.mesh()
        routes = self._wanted_routes(device, peers, pods)
        problems = await host_requirements.unmet(mesh, routes, tuple(self._peers.routes))
        if not any(problem.code in (ROUTE_MISSING.name, ROUTE_OVERRIDDEN.name) for problem in problems):
            return problems
        present = await self._device([])
        still_wanted = self._wanted_routes(present, peers, pods) if present else {}
        routes = {network: name for network, name in routes.items() if still_wanted.get(network) == name}
        return await host_requirements.unmet(mesh, routes, tuple(self._peers.routes))

    def _wanted_routes(
        self, device: ObservedState, peers: Sequence[PeerStatus], pods: Collection[str]
    ) -> dict[IPNetwork, str]:
        """Return a mapping from each destination that needs a route to the interface that the route should use.

        The destinations are the addresses of the local `pods` (given by ident) and the networks that are reached
        through `peers`.
        """
        connected = set(pods) - self._pool.allocator.unusable()
        routes: dict[IPNetwork, str] = {
            IPv4Network(address): host_ifname(ident) for ident in connected if (address := self._pool.address_of(ident))
        }
        # Check only the routes to proven peers and to a limited number of unproven ones. Every missing route delays the
        # status, and Sybil hosts could cause such delays by changing their blocks constantly.
        keys = {peer.public_key for peer in peers if peer.foremost}
        tunnels = [tunnel for tunnel in device.peers if tunnel.public_key.text() in keys]
        networks = (network for tunnel in tunnels for network in tunnel.allowed_ips)
        return routes | {network: device.interface for network in networks if not self._is_node_address(network)}

    def _is_node_address(self, network: IPNetwork) -> bool:
        """Return whether the network is another node's address, whose route is not in the main table."""
        return network.num_addresses == 1 and any(network[0] in listed for listed in self._config.node_networks)

    async def _reported_problems(self) -> list[Problem]:
        """Return the problems that the agent's components and services report themselves."""
        problems = [*supervision.errors.problems()]
        if (clone := self._mesh.core.clone()) is not None and self._host.readiness.refusal is None:
            now = asyncio.get_running_loop().time()
            problems.insert(0, problem_of_original(clone, now, has_moved=bool(self._mesh.own.moved_at)))
        for service in self._services:
            problems += problems_after_grace(await service.problems())
        return problems

    async def _disk_problems(self, findings: Sequence[Problem]) -> list[Problem]:
        """Return a problem if the agent cannot save its state or the disk is full.

        Return nothing if the problems found so far (`findings`) already report a full disk.
        """
        if any(finding.code == DISK_FULL.name for finding in findings):
            return []
        error = self._pool.problem
        problem = error.problem if error else await host_requirements.full_disk(self._config.state_dir)
        return [problem] if problem else []

    async def _device(self, findings: list[Problem]) -> ObservedState | None:
        try:
            return await self._kernel.observe(with_routes=False)
        except UserError as error:
            findings.append(error.problem)
            return None

    def _pod_addresses(self) -> dict[str, IPv4Address]:
        allocations = self._pool.allocator.allocations()
        unlisted = {HOST_IDENT, EXPOSED_IDENT, *filter(self._pods.addresses.is_reserved, allocations)}
        return {ident: ipv4 for ident, ipv4 in allocations.items() if ident not in unlisted}

    async def _pod_links(self, findings: list[Problem]) -> Mapping[str, PodLink]:
        try:
            return await self._pods.links()
        except WiringFailed as error:
            findings.append(PODS_UNREADABLE(f"cannot list {WORKLOAD} interfaces: {error}", remedy="try again"))
            return {}

    def _pod_statuses(self, addresses: Mapping[str, IPv4Address], links: Mapping[str, PodLink]) -> Sequence[PodStatus]:
        directory = self._host.directory
        display_names = {ident: entry.display_name for ident in addresses if (entry := directory.own(ident))}
        running, unusable = directory.pods_and_lost(), self._pool.allocator.unusable()
        without_ipv6 = {ident for ident, entry in running.items() if not entry.has_ipv6}
        ids = {ident: entry.description.id for ident, entry in running.items() if entry.description}
        pods = collect.pod_statuses(addresses, links, display_names, ula=self._pool.ula, without_ipv6=without_ipv6)
        return [replace(pod, container_id=ids.get(pod.ident), is_disconnected=pod.ident in unusable) for pod in pods]

    async def _router(self, inputs: collect.StatusInputs, findings: list[Problem]) -> RouterStatus:
        seen_as = sorted(self._paths.paths.observed.by_peer().items())
        return RouterStatus(
            protocol=PROTOCOL,
            peer_discovery=self._config.discovery,
            targets=collect.target_statuses(inputs),
            connections=collect.connection_statuses(inputs),
            own_endpoints=collect.own_endpoints(inputs),
            seen_as=tuple(SeenStatus(peer=peer, endpoint=endpoint.text()) for peer, endpoint in seen_as),
            relayed=await self._relayed(findings),
            indirect=tuple([path async for path in paced(collect.indirect_paths(inputs))]),
            counters=asdict(self._mesh.core.counters()),
            terminations=self._mesh.links.terminations,
            streams=tuple(collect.stream_statuses(inputs, self._paths.paths.needs_stream)),
        )

    async def _inputs(self, device: ObservedState | None, *, is_brief: bool) -> collect.StatusInputs:
        views = filter(None, map(self._mesh.core.peer, self._mesh.core.names()))
        peers = [(view, summary_of(view)) async for view in paced(views)]
        summaries: dict[str, Summary] = {view.name: summary for view, summary in peers if summary}
        ranking = Ranking([view.name for view, _ in peers], self._peers.lineages)
        await asyncio.sleep(0)
        return collect.StatusInputs(
            now=asyncio.get_running_loop().time(),
            unix_now=time.time(),
            peers=tuple(view for view, _ in peers),
            summaries=summaries,
            ranking=ranking,
            placed=self._peers.lineages.placed,
            links=self._mesh.core.links(),
            targets=self._mesh.core.targets(),
            tunnels={peer.public_key: peer for peer in device.peers} if device else {},
            health=self._paths.probes.health,
            path=self._paths.view,
            mtus=self._paths.probes.mtus,
            ring=self._pool.allocator.status(),
            ula=self._pool.ula,
            own_address=self._pool.address_of(HOST_IDENT),
            nicknames={name: summary.nickname for name, summary in summaries.items()},
            clones=self._peers.clones,
            secrets=self._mesh.secrets,
            stopped=self._stopped,
            dormant=self._absent_peers.dormant,
            seen_before_start=self._absent_peers.seen_before_start,
            streams=self._paths.streams,
            is_brief=is_brief,
        )

    async def _relayed(self, findings: list[Problem]) -> tuple[RelayedStatus, ...]:
        try:
            traffic = await self._paths.forwarder.kernel.traffic()
        except NftablesError as error:
            sentence = f"the traffic of the relay cannot be read: {error.sentence}"
            findings.append(NFTABLES_FAILED(sentence, remedy=error.remedy, subject="relay"))
            return ()
        counted = {pair: (counter.packets, counter.byte_count) for pair, counter in traffic.items()}
        counted.update(self._paths.forwarder.userspace.traffic())
        return tuple(
            RelayedStatus(one=first, other=second, packets=packets, octets=octets)
            for (first, second), (packets, octets) in sorted(counted.items())
        )
