"""Runs `weavemesh check`: probes a test pod on each peer from a local pod and from this host, and tests egress."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, ip_address
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from gossip import PeerName
from weavemesh.access.routes.requests import RouteStatus
from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import by_severity
from weavemesh.base.types import IPAddress
from weavemesh.mesh.directory.search import entries_called
from weavemesh.mesh.host import Host
from weavemesh.mesh.limits.lineages import shares
from weavemesh.mesh.peers.ipv6 import embedded_address
from weavemesh.operations.check.codes import PEER_REPORTS
from weavemesh.operations.check.diagnose import HERE, SMALL_BYTES, OutsideResult, PeerResult, ProbeResult, diagnose
from weavemesh.operations.check.names import check_names
from weavemesh.operations.check.outside import check_outside
from weavemesh.operations.check.pod import CheckPod, Perform, attached
from weavemesh.operations.check.pod_exchange import PodExchange
from weavemesh.operations.check.probe_packets import ProbeSender
from weavemesh.operations.check.requests import CheckLine, CheckReport, CheckRequest
from weavemesh.operations.status.diagnose import departed_peers
from weavemesh.operations.status.explain import find_peer
from weavemesh.operations.status.report import PeerStatus, StatusReport
from weavemesh.operations.status.service import Reporter

CONCURRENT_PEERS_MAX: Final = 32
"""Maximum number of peers that are tested concurrently."""
DEADLINE_S: Final = 30.0
"""Time limit for testing all peers. Only a large mesh with many failures reaches it; most checks take seconds."""
FIRST_TRIES, FURTHER_TRIES = 4, 8
"""How often a probe is sent from the test pod alone, and then from this host as well."""
NEW_BLOCK_WAIT_S: Final = 3.0
"""Time to wait for this host's ring to show a block that a peer has just acquired for its test pod."""


class _Senders(Struct, frozen=True):
    """The probe senders in the test pod and on this host, keyed by IP version."""

    pod: dict[int, ProbeSender]
    host: dict[int, ProbeSender]


class Checker:
    """Performs one run of `weavemesh check`.

    If a CNI call for the temporary test pod is still running at the end, it finishes in the task group `tasks`.
    """

    def __init__(
        self, host: Host, *, perform: Perform, report: Reporter, exchange: PodExchange, tasks: asyncio.TaskGroup
    ) -> None:
        self._perform, self._exchange, self._tasks = perform, exchange, tasks
        self._status = report
        self._pool, self._directory, self._masquerades = host.pool, host.directory, host.config.masquerade
        self._lineage_of = host.peers.lineages.of

    async def _host_of(self, text: str) -> str:
        """Return the peer that runs the pod or service named `text`, or `text` itself if there is no unique match."""
        hosts = {peer for peer, _ in await entries_called(self._directory, text)}
        return hosts.pop() if len(hosts) == 1 else text

    async def check(self, request: CheckRequest, lock: asyncio.Lock) -> CheckReport:
        """Run the check while holding `lock`, and return the report.

        Raises UserError if a requested peer is unknown or this host is not ready.
        """
        report = await self._status()
        named = [find_peer(report, await self._host_of(text)) for text in request.peers]
        if not report.agent.ready:
            raise UserError(
                f"this host is not ready, so its {WORKLOAD}s have no network", remedy="run `weavemesh status`"
            )
        ourselves = next(peer for peer in report.peers if peer.ourselves)
        departed = departed_peers(report.peers, report.ipam)
        members = [peer for peer in report.peers if peer.name not in departed]
        others = [peer for peer in named or members if not peer.ourselves]
        async with lock:
            try:
                async with attached(self._perform, "asks", self._tasks) as pod, _open_senders(pod) as senders:
                    (local, peer_results, outside), names = await asyncio.gather(
                        self._send_all(report, (ourselves, *others), pod, senders), check_names(report, pod.netns_fd)
                    )
            except UserError as error:
                return _no_pod_report(error, await self._status())
        result = diagnose(local, peer_results, outside, report, names)
        if not result.ok:
            report = await self._status()
            result = diagnose(local, peer_results, outside, report, names)
        return result if named else _with_routes(result, report, peer_results)

    async def _send_all(
        self, report: StatusReport, peers: Sequence[PeerStatus], pod: CheckPod, senders: _Senders
    ) -> tuple[PeerResult, list[PeerResult], list[OutsideResult]]:
        deadline = asyncio.get_running_loop().time() + DEADLINE_S
        slots = asyncio.Semaphore(CONCURRENT_PEERS_MAX)

        async def probe_with_deadline(peer: PeerStatus) -> PeerResult:
            try:
                async with asyncio.timeout_at(deadline), slots:
                    return await self._probe_peer(peer, senders, bytes_max=peer.mtu or report.agent.mtu or SMALL_BYTES)
            except TimeoutError:
                return PeerResult(peer=peer, failure=f"the test did not finish within {DEADLINE_S:.0f} s")

        # A peer whose lineage has many members is tested last, because it may be a Sybil host and take seconds to time
        # out.
        weights = shares((peer.name for peer in peers), self._lineage_of)
        ordered = sorted(peers, key=lambda peer: (not peer.ourselves, -weights[peer.name]))
        results, outside = await asyncio.gather(
            asyncio.gather(*map(probe_with_deadline, ordered)),
            check_outside(report, pod.netns_fd, masquerades=self._masquerades),
        )
        by_name = {result.peer.name: result for result in results}
        local, *peer_results = (by_name[peer.name] for peer in peers)
        return local, peer_results, outside

    async def _probe_peer(self, peer: PeerStatus, senders: _Senders, *, bytes_max: int) -> PeerResult:
        """Request a test pod on the peer, and send probes to it."""
        reply = await self._exchange.request_pod(PeerName(peer.name)) if peer.reachable else None
        if reply is None:
            return PeerResult(peer=peer, failure=f"its agent does not answer, so there is no test {WORKLOAD}")
        problems = tuple(
            PEER_REPORTS(sentence, remedy=remedy, peers=[peer.name]) for sentence, remedy in reply.problems
        )
        if reply.ipv4 is None:
            return PeerResult(peer=peer, failure=f"it cannot attach a test {WORKLOAD}", problems=problems)
        ipv4, ula = IPv4Address(reply.ipv4), self._pool.ula
        if not await self._pool.wait_until(
            lambda: self._directory.owner(ipv4) == peer.name, deadline_s=NEW_BLOCK_WAIT_S
        ):
            return PeerResult(
                peer=peer, failure=f"its test {WORKLOAD} has {ipv4}, which it does not own", problems=problems
            )
        addresses = (ipv4, embedded_address(ula, ipv4)) if reply.has_ipv6 and ula else (ipv4,)
        probes = await asyncio.gather(
            *(
                _probe_address(senders, peer, address, packet_bytes)
                for packet_bytes in (SMALL_BYTES, bytes_max)
                for address in addresses
                if address.version in senders.pod
            )
        )
        return PeerResult(peer=peer, probes=tuple(probes), problems=problems)


