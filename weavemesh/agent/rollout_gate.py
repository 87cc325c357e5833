"""Keeps a node's agent unready if a new version or new options have cost it tunnels, which stops the rollout.

An agent that stops records its working tunnels in the run directory, which a boot empties. If the next agent is of
another revision, one tunnel to each place must work again. Demanding all would let one sick peer stop every rollout.
Where a tunnel was direct, a direct one is needed: the nodes that are not updated yet would otherwise relay for the
others, until the last of them takes the mesh down.

The record is replaced only after the gate has opened, so a restart or a fix is held to the same tunnels.
`weavemesh.kube.rollout` finds out which nodes have died since, and tells the operator.
"""

import asyncio
import time
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_network
from typing import Final

import msgspec
from msgspec import Struct

from gossip import PeerName
from weavemesh.api.agent_process import TUNNELS_FILE
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged
from weavemesh.base.grace import Finding, lasting
from weavemesh.base.host_port import RELAY_PORTS
from weavemesh.base.private_file import read_private, write_private
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.base.state_directory import FILE_BYTES_MAX
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.events import ProbeTunnel
from weavemesh.mesh.connectivity.finding.networks import SITE_PREFIX_LENGTHS
from weavemesh.mesh.connectivity.service import ConnectivityService
from weavemesh.mesh.directory.places import OWN_NAT, PUBLIC, UNKNOWN, Places
from weavemesh.mesh.host import Host
from weavemesh.mesh.peers.peer import is_stream_address
from weavemesh.mesh.peers.summary import Summary, summary_of
from weavemesh.mesh.tunnel.apply import Kernel
from weavemesh.operations.status.codes import ROLLOUT_STOPPED

CHECK_S: Final = 0.25
LAST_PROBES_MAX: Final = 8
"""Number of tunnels to each place that an agent probes when it stops."""
LAST_PROBES_S: Final = 2.0
"""How long it waits for one response from each place. Only a tunnel that has just failed takes that long."""
SESSION_S: Final = 180.0
"""Age at which WireGuard drops a session."""
LISTED_MAX: Final = 3


class Tunnel(Struct, frozen=True):
    """A tunnel that worked."""

    peer: PeerName
    place: str
    is_direct: bool
    relay: PeerName | None = None


class Record(Struct, frozen=True):
    """What an agent leaves to the next one."""

    peer: str
    revision: str
    """The `AgentConfig.revision` with which the tunnels worked."""
    tunnels: tuple[Tunnel, ...] = ()


def best_by_place(tunnels: Iterable[Tunnel]) -> dict[str, list[Tunnel]]:
    """Group the tunnels by place. A place that has a direct tunnel keeps only those."""
    places: dict[str, list[Tunnel]] = {}
    for tunnel in sorted(tunnels, key=lambda tunnel: not tunnel.is_direct):
        best = places.setdefault(tunnel.place, [])
        if not best or best[0].is_direct == tunnel.is_direct:
            best.append(tunnel)
    return places


