"""Publishes the descriptions of the mesh's Podman containers in the directory, and keeps them up to date."""

import asyncio
import shutil
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Final

from weavemesh.base import grace, supervision
from weavemesh.base.formatting import abridged
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Service
from weavemesh.containers.cni import manual_attachment
from weavemesh.containers.cni.installation import NAME
from weavemesh.containers.description import own_data
from weavemesh.containers.description.disconnected import Disconnected
from weavemesh.containers.description.facts import Facts, Network, State
from weavemesh.containers.description.publish import publish
from weavemesh.containers.podman import codes, installation, queries
from weavemesh.containers.podman.containers import Containers
from weavemesh.containers.podman.model import Container
from weavemesh.containers.podman.network_keeper import CHECK_INTERVAL_S
from weavemesh.containers.pods.model import IPAM_PREFIX, WiringFailed
from weavemesh.containers.pods.wiring import PodWiring
from weavemesh.mesh.control.address_pool import NotDurable
from weavemesh.mesh.directory.model import Description
from weavemesh.mesh.directory.service import Directory

PROGRAM: Final = "podman"
INSPECT_S: Final = 5.0
"""How long a DESCRIBE call waits for Podman. Waiting calls must not use up the slots that ADD calls need."""
_DEFAULT_BRIDGE: Final = "podman"
"""Podman's default network, which has no DNS server."""
_STATES: Final[Mapping[str, State]] = {"running": "running", "paused": "paused", "stopping": "stopping"}


