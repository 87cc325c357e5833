"""What the override and the notes must know about this host."""

import re
import secrets
import socket
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from weavemesh.base.errors import UserError
from weavemesh.base.types import IPNetwork
from weavemesh.containers.compose.disk import Content, Disk
from weavemesh.containers.compose.project import DRIVER, Network, Project, Service, Storage
from weavemesh.containers.description.own_data import is_shareable
from weavemesh.containers.docker import engine_api, placeholders
from weavemesh.linux import resolv_conf
from weavemesh.mesh.directory.model import PROJECT_LABEL, SERVICE_LABEL

_ANONYMOUS_VOLUME: Final = re.compile(r"[0-9a-f]{64}")


class Host(NamedTuple):
    """The mesh's subnets and DNS domain, and this host's own search domains, containers, networks and storage."""

    subnets: Sequence[IPNetwork]
    domain: str
    search: Sequence[str] = ()
    containers: Sequence[engine_api.ListedContainer] = ()
    drivers: Mapping[str, str] = {}
    """The driver of each Docker network, by the network's name."""
    contents: Mapping[str, Content] = {}
    """What the project's volumes and mounted paths hold, and the unattached volumes, by name or path."""
    unattached_volumes: Sequence[str] = ()
    """The anonymous volumes whose containers were removed."""
    image_volumes: Mapping[str, Collection[str]] = {}
    """The volumes that the project's images declare, for the images on this host. Empty if no volume is unattached."""
    docker_version: str = ""
    internal_networks: Collection[str] = ()
    """The names of Docker's internal networks."""
    missing_networks: Collection[str] = ()
    """The names of the project's external networks that this host lacks."""

    def is_internal(self, network: Network) -> bool:
        """Return whether a network is internal. For an external network, only Docker knows that.

        A missing one counts as internal, because a service that is disabled now may be started once it exists.
        """
        return network.internal or (
            network.external and network.name in (*self.internal_networks, *self.missing_networks)
        )

    def confines(self, project: Project, service: Service) -> bool:
        """Return whether a service would have no route to the outside under plain Compose on this host."""
        return all(self.is_internal(project.networks[key]) for key in service.networks)

    def is_own(self, storage: Storage) -> bool:
        """Return whether a service would miss what another host writes to `storage`, judging by what it holds."""
        return self.contents.get(storage.source) not in (Content.PROVIDED, Content.REMOTE)

    def containers_of(self, project: Project, service: str) -> list[engine_api.ListedContainer]:
        """Return the running and stopped containers of a service."""
        labels = {PROJECT_LABEL: project.name, SERVICE_LABEL: service}
        return [container for container in self.containers if labels.items() <= (container.labels or {}).items()]

    def driver(self, network: Network) -> str:
        return DRIVER if network.is_mesh else network.driver or self.drivers.get(network.name, "bridge")

    def outsiders(self, project: Project, key: str) -> list[str]:
        """Return the running and stopped containers that use a network of the project without belonging to it."""
        members = (container for container in self.containers if project.networks[key].name in container.endpoints)
        return [member.name for member in members if (member.labels or {}).get(PROJECT_LABEL) != project.name]


@contextmanager
def asking_docker() -> Iterator[None]:
    """Turn a failure of dockerd into a UserError."""
    try:
        yield
    except engine_api.EngineError as error:
        raise UserError(f"dockerd reports: {error.sentence}", remedy=error.remedy or "try again") from error
    except OSError as error:
        raise UserError(f"dockerd does not answer: {error}", remedy="start Docker, and try again") from error


async def with_external_networks(project: Project) -> Project:
    """Add what Docker knows about the project's external networks. Raises UserError if dockerd does not answer."""
    if not any(network.external and not network.is_mesh for network in project.networks.values()):
        return project
    with asking_docker():
        return project.with_internal({network.name for network in await engine_api.networks() if network.internal})


async def inspect_host(project: Project, *, directory: Path, domain: str, is_signed: Callable[[str], bool]) -> Host:
    """Describe this host for the project in `directory`. `is_signed` tells whether the mesh file resolves a name.

    Raises UserError if dockerd does not answer, or lacks the mesh's network.
    """
    with asking_docker():
        listed = await engine_api.networks()
        containers = await engine_api.containers(with_stopped=True)
        volumes = await engine_api.volumes()
        docker_version = await engine_api.version()
        unattached = _unattached(volumes, containers)
        image_volumes = await _image_volumes(project) if unattached else {}
    networks = {network.name: network for network in listed if not placeholders.is_placeholder(network)}
    missing = {network.name for network in project.networks.values() if network.external} - networks.keys()
    drivers = {name: network.driver for name, network in networks.items()}
    if drivers.get(DRIVER) != DRIVER:
        raise UserError("the agent has not created its Docker network", remedy="see `weavemesh status`")
    search = [name for name in resolv_conf.read().search if name != "." and _has_no_wildcard(name, is_signed)]
    relevant = _volume_names(project, containers).union(unattached)
    contents = _contents(project, [volume for volume in volumes if volume.name in relevant], Disk(directory))
    return Host(
        subnets=networks[DRIVER].subnets,
        domain=domain,
        search=search,
        containers=containers,
        drivers=drivers,
        contents=contents,
        unattached_volumes=unattached,
        image_volumes=image_volumes,
        docker_version=docker_version,
        internal_networks={name for name, network in networks.items() if network.internal},
        missing_networks=missing,
    )


def _volume_names(project: Project, containers: Sequence[engine_api.ListedContainer]) -> set[str]:
    """Return the volumes that the project declares, or that its containers use."""
    own = (container for container in containers if (container.labels or {}).get(PROJECT_LABEL) == project.name)
    mounted = {mount.name for container in own for mount in container.mounts or ()}
    return mounted | {volume.name for volume in project.volumes.values()}


def _unattached(volumes: Sequence[engine_api.Volume], containers: Sequence[engine_api.ListedContainer]) -> list[str]:
    attached = {mount.name for container in containers for mount in container.mounts or ()}
    return [
        volume.name for volume in volumes if _ANONYMOUS_VOLUME.fullmatch(volume.name) and volume.name not in attached
    ]


async def _image_volumes(project: Project) -> dict[str, list[str]]:
    targets_by_image = {}
    for image in set(map(project.image, project.services)):
        # dockerd rejects an invalid name, such as one with a variable that only another host sets.
        with suppress(engine_api.EngineError):
            if (targets := await engine_api.image_volumes(image)) is not None:
                targets_by_image[image] = targets
    return targets_by_image


def _contents(project: Project, volumes: Sequence[engine_api.Volume], disk: Disk) -> dict[str, Content]:
    mounts = (storage for service in project.services.values() for storage in project.storage(service))
    paths = {storage.source for storage in mounts if not storage.is_volume and is_shareable(storage.source)}
    contents = {path: disk.path_content(path) for path in paths}
    return contents | {volume.name: disk.volume_content(volume) for volume in volumes}


def _has_no_wildcard(domain: str, is_signed: Callable[[str], bool]) -> bool:
    """With `ndots:2`, a search domain with a wildcard record would capture names such as example.com."""
    name = f"{secrets.token_hex(8)}.{domain.rstrip('.')}."
    if is_signed(name):
        return False
    try:
        socket.getaddrinfo(name.encode(), None)
    except OSError as error:
        return error.errno == socket.EAI_NONAME
    return False
