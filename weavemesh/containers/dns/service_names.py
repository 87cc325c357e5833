"""Resolves the service names and aliases of Docker containers. The result depends on which client is asking.

Names in a client's own Compose project never resolve to anything outside the project.

Services of other projects must not shadow the names that Docker's embedded DNS server resolves. Because of its search
domain, a client queries `db.mesh.internal` before `db`. If Docker knows the name `db`, the agent therefore returns no
address for `db.mesh.internal`, and the client goes on to ask Docker for `db`.
"""

import re
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from msgspec import Struct

from weavemesh.base.notifier import Notifier
from weavemesh.base.types import IPAddress
from weavemesh.containers.pods.model import DOCKER_IDENT
from weavemesh.mesh.directory.model import OWN_RESOLVERS_LABEL, Entry
from weavemesh.mesh.directory.names import Source
from weavemesh.mesh.directory.service import Directory

DESCRIPTION_S: Final = 2.0
"""Maximum time that a query waits for dockerd to report the details of the client's container. musl retries a query
after 2.5 s.
"""
PUBLIC_DOMAIN: Final = re.compile(
    r"[^.]+\.((?!db|ui)[a-z]{2}|app|biz|cloud|com|dev|edu|gov|info|net|online|org|site|tech|xyz)", re.IGNORECASE
)
"""Matches a name directly below a country's or a common top-level domain, unlike basket.api or laravel.test."""


class DockerClient(Struct, frozen=True, kw_only=True):
    """The names that Docker's embedded DNS server resolves for a container on this host."""

    private: tuple[Collection[str], ...]
    """The container names and aliases that this container can resolve outside the mesh. There is one collection for its
    Docker links, and one for each of its Docker networks.
    """
    projects: Mapping[str, Collection[str]]
    """Maps each container alias in the mesh's Docker networks to the Compose projects on this host that use the alias.
    An empty project name stands for containers without a project.
    """
    siblings: tuple[Collection[str], ...] = ()
    """For each of the container's Docker networks outside the mesh, the names of the containers there that belong to
    the same Compose project.
    """
    declared: Collection[str] = ()
    """The service names of the container's Compose project, taken from the container's own labels. They can be trusted,
    because other hosts cannot influence them.
    """
    search: Collection[str] = ()
    """The search domains that the container was given."""


class Resolution(NamedTuple):
    """The result of resolving a name for a particular client."""

    entries: list[Entry]
    source: Source | None = None
    """The kind of name that won, or None if nothing has the name. The caller resolves names of the mesh file."""
    is_down: bool = False
    """True if no container in the client's Compose project currently has the name, either in the mesh or on one of the
    client's Docker bridges.
    """


