"""Answers the requests of the local API. It implements `weavemesh.api.server.AgentApi`.

Requests about the address ring are in `weavemesh.agent.ring_handlers`.
"""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network
from itertools import islice
from typing import Protocol, TypeVar

from msgspec import Struct, field
from msgspec.structs import asdict, replace

import gossip
from gossip import Target
from weavemesh import __version__
from weavemesh.agent.mirror_handlers import MirrorHandlers
from weavemesh.agent.name_list import list_names
from weavemesh.agent.pod_services import PodServices
from weavemesh.agent.policy_handlers import PolicyHandlers
from weavemesh.agent.ring_handlers import RingHandlers
from weavemesh.api.messages import (
    Changed,
    CheckReport,
    CheckRequest,
    ConnectRequest,
    Exposed,
    ExposeRequest,
    ForgetRequest,
    HideRequest,
    NameRequest,
    PodsRequest,
    Readiness,
    StopRequest,
)
from weavemesh.api.readiness import ReadinessLog
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.base.types import EXPOSED_IDENT, HOST_IDENT, IPNetwork, PublicKey
from weavemesh.check.service import PacketCheck
from weavemesh.cni.pod_options import decode_ip
from weavemesh.config import options_file
from weavemesh.config.agent_config import AgentConfig, parse_target
from weavemesh.config.options import save_targets
from weavemesh.connectivity.probe_service import TunnelProbes
from weavemesh.connectivity.service import ConnectivityService
from weavemesh.control.address_pool import AddressPool, AllocationRefused, NotDurable
from weavemesh.control.membership import Membership
from weavemesh.control.mesh_service import MeshService
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.identity import Identity
from weavemesh.directory.model import Entry
from weavemesh.directory.service import Directory
from weavemesh.dns.service import DnsService
from weavemesh.flows.service import FlowService
from weavemesh.linux.failures import FAILURES, describe_failure
from weavemesh.linux.nftables import NftablesError
from weavemesh.linux.sysctl import Settings
from weavemesh.mirror.service import MirrorService
from weavemesh.peers.clones import problem_of_original
from weavemesh.peers.summary import Summary, summary_of
from weavemesh.peers.table import PeerTable
from weavemesh.pods.addresses import InvalidAddress
from weavemesh.pods.model import PodLink, WiringFailed, host_ifname
from weavemesh.policy.denials import Denials
from weavemesh.policy.service import PolicyService
from weavemesh.status import collect, host_requirements
from weavemesh.status.connecting import Connecting
from weavemesh.status.diagnose import diagnose, title
from weavemesh.status.host_requirements import DISK
from weavemesh.status.ranking import Ranking
from weavemesh.status.report import AgentStatus, PeerStatus, RelayedStatus, RouterStatus, SeenStatus, StatusReport
from weavemesh.tunnel.interface import Tunnel
from weavemesh.tunnel.state import ObservedState

PROTOCOL = "weavemesh/1"
WAITING_INTERVAL_S = 0.2
"""Between two checks of a host that is ready but waits for something."""
PEERS_PER_STEP = 100
"""The status is made in steps of a few milliseconds. Other tasks run between them."""
PATHS_PER_STEP = 2000
_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")

T = TypeVar("T")


class Service(Protocol):
    """A part of the agent that can have problems."""

    @property
    def failures(self) -> tuple[str, ...]:
        """Its problems, as sentences with remedies."""