class PodmanPublisher(Service):
    """Follows the containers of the host's default Podman. The plugin describes those of any other Podman itself."""

    def __init__(self, directory: Directory, *, wiring: PodWiring) -> None:
        self._directory, self._wiring = directory, wiring
        self._containers = Containers(self._idents)
        self._disconnected = Disconnected(
            lambda names: f"run `podman network reload {names}`", follows=[codes.PODMAN_NETWORK_FAILED]
        )
        self._reconciler = Reconciler(self._reconcile)
        self._containers.changed.watch(self._reconciler.wake)

    async def run(self) -> None:
        await supervision.supervise(self._begin, self._containers.run, self._reconciler.run)

    async def _begin(self) -> None:
        """Leave Podman alone until it can have containers in the mesh."""
        while not ((self._idents() or (installation.PLUGINS / NAME).exists()) and shutil.which(PROGRAM)):  # noqa: ASYNC110
            await asyncio.sleep(CHECK_INTERVAL_S)
        self._containers.refresh()

    def _idents(self) -> dict[str, list[str]]:
        """Return the idents of each container that may be Podman's. The engine is unknown after a loss of state."""
        idents = defaultdict(list)
        for ident, pod in self._directory.pods_and_lost().items():
            network, _, rest = ident.partition("/")
            container_id = rest.partition("/")[0]
            is_podmans = pod.description.program == PROGRAM if pod.description else pod.is_recovered
            if (
                is_podmans
                and network not in manual_attachment.NETWORKS
                and queries.CONTAINER_ID.fullmatch(container_id)
            ):
                idents[container_id].append(ident)
        return dict(idents)

    async def inspect(self, container_id: str) -> bool:
        """Begin to follow a starting container. Return False if Podman does not have it, or does not answer."""
        with suppress(queries.QueryFailed, TimeoutError):
            async with asyncio.timeout(INSPECT_S):
                if await self._containers.add(container_id):
                    return True
        self._containers.refresh()
        return False

    def follows(self, container_id: str) -> bool:
        """Return whether the container's description is kept up to date."""
        return self._containers.is_current and container_id in self._containers.by_id

    async def _reconcile(self) -> None:
        if not self._containers.is_current:
            self._disconnected.update(())
            return
        before, containers = dict(self._directory.pods_and_lost()), list(self._all_facts())
        publish(self._directory, PROGRAM, containers, is_complete=True)
        # The facts leave out an ident that cannot be described yet.
        connected = {ident.partition("/")[2].partition("/")[0] for ident in before}
        self._disconnected.update(container for container in containers if container.id not in connected)
        for ident, pod in list(self._directory.pods_and_lost().items()):
            if ident in before and pod.name != before[ident].name:
                # This fails if the container has just exited.
                with suppress(WiringFailed):
                    await self._wiring.set_label(ident, pod.name)
        # The directory reports a failure, and tries again.
        with suppress(NotDurable):
            await self._directory.durable()

    def _all_facts(self) -> Iterator[Facts]:
        table, idents, pods = self._containers, self._idents(), self._directory.pods_and_lost()
        mesh_networks = _mesh_networks(idents)
        members = defaultdict(list)
        for container in table.by_id.values():
            members[container.pod].append(container)
        for container in table.by_id.values():
            own = idents.get(container.id, ())
            if container.id in table.incomplete or (container.pod and container.pod not in table.pod_labels):
                own = ()
            elif not container.state.pid:
                # If the container is starting, this is how it was before.
                own = [ident for ident in own if pods[ident].is_described]
            sharing = members[container.pod] if container.is_infra else ()
            pod_labels = table.pod_labels.get(container.pod, {})
            yield self._facts(container, own, pod_labels=pod_labels, members=sharing, mesh_networks=mesh_networks)

    def _facts(
        self,
        container: Container,
        idents: Sequence[str],
        *,
        pod_labels: Mapping[str, str],
        members: Sequence[Container],
        mesh_networks: set[str],
    ) -> Facts:
        """`members` are the containers that share the network of `container`."""
        entry = self._directory.own(idents[0]) if idents else None
        # What the runtime has sent with the ADD is only in the entry. For a pod, leave out its containers' labels.
        label_sets = entry.description.label_sets if entry and entry.description else ()
        earlier = next(iter(label_sets), entry.labels if entry else {})
        healths = {container.health, *(member.health for member in members)}
        return Facts(
            id=container.id,
            # A pod keeps the name under which it has joined.
            name=entry.name if entry and container.is_infra else container.name,
            idents=tuple(idents),
            labels={**pod_labels, **container.labels, **earlier},
            member_labels=tuple(member.labels for member in members),
            network_of="" if self._is_infra(container.network_of) else container.network_of,
            hostname=container.config.hostname,
            state=_STATES.get(container.state.status, "stopped"),
            health=next((health for health in ("unhealthy", "starting") if health in healths), container.health),
            networks=tuple(
                Network(
                    name=name,
                    is_mesh=name in mesh_networks,
                    aliases=tuple(aliases),
                    resolves_names=name not in (*mesh_networks, _DEFAULT_BRIDGE),
                )
                for name, aliases in container.aliases.items()
            ),
            written=container.written,
            search=tuple(container.host_config.dns_search or ()),
            dns_options=tuple(container.host_config.dns_options or ()),
        )

    def _is_infra(self, container_id: str) -> bool:
        return container_id in self._containers.by_id and self._containers.by_id[container_id].is_infra

    def _described(self) -> dict[str, Description]:
        """Return the descriptions of the containers that are known to be Podman's, by name."""
        pods = self._directory.pods().values()
        described = ((pod.description, pod) for pod in pods if pod.description and pod.is_described)
        return {pod.name: description for description, pod in described if description.program == PROGRAM}

    def status_lines(self) -> Iterable[tuple[str, str]]:
        if self._containers.is_current:
            yield from (("Note", note) for note in own_data.notes(self._all_facts(), self._directory))
        elif shutil.which(PROGRAM):
            return
        # The plugin describes a new container itself if Podman is slow, and the list may be older than that.
        listed_at = self._containers.listed_at or inf
        older = ((name, each.id) for name, each in self._described().items() if each.joined_at < listed_at)
        if names := sorted(name for name, key in older if not self.follows(key)):
            effect = f"so {'its' if len(names) == 1 else 'their'} names do not follow renames, pauses and health checks"
            yield "Note", f"the agent's `podman ps` does not list {abridged(names, at_most=3)}, {effect}"

    async def problems(self) -> Iterable[grace.Finding]:
        if self._containers.failed_at is None or not self._described() or not shutil.which(PROGRAM):
            return self._disconnected.conditions()
        duration_s = time.monotonic() - self._containers.failed_at
        return [
            grace.lasting(problem, code=codes.PODMAN_NOT_FOLLOWED, duration_s=duration_s)
            for problem in self._containers.problems
        ]


def _mesh_networks(idents: Mapping[str, Sequence[str]]) -> set[str]:
    """Return the names of Podman's networks that use the plugin, as far as the containers' idents tell."""
    return {NAME, *(ident.partition("/")[0].removeprefix(IPAM_PREFIX) for own in idents.values() for ident in own)}
