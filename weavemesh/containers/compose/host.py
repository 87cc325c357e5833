"""What the override and the notes must know about this host."""

import secrets
import socket
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from weavemesh.base.errors import UserError
from weavemesh.base.types import IPNetwork
from weavemesh.containers.compose.project import DRIVER, Network, Project
from weavemesh.containers.docker import engine_api
from weavemesh.linux import resolv_conf
from weavemesh.mesh.directory.model import PROJECT_LABEL


class Host(NamedTuple):
    """The mesh's subnets and DNS domain, and this host's own search domains, containers and Docker networks."""

    subnets: Sequence[IPNetwork]
    domain: str
    search: Sequence[str] = ()
    containers: Sequence[engine_api.ListedContainer] = ()
    drivers: Mapping[str, str] = {}
    """The driver of each Docker network, by the network's name."""

    def driver(self, network: Network) -> str:
        return DRIVER if network.is_mesh else network.driver or self.drivers.get(network.name, "bridge")

    def outsiders(self, project: Project, key: str) -> list[str]:
        """Return the running and stopped containers that use a network of the project without belonging to it."""
        members = (container for container in self.containers if project.networks[key].name in container.endpoints)
        return [member.name for member in members if (member.labels or {}).get(PROJECT_LABEL) != project.name]


async def inspect_host(domain: str) -> Host:
    """Describe this host. Raises UserError if dockerd does not answer, or lacks the mesh's network."""
    try:
        networks = {network.name: network for network in await engine_api.networks()}
        containers = await engine_api.containers(with_stopped=True)
    except OSError as error:
        raise UserError(f"dockerd does not answer: {error}", remedy="start Docker, and try again") from error
    drivers = {name: network.driver for name, network in networks.items()}
    if drivers.get(DRIVER) != DRIVER:
        raise UserError("the agent has not created its Docker network", remedy="see `weavemesh status`")
    search = [name for name in resolv_conf.read().search if name != "." and _has_no_wildcard(name)]
    return Host(networks[DRIVER].subnets, domain, search, containers, drivers)


def _has_no_wildcard(domain: str) -> bool:
    """With `ndots:2`, a search domain with a wildcard record would capture names such as example.com."""
    try:
        socket.getaddrinfo(f"{secrets.token_hex(8)}.{domain.rstrip('.')}.".encode(), None)
    except OSError as error:
        return error.errno == socket.EAI_NONAME
    return False
