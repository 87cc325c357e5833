"""Retries the Docker containers that failed to start because of the mesh, if they have a restart policy.

dockerd restarts a container whose process exits, but never retries a failed start. A start fails while the agent is not
running or has no address for the container.
"""

import logging
import re
from contextlib import suppress
from typing import Final

from weavemesh.base import supervision
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.containers.docker import codes, engine_api
from weavemesh.containers.docker.engine_api import NETWORK, Container, EngineError, ask

RETRY_S: Final = 10.0
"""Minimum interval between retries of the Docker containers that failed to start because of the mesh."""

_OUR_FAILURE: Final = re.compile(
    rf'plugin "{NETWORK}"|{NETWORK}\.sock|(Ipam|Network)Driver\.|network \w+ not found|already exists in network'
)
"""Matches the start errors that the mesh can cause. dockerd keeps only the error message, and no error code."""


class Restarts:
    """Finds the Docker containers that failed to start because of the mesh, and retries them until they all run."""

    def __init__(self) -> None:
        self._reconciler = Reconciler(self._reconcile, interval_s=RETRY_S)
        self._needs_second_pass = False
        self.problems: tuple[Problem, ...] = ()
        """A problem for each container that still fails to start."""

    def wake(self) -> None:
        """Schedule a search for containers whose start has failed."""
        self._needs_second_pass = True
        self._reconciler.wake()

    async def run(self) -> None:
        """Retry the Docker containers that failed to start, until cancelled."""
        await self._reconciler.run()

    async def _reconcile(self) -> tuple[Problem, ...]:
        # Search for failed containers twice, because dockerd may not have recorded the failure yet at the first search.
        if self._needs_second_pass:
            self._needs_second_pass = False
            self._reconciler.wake()
        # Contain unexpected exceptions. They would also stop the server on the plugin socket, and would recur on every
        # retry.
        with supervision.contained("the restart of Docker containers"):
            try:
                self.problems = await _start_all()
            except OSError:
                # Retry without reporting a problem, because `DockerNetwork` reports an unresponsive dockerd.
                self.problems = ()
                self._reconciler.wake()
        return self.problems


async def _start_all() -> tuple[Problem, ...]:
    mesh_networks = {network.name for network in await engine_api.networks() if network.driver == NETWORK}
    failed = await _failed_containers(mesh_networks)
    problems = []
    # Start containers with a fixed `--ip` first, so that no other container takes their address.
    for container in sorted(failed, key=lambda container: not container.fixed_addresses):
        if not _OUR_FAILURE.search(container.state.error):
            continue
        try:
            await _start(container)
        except EngineError as error:
            problem = codes.CONTAINER_NOT_STARTED(
                f"the Docker container {container.name} does not start: {error}",
                remedy=f"it is tried again until you run `docker update --restart no {container.name}`",
                subject=container.name,
            )
            problems.append(problem)
            continue
        for sidecar in failed:
            if sidecar.host_config.network in (f"container:{container.id}", f"container:{container.name}"):
                with suppress(EngineError):
                    await _start(sidecar)
    return tuple(problems)


async def _failed_containers(networks: set[str]) -> list[Container]:
    """Return the exited containers that have a restart policy and whose last start failed.

    dockerd clears a container's error when a start succeeds.
    """
    stopped = [
        await engine_api.inspect(listed.id)
        for listed in await engine_api.containers(with_stopped=True)
        if listed.state == "exited"
        and (networks & listed.endpoints.keys() or listed.host_config.network.startswith("container:"))
    ]
    return [
        container
        for container in stopped
        if container and container.state.error and container.host_config.restart_policy.name not in ("", "no")
    ]


async def _start(container: Container) -> None:
    await ask("POST", f"/containers/{container.id}/start")
    log(logging.INFO, Event.CONTAINER_ATTACHED, container=container.name, reason="Docker had failed to restart it")
