"""Reports the facts about Docker's containers, from which `containers.description` describes them."""

import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress

from msgspec.structs import replace

from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.containers.cni.manual_attachment import docker_attachment
from weavemesh.containers.description.disconnected import Disconnected
from weavemesh.containers.description.facts import Facts
from weavemesh.containers.description.publish import publish
from weavemesh.containers.docker import codes, engine_api
from weavemesh.containers.docker.containers import Containers, outdated
from weavemesh.containers.docker.engine_api import GATEWAY_BRIDGE, NETWORK, PROGRAM, Container, Network
from weavemesh.containers.docker.facts import facts_of
from weavemesh.containers.pods.model import DOCKER_IDENT, WiringFailed
from weavemesh.containers.pods.service import PodService
from weavemesh.mesh.control.address_pool import NotDurable
from weavemesh.mesh.directory.model import PROJECT_LABEL, Description
from weavemesh.mesh.directory.service import Directory


class Publisher:
    """Publishes the details of this host's Docker containers in the directory.

    It covers containers that use the weavemesh network driver or were connected with `weavemesh attach`.
    """

    def __init__(self, containers: Containers, *, pods: PodService, directory: Directory) -> None:
        self._containers, self._pods, self._directory = containers, pods, directory
        self._joined_at: dict[str, float] = {}
        """Maps each container's ident to the Unix time at which it joined the mesh. An entry is removed once the time
        has been published in the directory.
        """
        self.facts: Collection[Facts] = ()
        """What was last reported."""
        self.disconnected = Disconnected(
            lambda names: f"run `docker restart {names}`", follows=[codes.DOCKER_PLUGIN_FAILED]
        )
        self._idents: set[str] = set()
        self._listed: set[str] = set()
        """The idents that have existed throughout the current pass. A restarted container can get the same ident."""
        self._reconciler = Reconciler(self._reconcile)
        containers.changed.watch(self._reconciler.wake)
        directory.own_changed.watch(self._on_pods_changed)

    @property
    def problems(self) -> tuple[Problem, ...]:
        """The problems that prevent the directory from being updated."""
        return self._reconciler.problems

    async def run(self) -> None:
        """Keep the directory in sync with this host's Docker containers until cancelled."""
        await self._reconciler.run()

    def note_join(self, ident: str) -> None:
        """Record the current time as the moment at which the container `ident` joined the network."""
        self._joined_at[ident] = time.time()

    def _on_pods_changed(self) -> None:
        before, self._idents = self._idents, set(self._directory.pods_and_lost())
        self._listed &= self._idents
        for ident in before - self._idents:
            self._joined_at.pop(ident, None)
        if self._idents != before:
            self._reconciler.wake()

    async def _reconcile(self) -> Iterable[Problem]:
        try:
            if self._containers.is_current:
                await self._publish(dict(self._containers.running))
                await self._directory.durable()
        except (OSError, WiringFailed, NotDurable) as error:
            return (outdated(error),)
        return ()

    async def _publish(self, running: Mapping[str, Container]) -> None:
        self._listed = set(self._directory.pods_and_lost())
        members = await self._members(running)
        containers = [*self._containers.stopped.values(), *running.values()]
        is_needed = members or any(PROJECT_LABEL in each.labels or NETWORK in each.endpoints for each in containers)
        networks = await _networks(members.values()) if is_needed else {}
        facts = {container.id: facts_of(container, networks) for container in containers}
        for ident, pod in self._directory.pods_and_lost().items():
            if ident not in self._listed:
                # Skip a pod that was added after the running containers were listed.
                continue
            if container := members.get(ident):
                known = facts[container.id]
                facts[container.id] = replace(
                    known,
                    idents=(*known.idents, ident),
                    state="stopping" if self._containers.is_stopping(container) else known.state,
                    joined_at=self._joined_at.pop(ident, known.joined_at),
                )
            elif pod.description and pod.description.program == PROGRAM:
                # The container has exited. Clear its description, because Docker may reuse its bridge addresses.
                self._directory.set_description(ident, Description(pod.description.id, PROGRAM, has_resolver=True))
        self.facts = facts.values()
        publish(self._directory, PROGRAM, self.facts)
        self.disconnected.update(self.facts)

    async def _members(self, running: Mapping[str, Container]) -> dict[str, Container]:
        """Return a map from ident to container for the running Docker containers that are in the mesh.

        Also store each container's name in the alias of its host-side veth, which labels the pod interface.
        """
        by_addresses = {
            (endpoint.get("IPAddress"), str(endpoint.get("MacAddress")).lower()): container
            for container in running.values()
            for endpoint in container.endpoints.values()
        }
        attachments = filter(None, map(docker_attachment, self._directory.pods_and_lost()))
        members = {
            attachment.ident: running[attachment.container_id]
            for attachment in attachments
            if attachment.container_id in running
        }
        for ident, link in (await self._pods.links()).items():
            if ident.startswith(DOCKER_IDENT) and (container := by_addresses.get((str(link.ipv4), link.mac or ""))):
                members[ident] = container
                if link.label != container.name:
                    # Ignore a failure to label the interface, which happens if the container has just exited.
                    with suppress(WiringFailed):
                        await self._pods.wiring.set_label(ident, container.name)
        return members


async def _networks(containers: Iterable[Container]) -> dict[str, Network]:
    """Return the Docker networks that use the weavemesh driver or that any of `containers` is connected to, by name.

    Only the bridge networks in the result list their connected containers.
    """
    names = {GATEWAY_BRIDGE, *(name for container in containers for name in container.endpoints)}
    networks = {
        network.name: network
        for network in await engine_api.networks()
        if network.name in names or network.driver == NETWORK
    }
    for name, network in networks.items():
        if network.driver == "bridge":
            networks[name] = await engine_api.network(network.id) or network
    return networks