class RolloutGate(Service):
    """Decides whether a rollout may continue after this node. It does nothing outside Kubernetes."""

    def __init__(self, host: Host, *, paths: ConnectivityService, kernel: Kernel) -> None:
        self._host, self._paths, self._kernel = host, paths, kernel
        self._path = host.config.run_dir / TUNNELS_FILE
        self._awaited: tuple[Tunnel, ...] = ()
        """The tunnels of the former revision. Empty once the gate is open."""
        self._since: float | None = None
        self._running_nodes: Collection[str] | None = None

    @property
    def is_open(self) -> bool:
        """Whether the rollout may continue. Once it is true, it stays so."""
        return not self._awaited

    @property
    def closed_s(self) -> float:
        """For how long the gate has been the only thing that the agent waits for."""
        return 0.0 if self._since is None or self.is_open else asyncio.get_running_loop().time() - self._since

    def set_running_nodes(self, nodes: Collection[str]) -> None:
        """Name the nodes whose agents run. From now on, the tunnels to all others are not awaited."""
        self._running_nodes = nodes

    def override(self) -> None:
        self._awaited = ()

    async def open(self) -> None:
        if not self._host.config.revision:
            return
        record = self._read()
        if record is None:
            record = Record(self._host.identity.name, "", tuple(await self._tunnels_of_device()))
            self._write(record)
        if record.peer == self._host.identity.name and record.revision != self._host.config.revision:
            self._awaited = record.tunnels

    async def run(self) -> None:
        if not self._host.config.revision:
            return
        readiness = self._host.readiness
        await readiness.changed.wait_until(lambda: readiness.ready)
        self._since = asyncio.get_running_loop().time()
        while self._lost():  # noqa: ASYNC110 - it depends on probes, paths, peers and nodes
            await asyncio.sleep(CHECK_S)
        self._awaited = ()
        own = self._host.identity.name, self._host.config.revision
        # If this agent is killed, nobody knows which tunnels worked last.
        self._write(Record(*own))
        try:
            await asyncio.Event().wait()
        finally:
            self._write(Record(*own, tuple(await self._confirmed_tunnels())))

    async def problems(self) -> Iterable[Finding]:
        problem = self.problem()
        return () if problem is None else (lasting(problem, code=ROLLOUT_STOPPED, duration_s=self.closed_s),)

    def problem(self) -> Problem | None:
        """Return which tunnels are missing, or None if there are none."""
        lost = self._lost()
        if not lost:
            return None
        places = []
        for place, tunnels in sorted(lost.items()):
            names = sorted(summary.nickname for tunnel in tunnels if (summary := self._summary(tunnel.peer)))
            kind = "direct tunnel" if tunnels[0].is_direct else "tunnel"
            places.append(f"no {kind} to {abridged(names, at_most=LISTED_MAX)} ({place})")
        return ROLLOUT_STOPPED(
            f"the rollout stops at this node: since its version or options changed, it has "
            f"{abridged(places, at_most=LISTED_MAX)}",
            remedy="roll the change back, or let the firewalls admit "
            f"TCP and UDP port {self._host.config.port}; `weavemesh status peers` shows the tunnels",
        )

    def _lost(self) -> dict[str, list[Tunnel]]:
        """Return the awaited tunnels to each place where none of them works as well as it did."""
        places = best_by_place(
            tunnel
            for tunnel in self._awaited
            if self._may_run(tunnel.peer) and (tunnel.relay is None or self._may_run(tunnel.relay))
        )
        return {place: tunnels for place, tunnels in places.items() if not any(map(self._works_again, tunnels))}

    def _works_again(self, tunnel: Tunnel) -> bool:
        view = self._paths.view(tunnel.peer)
        is_direct = view is not None and view.is_proven_direct
        return self._working_path(tunnel.peer) is not None and (is_direct or not tunnel.is_direct)

    def _working_path(self, peer: PeerName) -> Candidate | None:
        """Return the path to a peer, or None unless both it and the tunnel work."""
        health = self._paths.probes.health(peer)
        return self._paths.paths.working(peer) if health is not None and health.is_alive else None

    def _may_run(self, peer: PeerName) -> bool:
        """Return False if a peer is known to be down. For the cluster's nodes, only the API server can tell."""
        if self._running_nodes is None:
            return True
        view, summary = self._host.mesh.core.peer(peer), self._summary(peer)
        if view is None or summary is None:
            return False
        cluster, _, node = (summary.node or "").partition("/")
        if cluster != (self._host.config.node or "").partition("/")[0]:
            return view.reachable
        # A node that was reset is another peer now.
        listed = (self._host.nodes.nodes or {}).get(node)
        return node in self._running_nodes and (listed is None or listed.peer == peer)

    def _summary(self, peer: PeerName) -> Summary | None:
        view = self._host.mesh.core.peer(peer)
        return None if view is None else summary_of(view)

    def _tunnel(self, peer: PeerName, places: Places, *, direct: Endpoint | None, relay: PeerName | None) -> Tunnel:
        summary = self._summary(peer)
        place = (summary and places.of(peer, summary)) or UNKNOWN
        if direct is not None and place in (OWN_NAT, PUBLIC, UNKNOWN):
            # Such a place can span clouds, and a tunnel within one cloud must not stand for those to the others.
            place += f", {ip_network((direct.address, SITE_PREFIX_LENGTHS[direct.address.version]), strict=False)}"
        return Tunnel(peer, place, direct is not None, relay)

    def _working_tunnels(self) -> Iterator[Tunnel]:
        """Yield the tunnels that the next agent could set up again.

        A tunnel to a peer that no control link reaches is left over from a mesh that is broken already. Demanding it
        would stop the fix.
        """
        places, reachable = self._host.places(), set(self._host.mesh.core.reachable())
        for peer in self._host.peers.ranges:
            if peer in reachable and (path := self._working_path(peer)):
                direct = path.endpoint if path.kind is PathKind.DIRECT else None
                yield self._tunnel(peer, places, direct=direct, relay=path.relay)

    async def _confirmed_tunnels(self) -> list[Tunnel]:
        """Return the working tunnels to the places that answer now.

        An idle tunnel may have failed since its last probe, and the rollout that begins may be the fix for that.
        """
        probes, clock = self._paths.probes, asyncio.get_running_loop().time
        tunnels, asked_at = list(self._working_tunnels()), clock()
        silent = {place: best[:LAST_PROBES_MAX] for place, best in best_by_place(tunnels).items()}
        for sample in silent.values():
            for tunnel in sample:
                probes.feed(ProbeTunnel(tunnel.peer))

        def has_answered(tunnel: Tunnel) -> bool:
            health = probes.health(tunnel.peer)
            return health is not None and (health.last_answer or 0.0) > asked_at

        while silent and clock() < asked_at + LAST_PROBES_S:
            await asyncio.sleep(CHECK_S / 10)
            silent = {place: sample for place, sample in silent.items() if not any(map(has_answered, sample))}
        return [tunnel for tunnel in tunnels if tunnel.place not in silent]

    async def _tunnels_of_device(self) -> list[Tunnel]:
        """Return the tunnels that still have a session. After a boot, there are none.

        While 0.7.0 is adjacent, the device stands in for the record of tunnels, which that release lacks.
        """
        try:
            device = await self._kernel.observe(with_routes=False)
        except (UserError, OSError):
            return []
        endpoints = {
            peer.public_key: peer.endpoint
            for peer in (device.peers if device else ())
            if time.time() - (peer.last_handshake or 0.0) < SESSION_S
        }
        places = self._host.places()
        return [
            self._tunnel(peer.name, places, direct=None if _is_indirect(to) else to, relay=None)
            for peer in self._host.peers.known()
            if (to := endpoints.get(peer.public_key))
        ]

    def _read(self) -> Record | None:
        with suppress(UserError, msgspec.DecodeError):
            content = read_private(self._path, what="the record of tunnels", bytes_max=FILE_BYTES_MAX)
            return msgspec.json.decode(content or b"", type=Record)
        return None

    def _write(self, record: Record) -> None:
        try:
            write_private(self._path, msgspec.json.encode(record), overwrite=True)
        except UserError:
            # An outdated record could stop a sound rollout.
            with suppress(OSError):
                self._path.unlink()


def _is_indirect(endpoint: Endpoint) -> bool:
    return is_stream_address(endpoint.address) or endpoint.port in RELAY_PORTS
