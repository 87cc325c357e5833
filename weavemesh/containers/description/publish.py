"""Turns the facts that an adapter reports into descriptions, and writes these to the directory."""

import re
import time
from collections import ChainMap
from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from weavemesh.containers.description import names
from weavemesh.containers.description.facts import Facts
from weavemesh.containers.description.sidecars import with_sidecars
from weavemesh.containers.pods.model import ATTACHED_IDENTS
from weavemesh.mesh.directory.model import Description, Entry, container_entry, usable_labels
from weavemesh.mesh.directory.service import Directory

_SEARCHES_DOTTED: Final = re.compile(r"ndots:([2-9]|\d\d+)")


def expect(directory: Directory, ident: str, description: Description) -> None:
    """Give a starting container what is known so far. Until `publish`, its labels are unknown, and its queries wait."""
    if (entry := directory.own(ident)) is not None:
        description = replace(description, joined_at=time.time())
        directory.put(ident, replace(entry, is_described=False, is_recovered=True, description=description))


def publish(directory: Directory, program: str, containers: Collection[Facts], *, is_complete: bool = True) -> None:
    """Describe those of an engine's containers that have idents, and publish the names of their projects, in one step.

    `is_complete` is True if `containers` has all running and stopped containers of these projects. Otherwise a project
    may have names that nobody knows, so its containers are not given the services of other projects.
    """
    neighbors = names.neighbors(containers) if is_complete else {}
    entries = {}
    for container in with_sidecars(containers):
        for ident in container.idents:
            if (entry := directory.own(ident)) is None or entry.kind != "container":
                continue
            description = replace(describe(container, program, entry), neighbors=neighbors.get(container.id))
            if ident.startswith(ATTACHED_IDENTS):
                # `attach` has chosen the name and the labels.
                entries[ident] = replace(entry, description=replace(description, label_sets=()))
            else:
                entries[ident] = _named(replace(entry, description=description), container)
    projects = names.project_names(containers)
    if not is_complete:
        in_use = {pod.description.project for pod in directory.pods().values() if pod.description} | projects.keys()
        for project, known in directory.projects(program).items():
            if project in in_use:
                projects[project] = known.union(projects.get(project, ()))
    directory.describe(entries, program=program, projects=projects)


def describe(container: Facts, program: str, entry: Entry | None = None) -> Description:
    """Return all that follows from the container's own facts. `entry` has what was known before."""
    earlier = (entry and entry.description) or Description(container.id)
    networks, labels = container.networks, usable_labels(container.labels)
    members = [labels | usable_labels(member) for member in container.member_labels]
    return Description(
        container.id,
        program,
        project=names.project_of(container),
        aliases=tuple(sorted(names.aliases_of(container, (network for network in networks if network.is_mesh)))),
        declared=tuple(sorted(names.declared_names(container))),
        is_ready=container.state == "running" and container.health not in ("starting", "unhealthy"),
        label_sets=(labels, *members) if members else (),
        joined_at=earlier.joined_at if container.joined_at is None else container.joined_at,
        published=earlier.published if container.published is None else container.published,
        engine_forwards_ports=container.engine_forwards_ports,
        has_resolver=container.has_resolver,
        search=tuple(domain.lower().rstrip(".") for domain in container.search),
        searches_dotted_names=any(map(_SEARCHES_DOTTED.fullmatch, container.dns_options)),
        bridged=tuple(sorted(address for network in networks for address in network.addresses)),
        isolated=tuple(sorted(address for network in networks if network.is_isolated for address in network.addresses)),
        routed=tuple(sorted(address for network in networks for address in network.routed)),
        unfiltered=tuple(sorted(network.name for network in networks if not (network.is_mesh or network.is_filtered))),
    )


def from_labels(entry: Entry) -> Description | None:
    """Describe a container that no adapter reports, such as one of `attach`, if its labels put it in a project."""
    container = Facts(id="", name=entry.name, labels=entry.labels)
    return describe(container, "") if entry.kind == "container" and names.project_of(container) else None


def _named(entry: Entry, container: Facts) -> Entry:
    # A key can have only one value for the peers: that of the pod, or else of the container that is listed first.
    labels = usable_labels(ChainMap(*map(dict, (container.labels, *container.member_labels))))
    name = container_entry(entry.address, container.name, labels).name or entry.name
    return replace(entry, name=name, labels=labels, is_described=True, is_recovered=False)
