"""Finds the data and the containers that services leave on this host, and data that exists twice. It does no I/O.

The data outlives the containers: after `docker compose down`, only the volumes show that a service ran here. So the
checks ask what this host stores now, and warn on every run until it is gone.
"""

import re
from collections.abc import Collection, Iterator
from typing import Final

from weavemesh.containers.compose.causes import Case, Cause
from weavemesh.containers.compose.disk import Content
from weavemesh.containers.compose.host import Host
from weavemesh.containers.compose.placement import Placement
from weavemesh.containers.compose.project import Project, Service, Storage
from weavemesh.containers.description.own_data import holds_data, is_replicated

_NO_DATA_TARGETS: Final = re.compile(r"/docker-entrypoint-initdb\.d(/.*)?|.*/node_modules|/tmp|(/var)?/run(/.*)?")
"""Matches the paths in a container at which a mount holds nothing that must be kept."""


def leftovers(placement: Placement, host: Host, *, earlier: Collection[str]) -> Iterator[Case]:
    """Yield the cases of data and containers that are on the wrong host.

    `earlier` holds the services that the previous run named for this host. It is empty if this host had all.
    """
    project = placement.project
    local_storage = (storage for service in placement.here.values() for storage in project.storage(service))
    written_here = {storage.source for storage in local_storage if storage.is_written}
    away = placement.away
    for name in placement.unassigned:
        containers = host.containers_of(project, name)
        sources = _data_sources(project, name, host)
        # What a service of this host writes is its own data, unless the other service is leaving just now.
        is_leaving = name in away and (bool(containers) or not earlier or name in earlier)
        if not is_leaving:
            sources -= written_here
        if sources:
            yield Case(Cause.DATA_LEFT, [name], places=[Storage(source).description for source in sources])
        if containers:
            yield Case(Cause.CONTAINER_LEFT, [name], values=[container.name for container in containers])
        elif name in away and _had_anonymous_volume(project, name, host):
            volumes = [volume for volume in host.unattached_volumes if host.contents.get(volume) is Content.DATA]
            if volumes:
                yield Case(Cause.DATA_UNATTACHED, [name], places=volumes)
    for name, service in placement.here.items():
        if name in placement.other_hosts and _keeps_own_data(project, service, host):
            yield Case(Cause.RUNS_TWICE, [name], others=placement.other_hosts[name])


def _data_sources(project: Project, name: str, host: Host) -> set[str]:
    """Return the volumes and paths of a service that hold data on this host."""
    mounts = list(project.storage(project.services[name]))
    # Only a container knows the names of its anonymous volumes, and the volumes of an earlier version of the project.
    declared = {volume.name for volume in project.volumes.values()}
    for container in host.containers_of(project, name):
        undeclared = (mount for mount in container.mounts or () if mount.name and mount.name not in declared)
        mounts.extend(Storage(mount.name, target=mount.destination) for mount in undeclared)
    # A read-only volume was filled on this host, but a read-only path comes with the project.
    candidates = (storage for storage in mounts if storage.is_written or storage.is_volume)
    return {
        storage.source
        for storage in candidates
        if _may_hold_data(storage) and host.contents.get(storage.source) is Content.DATA
    }


def _may_hold_data(storage: Storage) -> bool:
    return holds_data(storage.source) and not _NO_DATA_TARGETS.fullmatch(storage.target)


def _had_anonymous_volume(project: Project, name: str, host: Host) -> bool:
    """Return whether a removed container of the service may have had an anonymous volume on this host.

    Docker does not record whose such a volume was. The only trace of the service is its image.
    """
    image_targets = host.image_volumes.get(project.image(name))
    if image_targets is None:
        return False
    mounts = project.services[name].volumes
    anonymous = {mount.target for mount in mounts if mount.type == "volume" and not mount.source}
    uncovered = set(image_targets) - {mount.target for mount in mounts}
    return any(not _NO_DATA_TARGETS.fullmatch(target) for target in anonymous | uncovered)


def _keeps_own_data(project: Project, service: Service, host: Host) -> bool:
    written = (storage for storage in project.storage(service) if storage.is_written and host.is_own(storage))
    return not is_replicated(service.labels) and any(map(_may_hold_data, written))
