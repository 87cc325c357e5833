"""Maintains a table of Podman's containers.

Podman's events alone are not enough: they can be turned off, the journal can drop them, and none marks the beginning
of `podman stop`. So the table follows `podman ps`, and inspects the containers that have changed. An event, a write
to Podman's database or a timer only says when to look.
"""

import asyncio
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import aclosing, suppress
from itertools import count
from pathlib import Path
from typing import Final

import msgspec

from weavemesh.base import supervision
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.containers.cni.installation import NAME
from weavemesh.containers.description.facts import Facts
from weavemesh.containers.description.names import project_of
from weavemesh.containers.podman import codes, queries
from weavemesh.containers.podman.model import Config, Container, Event, ListedContainer, Pod

POLL_S: Final = 1.0
POLL_S_MAX: Final = 10.0
POLL_FACTOR: Final = 20
"""Polling pauses for this multiple of the time that it takes, so that a busy Podman costs at most 5 % of a core."""
RESYNC_S: Final = 30.0
RESYNC_WITHOUT_EVENTS_S: Final = 2.0
"""Podman does not write the result of a health check to its database."""
EVENTS_RETRY_S: Final = 30.0
_INTERVAL_S: Final = 0.05
_DATABASES: Final = "db.sql", "libpod/bolt_state.db"
"""Podman's database in its storage directory, for each backend. Only the time of the last write is read."""


