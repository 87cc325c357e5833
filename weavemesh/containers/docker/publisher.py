"""Publishes the names, labels, health and bridge addresses of the mesh's Docker containers in the directory."""

import time
from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import suppress
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.containers.cni.manual_attachment import docker_attachment
from weavemesh.containers.dns.service_names import DockerClient, ServiceNames
from weavemesh.containers.docker import engine_api
from weavemesh.containers.docker.containers import Containers, outdated
from weavemesh.containers.docker.engine_api import GATEWAY_BRIDGE, NETWORK, PROGRAM, Container, Network
from weavemesh.containers.docker.names import aliases_of, declared_names, project_names, project_of
from weavemesh.containers.pods.model import DOCKER_IDENT, WiringFailed
from weavemesh.containers.pods.service import PodService
from weavemesh.mesh.control.address_pool import NotDurable
from weavemesh.mesh.directory.model import Description, PublishedPort, usable_labels
from weavemesh.mesh.directory.service import Directory

_ICC: Final = "com.docker.network.bridge.enable_icc"
_DEFAULT_BRIDGE: Final = "bridge"
"""Name of Docker's default bridge network, the only network in which Docker does not resolve container names."""
_FILTERED_DRIVERS: Final = (NETWORK, "bridge", "null")
PUBLISHED_PORTS_MAX: Final = 200
"""Maximum number of a container's published ports to store. A media server may publish a range of thousands."""


class Publisher:
    """Publishes the details of this host's Docker containers in the directory.

    It covers containers that use the weavemesh network driver or were connected with `weavemesh attach`.
    """

    def __init__(
        self, containers: Containers, *, pods: PodService, directory: Directory, service_names: ServiceNames
    ) -> None:
        self._containers, self._pods, self._directory, self._service_names = containers, pods, directory, service_names
        self._joined_at: dict[str, float] = {}
        """Maps each container's ident to the Unix time at which it joined the mesh. An entry is removed once the time
        has been published in the directory.
        """
        self._idents: set[str] = set()
        self._listed: set[str] = set()
        """The idents that have existed throughout the current pass. A restarted container can get the same ident."""
        self._reconciler = Reconciler(self._reconcile)
        containers.changed.watch(self._reconciler.wake)
        directory.own_changed.watch(self._on_pods_changed)

    @property
    def problems(self) -> tuple[Problem, ...]:
        """The problems that prevent the directory from being updated."""
        return self._reconciler.problems

    async def run(self) -> None:
        """Keep the directory in sync with this host's Docker containers until cancelled."""
        await self._reconciler.run()

    def note_join(self, ident: str) -> None:
        """Record the current time as the moment at which the container `ident` joined the network."""
        self._joined_at[ident] = time.time()

    def _on_pods_changed(self) -> None:
        before, self._idents = self._idents, set(self._directory.pods_and_lost())
        self._listed &= self._idents
        for ident in before - self._idents:
            self._joined_at.pop(ident, None)
        if self._idents - before:
            self._reconciler.wake()

    async def _reconcile(self) -> Iterable[Problem]:
        try:
            if self._containers.is_current:
                await self._publish(dict(self._containers.running))
                await self._directory.durable()
        except (OSError, WiringFailed, NotDurable) as error:
            return (outdated(error),)
        return ()

    async def _publish(self, running: Mapping[str, Container]) -> None:
        self._listed = set(self._directory.pods_and_lost())
        members = await self._members(running)
        containers = [*running.values(), *self._containers.stopped.values()]
        networks = await _networks(members.values()) if members or any(map(project_of, containers)) else {}
        # Publish only the Compose projects that have a container in the mesh, so that other hosts do not learn of the
        # rest.
        in_mesh = (*members.values(), *(other for other in containers if _mesh_networks(other, networks)))
        self._directory.set_projects(project_names(containers, projects=map(project_of, in_mesh)))
        for ident, pod in self._directory.pods_and_lost().items():
            if ident not in self._listed:
                # Skip a pod that was added after the running containers were listed.
                continue
            if container := members.get(ident):
                if ident.startswith(DOCKER_IDENT) and self._pods.addresses.address_of(ident) is not None:
                    self._pods.addresses.publish(ident, container.name, usable_labels(container.labels))
                joined_at = self._joined_at.pop(ident, pod.description.joined_at if pod.description else 0.0)
                is_ready = container.is_ready and not self._containers.is_stopping(container)
                details = replace(describe(container, networks), is_ready=is_ready, joined_at=joined_at)
                self._directory.set_description(ident, details)
            elif pod.description and pod.description.program == PROGRAM:
                # The container has exited. Clear its details, because Docker may reuse its bridge addresses.
                self._directory.set_description(ident, _bare(pod.description.id))
        self._service_names.set_clients(dns_clients(running, members.values(), networks))

    async def _members(self, running: Mapping[str, Container]) -> dict[str, Container]:
        """Return a map from ident to container for the running Docker containers that are in the mesh.

        Also store each container's name in the alias of its host-side veth, which labels the pod interface.
        """
        by_addresses = {
            (endpoint.get("IPAddress"), str(endpoint.get("MacAddress")).lower()): container
            for container in running.values()
            for endpoint in container.endpoints.values()
        }
        attachments = filter(None, map(docker_attachment, self._directory.pods_and_lost()))
        members = {
            attachment.ident: running[attachment.container_id]
            for attachment in attachments
            if attachment.container_id in running
        }
        for ident, link in (await self._pods.links()).items():
            if ident.startswith(DOCKER_IDENT) and (container := by_addresses.get((str(link.ipv4), link.mac or ""))):
                members[ident] = container
                if link.label != container.name:
                    # Ignore a failure to label the interface, which happens if the container has just exited.
                    with suppress(WiringFailed):
                        await self._pods.wiring.set_label(ident, container.name)
        return members