async def _probe_address(senders: _Senders, peer: PeerStatus, address: IPAddress, packet_bytes: int) -> ProbeResult:
    """Send test packets of one size from the local test pod to the peer's test pod at `address`.

    If the first ones get no answer, two more routes show where they stop: from this host to that pod, and from this
    host to the peer itself. Trying them for every peer would triple the packets, and overflow the sockets.
    """
    version = address.version
    if await senders.pod[version].ask(address, packet_bytes, tries=FIRST_TRIES):
        return ProbeResult(version=version, packet_bytes=packet_bytes, from_pod=True, from_host=True)

    async def passes_tunnel() -> bool:
        if peer.ourselves or not peer.addresses:
            return peer.ourselves
        return await senders.host[4].ask(ip_address(peer.addresses[0]), packet_bytes, tries=FURTHER_TRIES)

    from_pod, from_host, passes = await asyncio.gather(
        senders.pod[version].ask(address, packet_bytes, tries=FURTHER_TRIES),
        senders.host[version].ask(address, packet_bytes, tries=FURTHER_TRIES),
        passes_tunnel(),
    )
    return ProbeResult(
        version=version, packet_bytes=packet_bytes, from_pod=from_pod, from_host=from_host, passes_tunnel=passes
    )


@asynccontextmanager
async def _open_senders(pod: CheckPod) -> AsyncIterator[_Senders]:
    """Open probe sockets in the pod and on this host for each of the pod's address families, and close them on exit."""
    senders = _Senders({}, {})
    try:
        for version in {address.version for address in pod.addresses}:
            senders.pod[version] = await ProbeSender.open(version, pod.netns_fd)
            senders.host[version] = await ProbeSender.open(version, None)
        yield senders
    finally:
        for sender in (*senders.pod.values(), *senders.host.values()):
            sender.close()


def _no_pod_report(error: UserError, report: StatusReport) -> CheckReport:
    """Return the report for a check that failed because no test pod could be attached on this host."""
    line = CheckLine(destination=f"a pod on {HERE}", title=f"a {WORKLOAD} on {HERE}", ok=False, sentence=error.sentence)
    return CheckReport(ok=False, lines=(line,), problems=report.own_problems or (error.problem,), workload=WORKLOAD)


def _with_routes(result: CheckReport, report: StatusReport, peers: Sequence[PeerResult]) -> CheckReport:
    """Return the report extended with one line per route, and with the problems of the routes that failed.

    Routes are tested only as far as their gateway, because the agent knows no address in the routed network that is
    certain to answer a probe.
    """
    lines = [_route_line(route, peers) for route in report.routes]
    failed = {line.destination for line in lines if line.ok is False}
    problems = dict.fromkeys((*result.problems, *(problem for problem in report.problems if problem.subject in failed)))
    return replace(result, ok=result.ok and not failed, lines=(*result.lines, *lines), problems=by_severity(problems))


def _route_line(route: RouteStatus, peers: Sequence[PeerResult]) -> CheckLine:
    probes = [probe for result in peers if result.peer.name == route.peer for probe in result.probes]
    if not probes:
        ok = False if route.state == "no-gateway" else None
        return CheckLine(destination=route.network, ok=ok, sentence=str(route))
    ok = all(probe.from_pod for probe in probes)
    sentence = f"packets {'reach' if ok else 'get lost on the way to'} the gateway {route.gateway}"
    return CheckLine(destination=route.network, ok=ok, sentence=sentence)