class ServiceNames:
    """Resolves the names of Compose services and the aliases of Docker containers for the DNS server.

    The result depends on which container is asking. `weavemesh.containers.docker` supplies the names that each
    container can see.
    """

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._clients: Mapping[str, DockerClient] = {}
        self.changed = Notifier[()]("a change of Docker's containers")
        self._containers: Mapping[IPAddress, Entry] = {}
        self._projects: Mapping[IPAddress | None, str] = {}
        """The Compose project of each container of another engine than Docker."""
        self._index_containers()
        directory.own_changed.watch(self._index_containers)

    def set_clients(self, clients: Mapping[str, DockerClient]) -> None:
        """Replace the table of this host's Docker containers in the mesh. It is keyed by container ID."""
        self._clients = clients
        self.changed.notify()

    def awaits(self, address: IPAddress) -> bool:
        """Return whether `address` belongs to a Docker container whose details dockerd has not reported yet."""
        container = self._containers.get(address)
        return container is not None and (
            container.description is None or container.description.id not in self._clients
        )

    async def wait(self, address: IPAddress) -> None:
        """Wait briefly for dockerd to report the Compose project and networks of the container at `address`."""
        await self.changed.wait_until(lambda: not self.awaits(address), timeout_s=DESCRIPTION_S)

    def has_own_resolvers(self, address: IPAddress) -> bool:
        """Return whether `address` belongs to a Docker container that uses its own resolvers for names outside the
        mesh.
        """
        container = self._containers.get(address)
        return container is not None and OWN_RESOLVERS_LABEL in container.labels

    def declared_names(self, address: IPAddress) -> Collection[str]:
        """Return the Compose service names that are listed in the labels of the Docker container at `address`."""
        container = self._containers.get(address)
        client = self._clients.get(container.description.id) if container and container.description else None
        return client.declared if client else ()

    def searches_past(self, name: str, address: IPAddress, *, domain: str) -> bool:
        """Return whether the Docker container at `address` tries `name` in `domain`, although it means something else.

        That is a stopped service of its project, or a container that only Docker's DNS server knows.
        """
        container = self._containers.get(address)
        client = self._clients.get(container.description.id) if container and container.description else None
        if client is None or domain not in client.search:
            return False
        entries, source, _ = self.resolve(name, address)
        return source is not None and not entries

    def resolve(self, name: str, address: IPAddress | None, *, signed: Collection[str] = ()) -> Resolution:
        """Resolve a name as seen by the client at `address`, if any. `signed` has the names of the mesh file."""
        container = self._containers.get(address) if address else None
        docker = container and container.description
        client = self._clients.get(docker.id) if docker else None
        project = docker.project if docker else self._projects.get(address)
        for source in self._directory.lookup.order(name):
            match source:
                case "project":
                    if project and (own := self.in_project(name, project)) is not None:
                        is_private = client is None or any(name in names for names in client.siblings)
                        # On a bridge that both share, SERVICE.NETWORK means the address on that bridge.
                        own = [] if client and is_private and f".{project}_" in name else own
                        return Resolution(own, source, is_down=not (own or is_private))
                case "mesh file" if name in signed:
                    return Resolution([], source)
                case "bridge" if container and (client is None or any(name in names for names in client.private)):
                    return Resolution([], source)
                case "service" if entries := self._of_other_projects(name, client, is_query=address is not None):
                    return Resolution(entries, source)
                case _ if entries := self._directory.lookup.resolve_as(source, name):
                    return Resolution(entries, source)
        return Resolution([])

    def in_project(self, name: str, project: str) -> list[Entry] | None:
        """Return the replicas that have this name in a Compose project, or None if the name does not belong to the
        project.
        """
        if replicas := self._directory.resolve_service(name, project=project):
            return replicas
        if self._directory.lookup.is_name_of(name, project=project):
            return []
        service, _, host = name.rpartition(".")
        if service and self._directory.is_host(host) and self._directory.lookup.is_name_of(service, project=project):
            # The name has the form SERVICE.HOST, but the project has no such replica. `db.host2` may still resolve to a
            # container named db on host2, but not to another project's service.
            return self._directory.resolve(name)
        if service and host.startswith(f"{project}_"):
            # The name has Docker's form SERVICE.NETWORK or CONTAINER.NETWORK, with a network of the project.
            return self.in_project(service, project) or (
                self._directory.resolve(service) if service.startswith(f"{project}-") else None
            )
        return None

    def _of_other_projects(self, name: str, client: DockerClient | None, *, is_query: bool) -> list[Entry]:
        resolve = self._directory.resolve_service
        # Prefer the Compose projects that have a container with this alias on this host, as Docker's own DNS server
        # would. Include their replicas on other hosts.
        local = [
            replica
            for project in (client.projects.get(name, ()) if client else ())
            for replica in resolve(name, project=project, host=None if project else self._directory.own_name)
        ]
        # A mail server often has its domain as its hostname. As under plain Compose, only its own project sees that.
        if is_query and PUBLIC_DOMAIN.fullmatch(name) and not self._directory.is_host(name.rpartition(".")[2]):
            return resolve(name, project="")
        return local or resolve(name)

    def _index_containers(self) -> None:
        pods = self._directory.pods().items()
        self._containers = {
            pod.address: pod
            for ident, pod in pods
            if (pod.description and pod.description.has_resolver) or ident.startswith(DOCKER_IDENT)
        }
        self._projects = {pod.address: pod.description.project for _, pod in pods if pod.description}
        self.local = {pod.address for _, pod in pods}
        """The addresses of all containers and pods on this host."""
