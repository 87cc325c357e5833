"""Makes the status from what all services say, and logs the problems that begin and end."""

import asyncio
import time
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network
from itertools import islice
from logging import INFO, WARNING
from typing import Any, TypeVar

from msgspec.structs import asdict, replace

from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem, plain
from weavemesh.base.request import Nothing
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import EXPOSED_IDENT, HOST_IDENT, IPNetwork
from weavemesh.config import options_file
from weavemesh.config.agent_config import AgentConfig
from weavemesh.connectivity.service import ConnectivityService
from weavemesh.host import Host
from weavemesh.linux.nftables import NftablesError
from weavemesh.peers.clones import problem_of_original
from weavemesh.peers.summary import Summary, summary_of
from weavemesh.pods.model import PodLink, WiringFailed, host_ifname
from weavemesh.pods.service import PodService
from weavemesh.status import collect, host_requirements
from weavemesh.status.connecting import Connecting
from weavemesh.status.diagnose import diagnose
from weavemesh.status.host_requirements import DISK
from weavemesh.status.ranking import Ranking
from weavemesh.status.report import PeerStatus, RelayedStatus, RouterStatus, SeenStatus, StatusReport
from weavemesh.status.requests import REPORT, STATUS, StatusQuery
from weavemesh.tunnel.service import TunnelService
from weavemesh.tunnel.state import ObservedState

PROTOCOL = "weavemesh/1"
CHECK_INTERVAL_S = 60.0
"""Problems reach the log even if nobody asks for the status."""
PEERS_PER_STEP = 100
"""The status is made in steps of a few milliseconds. Other tasks run between them."""
PATHS_PER_STEP = 2000

T = TypeVar("T")


class StatusService(Service):
    """Describes the mesh itself. The other services add their fields, lines and problems."""

    def __init__(self, host: Host) -> None:
        self.config, self.mesh, self.peers, self.pool = host.config, host.mesh, host.peers, host.pool
        self.directory, self.readiness, self.secrets = host.directory, host.readiness, host.mesh.secrets
        self.paths, self.pod_services = host.service(ConnectivityService), host.service(PodService)
        self.probes, self.kernel = self.paths.probes, host.service(TunnelService).kernel
        self._services = host.services
        self.connecting = Connecting()
        self._logged: set[tuple[str, str]] = set()
        """The code and the subject of each problem in the last report."""

    async def run(self) -> None:
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            await self.report(brief=True)

    def answers(self) -> Answers:
        return {STATUS: self._answer, REPORT: self._bug_report}

    def _log_changes(self, problems: Iterable[Problem]) -> None:
        present = {(problem.code, problem.subject): problem for problem in problems}
        for (code, subject), problem in present.items():
            if (code, subject) not in self._logged:
                log(WARNING, Event.PROBLEM, code=code, subject=subject or None, reason=problem)
        for code, subject in self._logged - present.keys():
            log(INFO, Event.PROBLEM_ENDED, code=code, subject=subject or None)
        self._logged = set(present)

    async def _answer(self, query: StatusQuery) -> dict[str, object]:
        fields = await self._fields()
        return asdict(await self._report(fields, brief=query.brief)) | fields

    async def report(self, *, brief: bool = False) -> StatusReport:
        """The status, with the problems that follow from it. `weavemesh.status.report` says what a brief one lacks."""
        return await self._report(await self._fields(), brief=brief)

    async def _fields(self) -> dict[str, Any]:
        return {name: value for service in self._services for name, value in (await service.status()).items()}

    async def _report(self, fields: Mapping[str, Any], *, brief: bool) -> StatusReport:
        problems = [problem for service in self._services for problem in await service.problems()]
        findings: list[str] = []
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
            links = await self.pod_services.links()
        except WiringFailed as error:
            findings.append(f"the pods' interfaces cannot be listed: {error.reason}")
        report = diagnose(
            generated_at=known.unix_now,
            agent=replace(fields["agent"], device_is_up=device is not None and device.up),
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
            dns=fields.get("dns"),
            policy=fields.get("policy"),
            lines=[line for service in self._services for line in service.status_lines()],
            refusal=self.readiness.refusal,
            excess=self.peers.excess.problems(),
            findings=(
                *self._clone_problems(known.now),
                *supervision.errors.problems(),
                *options_file.problems(self.config.options_file),
                *problems,
                *plain(findings),
                *await self._unmet_needs(
                    [*findings, *map(str, problems)],
                    device,
                    {pods[ident]: ident for ident in pods.keys() & links.keys()},
                    peers,
                ),
            ),
        )
        self._log_changes(report.problems)
        return replace(report, connecting_s=self.connecting.duration_s(report, known.now))

    async def _bug_report(self, _: Nothing) -> dict[str, object]:
        """The status and the counters of the cores for a bug report, without secrets."""
        return {
            "status": await self._answer(StatusQuery()),
            "config": {name: str(value) for name, value in _plain(self.config).items()},
            "gossip": asdict(self.mesh.core.counters()),
            "peers_known": len(self.mesh.core.names()),
            "violations": {"gossip": self.mesh.core.check(), "ipam": self.pool.allocator.check()},
        }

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
        unmet = await host_requirements.unmet(self.config.state_dir, self.pod_services.addresses.mesh(), routes)
        if self.pool.problem is not None:
            unmet = {**unmet, DISK: Problem(sentence=self.pool.problem.sentence, remedy=self.pool.problem.remedy)}
        return [
            problem for subject, problem in unmet.items() if not any(subject in str(finding) for finding in findings)
        ]

    async def _device(self, findings: list[str]) -> ObservedState | None:
        try:
            return await self.kernel.observe(with_routes=False)
        except UserError as error:
            findings.append(str(error))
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
