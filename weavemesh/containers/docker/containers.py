"""Maintains a table of Docker's containers from dockerd's event stream."""

import asyncio
import signal
from contextlib import aclosing
from typing import Final

from weavemesh.base.keyed_lock import KeyedLock
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.containers.docker import codes, engine_api
from weavemesh.containers.docker.driver import problem_of
from weavemesh.containers.docker.engine_api import Container, EngineError, ListedContainer
from weavemesh.mesh.directory.model import PROJECT_LABEL

RETRY_S: Final = 0.5
_LIFECYCLE_ACTIONS: Final = ("create", "start", "die", "destroy")
_ACTIONS: Final = (*_LIFECYCLE_ACTIONS, "kill", "pause", "unpause", "rename", "health_status", "connect", "disconnect")


class Containers:
    """A live view of Docker's containers, including containers that are not in the mesh."""

    def __init__(self) -> None:
        self.running: dict[str, Container] = {}
        """The running containers, by ID."""
        self.stopped: dict[str, Container] = {}
        """The stopped containers that belong to a Compose project, have a fixed address or are sidecars, by ID."""
        self._signals: dict[str, set[str]] = {}
        """The numbers of the signals that dockerd has sent to each running container, by ID."""
        self.is_current = False
        """True while the event stream is connected and the table is up to date."""
        self.changed = Notifier[()]("a change of Docker's containers")
        self.problems: tuple[Problem, ...] = ()
        self._lock = KeyedLock()

    async def run(self) -> None:
        """Follow dockerd's events until cancelled, reconnecting whenever the stream ends."""
        while True:
            try:
                await self._follow()
            except* EngineError as errors:
                self.problems = (outdated(errors.exceptions[0]),)
            except* OSError:
                # An unresponsive dockerd is already reported by `DockerNetwork`.
                self.problems = ()
            finally:
                self.is_current = False
            await asyncio.sleep(RETRY_S)

    def is_stopping(self, container: Container) -> bool:
        """Return whether the container has been sent a signal that stops it, as opposed to a reload signal."""
        own = (container.config.stop_signal or "").upper()
        ending = {signal.SIGTERM, signal.SIGKILL, getattr(signal, f"SIG{own.removeprefix('SIG')}", own)}
        return any(str(number) in self._signals.get(container.id, ()) for number in ending)

    async def _follow(self) -> None:
        async with asyncio.TaskGroup() as group, aclosing(engine_api.events("container", *_ACTIONS)) as events:
            async for event in events:
                if event is None:
                    await self._inspect_all()
                    continue
                if event.action == "kill":
                    self._signals.setdefault(event.subject, set()).add(event.signal)
                    self.changed.notify()
                elif event.action in _LIFECYCLE_ACTIONS:
                    self._signals.pop(event.subject, None)
                # Inspect in a separate task, because dockerd responds only once the container has finished starting.
                group.create_task(self._inspect(event.subject))

    async def _inspect_all(self) -> None:
        self.running, self.stopped, self._signals = {}, {}, {}
        for listed in await engine_api.containers(with_stopped=True):
            is_stopped = listed.state in ("created", "exited", "dead")
            if not is_stopped or _matters_when_stopped(listed):
                await self._inspect(listed.id)
        self.is_current, self.problems = True, ()
        self.changed.notify()

    async def _inspect(self, container_id: str) -> None:
        async with self._lock.take(container_id):
            container = await engine_api.inspect(container_id)
            self.running.pop(container_id, None)
            self.stopped.pop(container_id, None)
            if container and (container.state.pid or _matters_when_stopped(container)):
                (self.running if container.state.pid else self.stopped)[container_id] = container
        self.changed.notify()


def _matters_when_stopped(container: Container | ListedContainer) -> bool:
    return bool(PROJECT_LABEL in (container.labels or {}) or container.fixed_addresses or container.network_of)


def outdated(error: Exception) -> Problem:
    """Return the problem to report when `error` prevents the agent from tracking Docker's containers."""
    return problem_of(codes.DOCKER_PLUGIN_FAILED, "the names of Docker containers are not up to date", error)