class Handlers(Struct, frozen=True, kw_only=True):
    """The parts of a running agent that the requests need."""

    config: AgentConfig
    identity: Identity
    secrets: AcceptedSecrets
    started_at: float
    """Unix time."""
    mesh: MeshService
    peers: PeerTable
    pool: AddressPool
    probes: TunnelProbes
    paths: ConnectivityService
    membership: Membership
    kernel: Tunnel
    pod_services: PodServices
    directory: Directory
    dns: DnsService
    policy: PolicyService
    denials: Denials
    flow_api: FlowService
    mirrors: MirrorService
    packets: PacketCheck
    readiness: ReadinessLog
    waits_for: Callable[[], Awaitable[str | None]]
    """What a ready host still waits for, as a sentence: another mesh, or its tunnel device."""
    rotate_key: Callable[[], Awaitable[PublicKey]]
    services: tuple[Service, ...]
    """The parts that can have problems."""
    stop_agent: Callable[[], None]
    unmet_needs: Callable[..., Awaitable[Mapping[str, Problem]]] = host_requirements.unmet
    connecting: Connecting = field(default_factory=Connecting)

    @property
    def ring(self) -> RingHandlers:
        """Requests about the address ring."""
        return RingHandlers(
            mesh=self.mesh.core,
            pool=self.pool,
            membership=self.membership,
            own_name=self.identity.name,
            attached=self._attached,
            directory=self.directory,
            domain=self.dns.domain,
        )

    @property
    def policy_api(self) -> PolicyHandlers:
        """Requests about network policies."""
        return PolicyHandlers(policy=self.policy, denied=self.denials, directory=self.directory, ring=self.ring)

    @property
    def mirror_api(self) -> MirrorHandlers:
        """Requests about traffic mirroring."""
        return MirrorHandlers(mirrors=self.mirrors, directory=self.directory, ring=self.ring, policy=self.policy_api)

    async def status(self, *, brief: bool = False) -> StatusReport:
        """The status, with the problems that follow from it. `weavemesh.status.report` says what a brief one lacks."""
        filters = await self.pod_services.other_filters.problems()
        findings = [*self.secrets.failures, *(one for service in self.services for one in service.failures)]
        device = await self._device(findings)
        known = await self._known(device, is_brief=brief)
        peers = await _in_steps(collect.peer_statuses(known), PEERS_PER_STEP)
        indirect = await _in_steps(collect.indirect_paths(known), PATHS_PER_STEP)
        allocations = self.pool.allocator.allocations()
        waiting_for = self.readiness.last or "waiting for a peer with an address ring"
        ipam = collect.ipam_status(known, waiting_for=waiting_for, allocations=allocations)
        pods = {ident: address for ident, address in allocations.items() if ident not in (HOST_IDENT, EXPOSED_IDENT)}
        links: dict[str, PodLink] = {}
        try:
            links = await self._links()
        except WiringFailed as error:
            findings.append(f"the pods' interfaces cannot be listed: {error.reason}")
        report = diagnose(
            generated_at=known.unix_now,
            agent=self._agent(
                known.unix_now, waits_for=await self._waits_for(), device_is_up=device is not None and device.up
            ),
            datapath=self.kernel.datapath,
            secret_fingerprint=self.secrets.newest.fingerprint(),
            router=RouterStatus(
                protocol=PROTOCOL,
                peer_discovery=self.config.discovery,
                targets=collect.target_statuses(known),
                connections=collect.connection_statuses(known),
                own_endpoints=collect.own_endpoints(known),
                seen_as=tuple(
                    SeenStatus(peer=peer, endpoint=endpoint.text())
                    for peer, endpoint in sorted(self.paths.paths.observed.by_peer().items())
                ),
                relayed=await self._relayed(findings),
                indirect=indirect,
                counters=asdict(self.mesh.core.counters()),
                terminations=self.mesh.links.terminations,
            ),
            peers=peers,
            ipam=ipam,
            pods=collect.pod_statuses(
                pods,
                links,
                {ident: entry.title for ident in pods if (entry := self.directory.own(ident))},
                ula=known.ula,
                without_ipv6={ident for ident, entry in self.directory.pods().items() if not entry.has_ipv6},
            ),
            dns=self.dns.status(),
            policy=await self.policy_api.status(),
            mirrors=self.mirror_api.status(),
            refusal=self._refusal(),
            excess=tuple(map(collect.problem_of, self.peers.excess.failures)),
            findings=(
                *self._clone_problems(known.now),
                *supervision.errors.problems(),
                *options_file.problems(self.config.options_file),
                *filters,
                *self.dns.problems(),
                *await self.mirror_api.problems(),
                *collect.problems_of(findings),
                *await self._unmet_needs(
                    findings, device, {pods[ident]: ident for ident in pods.keys() & links.keys()}, peers
                ),
            ),
        )
        return replace(report, connecting_s=self.connecting.duration_s(report, known.now))

    async def report(self) -> dict[str, object]:
        """The status and the counters of the cores for a bug report, without secrets."""
        return {
            "status": await self.status(),
            "config": {name: str(value) for name, value in _plain(self.config).items()},
            "gossip": asdict(self.mesh.core.counters()),
            "peers_known": len(self.mesh.core.names()),
            "violations": {"gossip": self.mesh.core.check(), "ipam": self.pool.allocator.check()},
        }

    async def check(self, request: CheckRequest) -> CheckReport:
        """Send packets between pods and report where they get lost."""
        peers = []
        for text in request.peers:
            hosts = {peer for peer, _ in await self.ring.called(text)}
            peers.append(hosts.pop() if len(hosts) == 1 else text)
        return await self.packets.run(CheckRequest(peers=tuple(peers)), self.status)

    async def expose(self, request: ExposeRequest) -> Exposed:
        """Give this host an additional address, or return the one that it has."""
        try:
            wanted = () if request.address is None else (decode_ip(request.address),)
            address = await self.pod_services.expose(wanted)
        except ValueError as error:
            raise UserError(str(error), remedy="write an address like 10.32.0.7", exit_status=2) from error
        except (AllocationRefused, InvalidAddress) as refused:
            reason, _, remedy = str(refused).rpartition("; ")
            raise UserError(reason or remedy, remedy=remedy) from refused
        except NotDurable as error:
            raise UserError(f"the address cannot be stored: {error}", remedy="make room on the disk") from error
        return Exposed(addresses=tuple(map(str, address.all())))

    async def hide(self, request: HideRequest) -> Changed:  # noqa: ARG002 - it has no fields
        """Release the additional address. This is on disk when it returns."""
        try:
            address = await self.pod_services.hide()
        except (NotDurable, WiringFailed) as error:
            raise UserError(f"the address cannot be released now: {error}", remedy="try again") from error
        if address is None:
            return Changed()
        return Changed(sentences=(f"this host no longer has {' and '.join(map(str, address.all()))}",))

    async def names(self, called: Sequence[str] = (), *, added: bool = False) -> bytes:
        """What runs in the mesh, as JSON."""
        return await list_names(self.directory, self.peers, called=called, added=added, domain=self.dns.domain)

    async def watch_tunnels(self) -> Changed:
        """Keep the state of all tunnels more up to date for some seconds."""
        self.probes.probe_often()
        return Changed()

    async def add_name(self, request: NameRequest) -> Changed:
        """Add a name for an address. On disk when it returns."""
        name, address = self.dns.relative(request.name), _ipv4(request.address)
        if address is None:
            raise UserError("the address is missing", remedy="see `weavemesh dns add --help`", exit_status=2)
        entry = Entry(address, name, "custom")
        await self.directory.add(entry)
        if conflict := self.directory.conflict(entry):
            return Changed(
                sentences=(f"{name} is stored for {address}, but does not answer now: {conflict}; choose another name",)
            )
        return Changed(sentences=(f"{name} is now a name of {address}",))

    async def remove_name(self, request: NameRequest) -> Changed:
        """Remove a name that was added on this host. On disk when it returns."""
        name = self.dns.relative(request.name)
        await self.directory.remove(name, _ipv4(request.address))
        return Changed(sentences=(f"{name} is removed",))

    async def set_pods(self, request: PodsRequest) -> Changed:
        """Take the labels and ports of this host's pods from Kubernetes."""
        await self.directory.set_pods(request.pods)
        return Changed()

    async def ready(self, *, known: int, wait_s: float) -> Readiness:
        """The progress of the start. A host that was ready but waits for something now is not ready either."""
        readiness = await self.readiness.wait(known=known, wait_s=wait_s)
        waits_for = await self._waits_for()
        if waits_for is None:
            return replace(readiness, steps=(self.readiness.last or "",)) if readiness.ready else readiness
        await asyncio.sleep(min(wait_s, WAITING_INTERVAL_S))  # the client asks again at once
        return replace(readiness, ready=False, steps=(waits_for,))

    async def connect(self, request: ConnectRequest) -> Changed:
        """Dial these targets as well, or only these. Do it now, even after failed attempts. On disk when it returns."""
        targets = self._parse(request.targets)
        added, forgotten = await self._change_targets(gossip.ConnectTargets(targets, request.replace))
        if request.peers is not None:
            self.membership.name_peers(request.peers)
        return Changed(
            sentences=(
                *(f"connecting to {target}" for target in added),
                *(f"{target} is forgotten" for target in forgotten),
            )
        )

    async def forget(self, request: ForgetRequest) -> Changed:
        """Do not dial these targets any more. On disk when it returns."""
        _, forgotten = await self._change_targets(gossip.ForgetTargets(self._parse(request.targets)))
        return Changed(sentences=tuple(f"{target} is forgotten" for target in forgotten))

    async def reload_secrets(self) -> Changed:
        """Accept the secrets that are in the files now, and name the peers that this excludes."""
        if await self.secrets.reload():
            self.mesh.publish()
        sentences = [f"the agent accepts {' and '.join(self.secrets.fingerprints())}"]
        others = [view for view in self.mesh.core.peers() if view.summary is not None and not view.is_member]
        if others:
            names = self.membership.nicknames()
            out = ", ".join(title(nickname=names.get(view.name, ""), name=view.name) for view in others)
            sentences.append(f"these hosts have not proven that they have it, so the mesh excludes them: {out}")
            sentences.append(
                "copy the secret file to those that are yours; if a host will not return, run `weavemesh rmpeer NAME`, "
                "or `weavemesh rmpeer --without-secret` for all of them"
            )
        return Changed(sentences=tuple(sentences))

    async def rotate(self) -> Changed:
        """Replace the WireGuard key. Returns when the new one is published."""
        if not self.readiness.ready:
            raise UserError("the agent is not ready, so the key was not changed", remedy="try again later")
        key = await self.rotate_key()
        return Changed(sentences=(f"this peer's WireGuard key is now {key.text()}; no tunnel was interrupted",))

    async def stop(self, request: StopRequest) -> None:  # noqa: ARG002 - the reason is only for logs
        self.stop_agent()

    async def _change_targets(
        self, event: gossip.ConnectTargets | gossip.ForgetTargets
    ) -> tuple[list[Target], list[Target]]:
        """Change the targets and save them for the next start. Returns the added ones and the removed ones."""
        before = {view.target for view in self.mesh.core.targets()}
        self.mesh.feed(event)
        after = {view.target for view in self.mesh.core.targets()}
        if after != before:
            await asyncio.to_thread(save_targets, self.config.state_dir, tuple(sorted(after)))
        return sorted(after - before), sorted(before - after)

    async def _attached(self) -> dict[str, str]:
        """The names of this host's pods, by ident. WiringFailed."""
        return {**self.pod_services.stopped} | {ident: link.title for ident, link in (await self._links()).items()}

    async def _links(self) -> dict[str, PodLink]:
        return {link.ident: link for link in await self.pod_services.wiring.list_pod_links() if link.ident}

    def _parse(self, texts: tuple[str, ...]) -> tuple[Target, ...]:
        return tuple(Target(parse_target(text, default_port=self.config.port)) for text in texts)

    async def _waits_for(self) -> str | None:
        return await self.waits_for() if self.readiness.ready and self.readiness.refusal is None else None

    async def _unmet_needs(
        self,
        findings: Sequence[str],
        device: ObservedState | None,
        pods: Mapping[IPv4Address, str],
        peers: Sequence[PeerStatus],
    ) -> list[Problem]:
        """What this host lacks to forward pods' packets, unless it is in `findings`. `pods` are idents by address."""
        routes: dict[IPNetwork, str] | None = None
        if device is not None and device.up:
            routes = {IPv4Network(address): host_ifname(ident) for address, ident in pods.items()}
            # Invented hosts could keep the routes changing, and the check waits for a route that is missing.
            keys = {peer.public_key for peer in peers if peer.foremost}
            tunnels = [tunnel for tunnel in device.peers if tunnel.public_key.text() in keys]
            routes |= {network: device.interface for tunnel in tunnels for network in tunnel.allowed_ips}
        unmet = await self.unmet_needs(self.config.state_dir, self.pod_services.addresses.mesh(), routes)
        if self.pool.problem is not None:
            unmet = {**unmet, DISK: Problem(sentence=self.pool.problem.sentence, remedy=self.pool.problem.remedy)}
        return [
            problem for subject, problem in unmet.items() if not any(subject in str(finding) for finding in findings)
        ]

    def _agent(self, unix_now: float, *, waits_for: str | None, device_is_up: bool) -> AgentStatus:
        conntrack_count, conntrack_max = Settings().conntrack() or (None, None)
        return AgentStatus(
            version=__version__,
            name=self.identity.name,
            nickname=self.identity.nickname,
            pid=os.getpid(),
            started_at=self.started_at,
            uptime_s=unix_now - self.started_at,
            memory_bytes=_resident_bytes(),
            ready=self.readiness.ready and waits_for is None,
            waiting_for=waits_for if self.readiness.ready else self.readiness.last,
            interface=self.config.interface,
            device_is_up=device_is_up,
            port=self.config.port,
            mtu=self.probes.mtus.device_mtu,
            state_dir=str(self.config.state_dir),
            run_dir=str(self.config.run_dir),
            options=tuple(self.config.options.arguments()),
            kept_options=tuple(self.config.kept_arguments()),
            conntrack_count=conntrack_count,
            conntrack_max=conntrack_max,
            internal_errors=supervision.errors.count,
        )

    async def _device(self, findings: list[str]) -> ObservedState | None:
        try:
            return await self.kernel.observe(with_routes=False)
        except FAILURES as error:
            findings.append(describe_failure(f"reading the tunnel device {self.config.interface}", error))
            return None

    async def _known(self, device: ObservedState | None, *, is_brief: bool) -> collect.StatusInputs:
        views = filter(None, map(self.mesh.core.peer, self.mesh.core.names()))
        peers = await _in_steps(((view, summary_of(view)) for view in views), PEERS_PER_STEP)
        summaries: dict[str, Summary] = {view.name: summary for view, summary in peers if summary}
        ranking = Ranking([view.name for view, _ in peers], self.peers.lineages)
        await asyncio.sleep(0)
        return collect.StatusInputs(
            now=asyncio.get_running_loop().time(),
            unix_now=time.time(),
            peers=tuple(view for view, _ in peers),
            summaries=summaries,
            ranking=ranking,
            placed=self.peers.lineages.placed,
            links=self.mesh.core.links(),
            targets=self.mesh.core.targets(),
            tunnels={peer.public_key: peer for peer in device.peers} if device else {},
            health=self.probes.health,
            path=self.paths.view,
            mtus=self.probes.mtus,
            ring=self.pool.allocator.status(),
            ula=self.pool.ula,
            own_address=self.pool.address_of(HOST_IDENT),
            nicknames={name: summary.nickname for name, summary in summaries.items()},
            clones=self.peers.clones,
            secrets=self.secrets,
            is_brief=is_brief,
        )

    def _refusal(self) -> Problem | None:
        refusal = self.readiness.refusal
        return None if refusal is None else Problem(sentence=refusal.sentence, remedy=refusal.remedy)

    def _clone_problems(self, now: float) -> tuple[Problem, ...]:
        clone = self.mesh.core.clone()
        return () if clone is None or self.readiness.refusal is not None else (problem_of_original(clone, now),)

    async def _relayed(self, findings: list[str]) -> tuple[RelayedStatus, ...]:
        try:
            traffic = await self.paths.kernel_relay.traffic()
        except NftablesError as error:
            findings.append(f"the traffic of the relay cannot be read: {error}")
            return ()
        counted = {pair: (one.packets, one.byte_count) for pair, one in traffic.items()}
        counted.update(self.paths.userspace_relay.traffic())
        return tuple(
            RelayedStatus(one=one, other=other, packets=packets, octets=octets)
            for (one, other), (packets, octets) in sorted(counted.items())
        )


async def _in_steps(items: Iterable[T], per_step: int) -> tuple[T, ...]:
    """Take all items from a generator, and let other tasks run in between."""
    left, taken = iter(items), list[T]()
    while step := [*islice(left, per_step)]:
        taken += step
        await asyncio.sleep(0)
    return tuple(taken)


def _plain(config: AgentConfig) -> dict[str, object]:
    return {name: getattr(config, name) for name in config.__struct_fields__}


def _ipv4(text: str | None) -> IPv4Address | None:
    """UserError if it is not an IPv4 address."""
    try:
        return None if text is None else IPv4Address(text)
    except ValueError as error:
        raise UserError(f"{text!r} is not an IPv4 address", remedy="write it like 10.32.0.7", exit_status=2) from error


def _resident_bytes() -> int:
    """The memory of this process (proc(5), statm: pages)."""
    with open("/proc/self/statm", encoding="ascii") as statm:
        return int(statm.read().split()[1]) * _PAGE_BYTES
