"""Derives the DNS names under which its engine and Compose know a container. This module does no I/O."""

from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Final

from weavemesh.containers.description.facts import Facts, Network
from weavemesh.mesh.directory.model import (
    NAME_CHARACTERS_MAX,
    PROJECT_LABEL,
    SERVICE_LABEL,
    SERVICES_LABEL,
    Neighbors,
)
from weavemesh.mesh.directory.names import is_dns_name, is_id_of

_PROJECT_LABELS: Final = (PROJECT_LABEL, "io.podman.compose.project")
_DEPENDS_ON: Final = "com.docker.compose.depends_on"
"""The label that lists a service's dependencies, each as NAME:CONDITION:RESTART."""


def project_of(container: Facts) -> str:
    """Return the name of the container's Compose project, or an empty string if it has none."""
    project = next((name for label in _PROJECT_LABELS for name in _values(container, label)), "")
    return next(iter(_valid_dns_names([project])), "")


def aliases_of(container: Facts, networks: Iterable[Network]) -> set[str]:
    """Return the container's aliases in `networks`, and its hostname.

    The container's name is included only if a Compose file sets it explicitly. Such a name is resolved like a service
    name: a match in the client's own Compose project takes precedence.
    """
    aliases = {alias for network in networks for alias in network.aliases}
    names = _valid_dns_names(alias for alias in aliases if not is_id_of(alias, container.id))
    names |= _valid_dns_names([container.hostname, f"{container.hostname}.{container.domainname}"])
    name, project = container.name.lower(), project_of(container)
    is_chosen = project and (name in declared_names(container) or not name.startswith((f"{project}-", f"{project}_")))
    return names | _valid_dns_names([name]) if is_chosen else names - {name}


def project_names(containers: Collection[Facts]) -> dict[str, frozenset[str]]:
    """Map each Compose project to the service names and aliases of its running and stopped `containers`.

    A project without a container in the mesh is left out, so that other hosts do not learn of it.
    """
    in_mesh = (other for other in containers if other.idents or any(network.is_mesh for network in other.networks))
    names = {project: set[str]() for project in map(project_of, in_mesh) if project}
    for container in containers:
        if (project := project_of(container)) in names:
            aliases = aliases_of(container, container.networks)
            names[project].update(alias for alias in aliases if not is_id_of(alias, container.id))
            names[project].update(declared_names(container))
    return {project: frozenset(known) for project, known in names.items()}


def declared_names(container: Facts) -> set[str]:
    """Return the service names of the container's project that are listed in the container's own labels."""
    lists = (text for label in (SERVICE_LABEL, SERVICES_LABEL, _DEPENDS_ON) for text in _values(container, label))
    return _valid_dns_names(entry.partition(":")[0].strip() for text in lists for entry in text.split(","))


def neighbors(containers: Collection[Facts]) -> dict[str, Neighbors]:
    """Return the names that the engine itself resolves for each of its containers in the mesh, by container ID."""
    by_network: dict[str, set[str]] = defaultdict(set)
    by_project: dict[tuple[str, str], set[str]] = defaultdict(set)
    for container in containers:
        for network in container.networks if container.state != "stopped" else ():
            if network.resolves_names and not network.is_mesh:
                names = [name.lower() for name in (container.name, *network.aliases, *network.other_names)]
                by_network[network.name].update(names)
                qualified = (f"{name}.{network.name.lower()}" for name in names)
                by_project[network.name, project_of(container)].update(names, qualified)
    return {
        container.id: Neighbors(
            names=({*map(str.lower, container.links)}, *(by_network[network.name] for network in container.networks)),
            siblings=tuple(by_project[network.name, project_of(container)] for network in container.networks),
        )
        for container in containers
        if container.idents
    }


def _values(container: Facts, label: str) -> list[str]:
    return [labels[label] for labels in (container.labels, *container.member_labels) if label in labels]


def _valid_dns_names(names: Iterable[str]) -> set[str]:
    """Return the names in lower case, omitting any that are not valid DNS names."""
    return {name for name in map(str.lower, names) if is_dns_name(name) and len(name) <= NAME_CHARACTERS_MAX}