class Containers:
    """A live view of the containers that can matter to the mesh: those in it, beside it, in a project or in a pod."""

    def __init__(self, in_mesh: Callable[[], Collection[str]]) -> None:
        """`in_mesh` returns the IDs of the containers that have an address of the mesh, and may be Podman's."""
        self._in_mesh = in_mesh
        self.by_id: dict[str, Container] = {}
        """The running and the stopped containers."""
        self.pod_labels: dict[str, Mapping[str, str]] = {}
        self.incomplete: set[str] = set()
        """The IDs of the containers that have just started, and whose project or pod has not been listed since."""
        self.is_current = False
        self.listed_at = 0.0
        """The Unix time at which the last successful listing began."""
        self.failed_at: float | None = None
        """When the queries began to fail, in monotonic time."""
        self.changed = Notifier[()]("a change of Podman's containers")
        self._sequence = count(1)
        self._read_at: dict[str, int] = {}
        """The number in `_sequence` at which each container was last read. Queries overlap, and the later one wins."""
        self._has_events = False
        self._is_due = False
        self._synced_at, self._took_s = 0.0, 0.0
        self._databases: list[Path] = []
        self._written: list[int] = []
        self._reconciler = Reconciler(self._reconcile, interval_s=_INTERVAL_S, pause_s_max=POLL_S)

    @property
    def problems(self) -> tuple[Problem, ...]:
        return self._reconciler.problems if self._is_used() else ()

    async def run(self) -> None:
        """Follow the containers until cancelled."""
        await supervision.supervise(self._reconciler.run, self._poll, self._follow_events)

    def refresh(self) -> None:
        self._reconciler.wake()

    async def add(self, container_id: str) -> bool:
        """Read a container that is joining the mesh, and return whether Podman has it. Raises QueryFailed."""
        began = next(self._sequence)
        found = await queries.ask(list[Container], "inspect", container_id)
        for container in found:
            self._store(container.id, container, read_at=began)
            if container.pod or _has_project(container.labels) or not self.is_current:
                self.incomplete.add(container.id)
                self._reconciler.wake()
                self._reconciler.hurry()
        self.changed.notify()
        return bool(found)

    def _is_used(self) -> bool:
        return bool(self._in_mesh()) or any(NAME in container.aliases for container in self.by_id.values())

    def _store(self, container_id: str, container: Container | None, *, read_at: int) -> None:
        if read_at >= self._read_at.get(container_id, 0):
            self._read_at[container_id] = read_at
            if container is None:
                self.by_id.pop(container_id, None)
            else:
                self.by_id[container_id] = container

    async def _reconcile(self) -> Iterable[Problem]:
        began, listed_at = time.monotonic(), time.time()
        self._is_due, self._written = False, self._database_times()
        try:
            await self._sync()
        except queries.QueryFailed as error:
            self.is_current, self.failed_at = False, self.failed_at or began
            # A broken Podman that has nothing to do with the mesh is not asked again.
            return (_not_followed(error),) if self._is_used() else ()
        else:
            self.is_current, self.failed_at, self.listed_at = True, None, listed_at
            return ()
        finally:
            self._synced_at = time.monotonic()
            self._took_s = self._synced_at - began
            self.changed.notify()

    async def _sync(self) -> None:
        began, completed = next(self._sequence), set(self.incomplete)
        listed = self._relevant(await queries.ask(list[ListedContainer], "list"))
        changed = [row.id for row in listed if row.id not in self.by_id or not row.matches(self.by_id[row.id])]
        found = await queries.ask(list[Container], "inspect", *changed) if changed else []
        if {row.pod for row in listed} - {"", *self.pod_labels}:
            self.pod_labels = {pod.id: pod.labels or {} for pod in await queries.ask(list[Pod], "pods")}
        running = {row.id for row in listed if row.pid}
        for container in found:
            self._store(container.id, container, read_at=began)
            # A pod that has started since the list was made may have more containers than it shows.
            if container.is_infra and container.state.pid and container.id not in running:
                self.incomplete.add(container.id)
                completed.discard(container.id)
                self._reconciler.wake()
        for container_id in self.by_id.keys() - {row.id for row in listed}:
            self._store(container_id, None, read_at=began)
        self._read_at = {key: read_at for key, read_at in self._read_at.items() if read_at >= began}
        # A client may look up a service that has just started, as soon as the client itself is described.
        self.incomplete -= completed | {row.id for row in listed if row.pid and not row.pod}

    def _relevant(self, listed: list[ListedContainer]) -> list[ListedContainer]:
        in_mesh = self._in_mesh()
        networks = {NAME, *(name for row in listed if row.id in in_mesh for name in row.networks or ())}
        return [
            row
            for row in listed
            if row.id in in_mesh or row.pod or _has_project(row.labels or {}) or _may_be_beside(row, networks)
        ]

    async def _poll(self) -> None:
        await self.changed.wait_until(lambda: self.is_current)
        with suppress(queries.QueryFailed):
            storage = await queries.ask(str, "storage")
            self._databases = [Path(storage, name) for name in _DATABASES]
        while True:
            await asyncio.sleep(min(max(POLL_S, POLL_FACTOR * self._took_s), POLL_S_MAX))
            resync_s = RESYNC_S if self._has_events else RESYNC_WITHOUT_EVENTS_S
            is_due = self._is_due or (time.monotonic() > self._synced_at + resync_s and self._is_used())
            if is_due or self._written != self._database_times():
                self._reconciler.wake()
                await self._reconciler.wait_attempted()

    def _database_times(self) -> list[int]:
        times = []
        for database in self._databases:
            with suppress(OSError):
                times.append(database.stat().st_mtime_ns)
        return times

    async def _follow_events(self) -> None:
        while True:
            await self.changed.wait_until(lambda: self.is_current and self._is_used())
            async with asyncio.TaskGroup() as group:
                reading = group.create_task(self._read_events())
                await self.changed.wait_until(lambda: not self._is_used())
                reading.cancel()

    async def _read_events(self) -> None:
        while True:
            self._has_events = True
            with suppress(queries.QueryFailed):
                async with aclosing(queries.lines("events")) as lines:
                    async for line in lines:
                        with suppress(msgspec.DecodeError, UnicodeError):
                            self._on_event(msgspec.json.decode(line, type=Event))
            self._has_events = False
            await asyncio.sleep(EVENTS_RETRY_S)

    def _on_event(self, event: Event) -> None:
        known = self.by_id.get(event.id)
        if event.status == "create" and event.pod and known is None:
            # `inspect` would wait until the container runs, but its pod needs its labels before that.
            self._store(
                event.id, Container(event.id, Config(event.labels), pod=event.pod), read_at=next(self._sequence)
            )
            self.changed.notify()
        elif event.status == "remove" and known is not None:
            self._store(event.id, None, read_at=next(self._sequence))
            self.changed.notify()
        if event.status == "health_status" and (known is None or known.health == event.health_status):
            return
        if event.status == "start" and event.labels and known is None and event.id not in self._in_mesh():
            # This may be a sidecar, for which Podman calls no plugin.
            self._reconciler.wake()
        elif known is None or event.status in ("create", "start", "died", "remove"):
            # The plugin reports starts and stops itself, and a query would only compete with them.
            self._is_due = True
        else:
            self._reconciler.wake()


def _may_be_beside(row: ListedContainer, networks: set[str]) -> bool:
    """`podman ps` lists no network for a sidecar, and does not say whose it uses. Only its labels matter."""
    return not networks.isdisjoint(row.networks) if row.networks else bool(row.labels)


def _has_project(labels: Mapping[str, str]) -> bool:
    return bool(project_of(Facts(id="", name="", labels=labels)))


def _not_followed(error: queries.QueryFailed) -> Problem:
    is_podmans_fault = not isinstance(error, queries.NotServed)
    restart = "run `systemctl restart weavemesh`; if that does not help, replace the outdated unit as the help says"
    return codes.PODMAN_NOT_FOLLOWED(
        f"Podman cannot be asked, so the names and labels of its containers and pods may be outdated: {error}",
        remedy="check `podman ps --all`" if is_podmans_fault else restart,
    )