async def _networks(containers: Iterable[Container]) -> dict[str, Network]:
    """Return the Docker networks that use the weavemesh driver or that any of `containers` is connected to, by name.

    Only the bridge networks in the result list their connected containers.
    """
    names = {GATEWAY_BRIDGE, *(name for container in containers for name in container.endpoints)}
    networks = {
        network.name: network
        for network in await engine_api.networks()
        if network.name in names or network.driver == NETWORK
    }
    for name, network in networks.items():
        if network.driver == "bridge":
            networks[name] = await engine_api.network(network.id) or network
    return networks


def describe(container: Container, networks: Mapping[str, Network]) -> Description:
    """Return the Docker-specific details of a container's directory entry."""
    drivers = {name: networks[name].driver for name in container.endpoints if name in networks}
    bridged = {
        address: network
        for network in networks.values()
        if network.driver == "bridge" and (member := (network.containers or {}).get(container.id))
        for address in filter(None, (member.ipv4, member.ipv6))
    }
    isolated = (address for address, network in bridged.items() if (network.options or {}).get(_ICC) == "false")
    return replace(
        _bare(container.id),
        project=project_of(container),
        aliases=tuple(sorted(aliases_of(container, _mesh_networks(container, networks)))),
        is_ready=container.is_ready,
        bridged=tuple(sorted(bridged)),
        isolated=tuple(sorted(isolated)),
        routed=tuple(sorted(address for address, network in bridged.items() if _is_routed(address, network))),
        unfiltered=tuple(sorted(name for name, driver in drivers.items() if driver not in _FILTERED_DRIVERS)),
        published=_published_ports(container),
    )


def _bare(container_id: str) -> Description:
    return Description(container_id, PROGRAM, engine_forwards_ports=True, has_resolver=True)


def _published_ports(container: Container) -> tuple[PublishedPort, ...]:
    ports = container.network_settings.ports if container.network_settings else None
    published: list[PublishedPort] = []
    for name, bindings in (ports or {}).items():
        port, _, protocol = name.partition("/")
        # A bridge without NAT publishes the container's own port, and none of the host.
        published += (
            PublishedPort(protocol, binding.host_ip, int(binding.host_port), int(port))
            for binding in bindings or ()
            if binding.host_port.isdigit() and port.isdigit()
        )
    return tuple(sorted(published, key=attrgetter("host_port", "protocol", "host_address"))[:PUBLISHED_PORTS_MAX])


def _is_routed(address: str, network: Network) -> bool:
    option = f"com.docker.network.bridge.gateway_mode_ipv{6 if ':' in address else 4}"
    return (network.options or {}).get(option) == "routed"


def dns_clients(
    running: Mapping[str, Container], members: Iterable[Container], networks: Mapping[str, Network]
) -> dict[str, DockerClient]:
    """Return the names that Docker's embedded DNS server resolves for each container in the mesh, by container ID."""
    private: dict[str, set[str]] = defaultdict(set)
    by_project: dict[tuple[str, str], set[str]] = defaultdict(set)
    projects: dict[str, set[str]] = defaultdict(set)
    for container in running.values():
        for name, endpoint in container.endpoints.items():
            if name != _DEFAULT_BRIDGE and name in networks and networks[name].driver != NETWORK:
                names = container.name, *(endpoint.get("Aliases") or ()), *(endpoint.get("DNSNames") or ())
                private[name].update(map(str.lower, names))
                by_project[name, project_of(container)].update(
                    form.lower() for alias in names for form in (alias, f"{alias}.{name}")
                )
    clients = {}
    for container in members:
        details = describe(container, networks)
        for alias in details.aliases:
            projects[alias].add(details.project)
        links = (link for endpoint in container.endpoints.values() for link in endpoint.get("Links") or ())
        linked = {link.rpartition(":")[2].lower() for link in links}
        own = (private[name] for name in container.endpoints)
        siblings = tuple(by_project[name, details.project] for name in container.endpoints)
        clients[container.id] = DockerClient(
            private=(linked, *own),
            projects=projects,
            siblings=siblings,
            declared=declared_names(container),
            search={domain.lower().rstrip(".") for domain in container.host_config.dns_search or ()},
        )
    return clients


def _mesh_networks(container: Container, networks: Mapping[str, Network]) -> list[str]:
    return [name for name in container.endpoints if name in networks and networks[name].driver == NETWORK]
