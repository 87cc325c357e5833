"""Makes a container that uses another one's network a member of it, as in a pod. This module does no I/O."""

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Final

from msgspec.structs import replace

from weavemesh.containers.description.facts import Facts
from weavemesh.containers.description.names import project_of

_OWN_PREFIX: Final = "weavemesh.io/"
_COMPOSE_PREFIXES: Final = "com.docker.compose.", "io.podman.compose."


def with_sidecars(containers: Collection[Facts]) -> list[Facts]:
    """Return the containers, each with the labels of those that share its network among its `member_labels`."""
    by_key = {key: container for container in containers for key in (container.name, container.id)}
    members = defaultdict(list)
    for sidecar in sorted((each for each in containers if each.network_of), key=lambda each: each.id):
        owner, seen = sidecar, set[str]()
        while owner.network_of in by_key and owner.id not in seen:
            seen.add(owner.id)
            owner = by_key[owner.network_of]
        members[owner.id].append(_labels(sidecar, owner))
    return [
        replace(container, member_labels=(*container.member_labels, *members[container.id]))
        if container.id in members
        else container
        for container in containers
    ]


def _labels(sidecar: Facts, owner: Facts) -> Mapping[str, str]:
    """Leave out the labels that would put the owner into another Compose project or network, or change its settings."""
    ignored = (_OWN_PREFIX, *(() if project_of(sidecar) == project_of(owner) else _COMPOSE_PREFIXES))
    return {key: value for key, value in sidecar.labels.items() if not key.startswith(ignored)}
