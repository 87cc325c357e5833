"""The agent's Docker service. It runs the network plugin and tracks containers connected with `weavemesh attach`."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from weavemesh.base import grace, supervision
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Service
from weavemesh.containers.cni.frame import Answer, Call
from weavemesh.containers.description import own_data
from weavemesh.containers.docker import (
    closed_ports,
    cutoff,
    daemon,
    engine_api,
    internal_networks,
    placeholders,
    published_ports,
    resolvers,
)
from weavemesh.containers.docker.bridge_ports import BridgePorts
from weavemesh.containers.docker.container_routes import ContainerRoutes
from weavemesh.containers.docker.containers import Containers
from weavemesh.containers.docker.driver import DockerNetwork
from weavemesh.containers.docker.facts import published_ranges
from weavemesh.containers.docker.gateway_bridge import GatewayBridge
from weavemesh.containers.docker.plugin import Plugin
from weavemesh.containers.docker.publisher import Publisher
from weavemesh.containers.docker.reattachment import Reattachment
from weavemesh.containers.docker.reservations import reservation_collector
from weavemesh.containers.pods.service import PodService
from weavemesh.linux.firewalls import bridges
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.peers.routes import RouteTable
from weavemesh.policy.enforce.enforcer import Enforcer

_PLACEHOLDERS_INTERVAL_S: Final = 0.2


class DockerService(Service):
    """Runs all parts of the Docker integration. Until dockerd is running, it only polls for the dockerd process."""

    def __init__(
        self,
        pods: PodService,
        *,
        kernel: HostKernel,
        directory: Directory,
        enforcer: Enforcer,
        routes: RouteTable,
        perform: Callable[[Call], Awaitable[Answer]],
        run_dir: Path,
    ) -> None:
        """Create the service. `perform` executes the CNI calls for containers that were connected with `weavemesh
        attach`.
        """
        self._containers, self._directory, self._enforcer = Containers(), directory, enforcer
        self._publisher = Publisher(self._containers, pods=pods, directory=directory)
        self._routes = ContainerRoutes(self._containers, directory=directory, routes=routes)
        self.ports = BridgePorts(directory, kernel=kernel, enforcer=enforcer, wait_filtered=pods.wait_filtered)
        plugin = Plugin(
            addresses=pods.addresses, wiring=pods.wiring, mtu=pods.mtu, lock=pods.lock, before_start=self._before_start
        )
        self._network = DockerNetwork(plugin, pods.addresses, run_dir=run_dir)
        self._gateway_bridge = GatewayBridge()
        self._reattachment = Reattachment(pods, perform)
        self._reservations = reservation_collector(self._containers, pods=pods, directory=directory)
        self._networks: Mapping[str, engine_api.Network] = {}
        """Docker's networks by name, as of the last change of a container."""
        self._placeholders = Reconciler(self._move_placeholders, interval_s=_PLACEHOLDERS_INTERVAL_S)
        self._containers.changed.watch(self._placeholders.wake)
        self._containers.changed.watch(self._keep_ports_open)
        enforcer.policies_changed.watch(self._keep_ports_open)
        self._has_docker = False
        self._on_closed_ports: list[str] = []
        """The notes as of the last call of `problems`, which may block."""

    async def run(self) -> None:
        while daemon.process_id() is None:  # noqa: ASYNC110
            await asyncio.sleep(daemon.POLL_INTERVAL_S)
        self._has_docker = True
        await supervision.supervise(
            self._network.run,
            self._reattachment.run,
            self._containers.run,
            self._reservations.run,
            self._publisher.run,
            self._routes.run,
            self.ports.run,
            self._placeholders.run,
        )

    def _keep_ports_open(self) -> None:
        if self._enforcer.protects_host and self._containers.is_current:
            running = self._containers.running.values()
            self._enforcer.set_proxied(port for container in running for port in published_ranges(container))

    async def _move_placeholders(self) -> None:
        containers = self._containers
        # `DockerNetwork` reports a dockerd that does not respond.
        with suppress(OSError):
            if containers.is_current:
                self._networks = {network.name: network for network in await engine_api.networks()}
                running, stopped = [*containers.running.values()], [*containers.stopped.values()]
                await placeholders.move_into_place(self._networks, running=running, stopped=stopped)

    async def _before_start(self, ident: str, netns: str) -> None:
        await self._gateway_bridge.ensure()
        self._publisher.note_join(ident)
        await self.ports.hold(ident, netns=netns)

    async def serving(self) -> None:
        if self._has_docker:
            await self._network.was_checked.wait()

    async def status(self) -> Mapping[str, object]:
        running = self._containers.running if self._containers.is_current else {}
        in_mesh = {pod.description.id for pod in self._directory.pods().values() if pod.description}
        members = [container for container in running.values() if container.id in in_mesh]
        lacking = await asyncio.to_thread(resolvers.without_mesh_dns, members) if members else ()
        return {"without_mesh_dns": tuple(lacking)}

    def status_lines(self) -> Iterable[tuple[str, str]]:
        running = self._containers.running.values() if self._containers.is_current else ()
        on_dns = internal_networks.notes(
            running, internal_networks=self._network.internal_networks, docker_version=self._network.docker_version
        )
        stopped = self._containers.stopped.values() if self._containers.is_current else ()
        refused = placeholders.notes(stopped, self._networks)
        on_data = own_data.notes(self._publisher.facts if self._containers.is_current else (), self._directory)
        return (("Note", note) for note in (*on_data, *refused, *on_dns, *self._on_closed_ports))

    async def problems(self) -> Iterable[grace.Finding]:
        parts = self._network, self._containers, self._publisher, self.ports
        problems: list[grace.Finding] = [problem for part in parts for problem in part.problems]
        problems += self._publisher.disconnected.conditions() if self._containers.is_current else []
        problems += await self._gateway_bridge.problems() if self._has_docker else ()
        problems += await self._dns_bypasses()
        # `OtherFilters` reports rules that cannot be read.
        with suppress(UserError, OSError):
            if self._has_docker:
                pods = list(self._directory.pods().values())
                ports = published_ports.problems(pods, dict(self._containers.running))
                problems += await asyncio.to_thread(list, ports)
                problems += await asyncio.to_thread(lambda: [*cutoff.problems(), *bridges.blocked()])
                self._on_closed_ports = await asyncio.to_thread(closed_ports.notes, pods)
        return problems

    async def _dns_bypasses(self) -> list[Problem]:
        running = self._containers.running if self._containers.is_current else {}
        internal, version = self._network.internal_networks, self._network.docker_version
        denied = [
            container
            for pod in self._directory.pods().values()
            if pod.description
            and (container := running.get(pod.description.id))
            and not container.host_config.dns
            and self._enforcer.denies_mesh_dns(pod)
        ]
        if not denied or not version:
            return []
        return await asyncio.to_thread(
            resolvers.bypasses,
            denied,
            internal_networks=internal,
            docker_version=version,
        )
