"""Keeps Compose from starting a project outside the mesh when it does not read the project's override.

`docker compose -f FILE` skips the override, so only Docker's own state can stop it. A *placeholder* is an empty
`--config-only` network under the name of a bridge that the override has replaced. No container can start in it, and
neither `docker compose down` nor `docker system prune` removes it. Compose 2 stops before it changes anything, and
quotes the label that it did not expect, so that label holds the remedy.

A bridge cannot be removed while it is in use. Its placeholder then waits under another name, and the agent moves it
into place once the project's containers have left the bridge.

Most coroutines raise EngineError if dockerd rejects a request, and OSError if it is unreachable.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

from weavemesh.base.formatting import abridged
from weavemesh.containers.docker import engine_api
from weavemesh.containers.docker.engine_api import Container, EngineError, Network, ask
from weavemesh.mesh.directory.model import PROJECT_LABEL, SERVICES_LABEL

_OWNER_LABEL: Final = "weavemesh.io/placeholder"
"""Holds the project's name. Compose's own label for that would let `docker compose down` remove the placeholder."""
_QUOTED_LABEL: Final = "com.docker.compose.network"
_WAITING: Final = ".weavemesh-next"
"""The ending of a placeholder's name while the bridge still exists."""


def is_placeholder(network: Network) -> bool:
    return _OWNER_LABEL in _labels(network)


def removal_command(project: str | None = None) -> str:
    """Return the command that removes the placeholders of a project, or of all projects."""
    label = f"{_OWNER_LABEL}={project}" if project else _OWNER_LABEL
    return f"docker network rm $(docker network ls -qf label={label})"


async def place(project: str, names: Collection[str], *, override: str) -> None:
    """Give a project placeholders with exactly these names. `override` is the path of its override file."""
    remedy = (
        f"this project runs in the mesh, so add `-f {override}` after its other files; "
        f"to leave the mesh, run `docker network rm {' '.join(sorted(names))}`"
    )
    labels = {_OWNER_LABEL: project, _QUOTED_LABEL: remedy}
    networks = {}
    for network in await engine_api.networks():
        is_current = network.name in names and _labels(network) == labels
        if _labels(network).get(_OWNER_LABEL) == project and not is_current:
            await _remove(network)
        else:
            networks[network.name] = network
    for name in names:
        if name not in networks:
            await _create(name, labels)
        elif _labels(networks[name]).get(PROJECT_LABEL) == project:
            try:
                await _remove(networks[name])
            except EngineError:
                # Containers still run in the bridge.
                await _create(name + _WAITING, labels)
            else:
                await _create(name, labels)


async def move_into_place(
    networks: Mapping[str, Network], *, running: Collection[Container], stopped: Collection[Container]
) -> None:
    """Let each waiting placeholder take the name of its bridge, if the containers have left that."""
    for waiting in networks.values():
        if not (is_placeholder(waiting) and waiting.name.endswith(_WAITING)):
            continue
        name, project = waiting.name.removesuffix(_WAITING), _labels(waiting)[_OWNER_LABEL]
        has_moved = any(
            SERVICES_LABEL in other.labels and other.labels.get(PROJECT_LABEL) == project for other in running
        )
        # Until the project has moved into the mesh, a stopped container may only be restarting.
        users = running if has_moved else (*running, *stopped)
        if any(name in container.endpoints for container in users):
            continue
        # Somebody may be using or changing the bridge just now. The next change of a container leads here again.
        with suppress(EngineError):
            bridge = networks.get(name)
            if bridge and _labels(bridge).get(PROJECT_LABEL) == project:
                await _remove(bridge)
            if not (bridge and is_placeholder(bridge)):
                await _create(name, _labels(waiting))
            await _remove(waiting)


async def exist() -> bool:
    """Return whether any project has a placeholder. A dockerd that does not answer has none."""
    with suppress(OSError):
        return any(map(is_placeholder, await engine_api.networks()))
    return False


async def remove_all() -> list[str]:
    """Remove the placeholders of all projects, and return messages that say what was done."""
    found = [network for network in await engine_api.networks() if is_placeholder(network)]
    for network in found:
        await _remove(network)
    return [f"removed the Docker network {network.name}" for network in found]


def notes(stopped: Iterable[Container], networks: Mapping[str, Network]) -> Iterator[str]:
    """Yield a note for each project that a placeholder has stopped. Compose 5 shows only Docker's error for that."""
    refused: dict[str, list[str]] = {}
    for container in stopped:
        owners = (_labels(networks[name]).get(_OWNER_LABEL) for name in container.endpoints if name in networks)
        if project := next(filter(None, owners), None):
            refused.setdefault(project, []).append(container.name)
    for project, names in sorted(refused.items()):
        yield (
            f"{abridged(sorted(names), at_most=3)} cannot start without the override of the Compose project {project}; "
            "run `docker compose up` without -f, or with the override as the last one, and remove the containers of "
            f"other hosts' services; to leave the mesh instead, run `{removal_command(project)}`"
        )


def _labels(network: Network) -> Mapping[str, str]:
    return network.labels or {}


async def _create(name: str, labels: Mapping[str, str]) -> None:
    await ask("POST", "/networks/create", {"Name": name, "CheckDuplicate": True, "ConfigOnly": True, "Labels": labels})


async def _remove(network: Network) -> None:
    await ask("DELETE", f"/networks/{network.id}")
