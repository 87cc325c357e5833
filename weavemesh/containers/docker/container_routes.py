"""Adds routes in Docker containers for the external IPv6 networks that are reached through the mesh. The containers'
default route covers only IPv4.
"""

import asyncio
import logging
from collections.abc import Collection
from functools import partial
from ipaddress import IPv6Address
from pathlib import Path

from weavemesh.base.logs import Event, log
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.types import IPNetwork
from weavemesh.containers.docker.containers import Containers
from weavemesh.containers.pods.routed_networks import set_routes
from weavemesh.linux.netns import visit
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.peers.routes import RouteTable


class ContainerRoutes:
    """Maintains the containers' routes to external IPv6 networks. Containers that are not on a Docker bridge, such as
    those in an internal network, are skipped.
    """

    def __init__(self, containers: Containers, *, directory: Directory, routes: RouteTable) -> None:
        self._containers, self._directory, self._routes = containers, directory, routes
        self._applied: dict[tuple[Path, IPv6Address], set[IPNetwork]] = {}
        self._reconciler = Reconciler(self._reconcile)
        for notifier in (containers.changed, directory.own_changed, routes.changed):
            notifier.watch(self._reconciler.wake)

    async def run(self) -> None:
        """Keep the containers' routes up to date until cancelled."""
        await self._reconciler.run()

    async def _reconcile(self) -> None:
        networks: set[IPNetwork] = {route.network for route in self._routes if route.network.version == 6}
        before, self._applied = self._applied, {}
        for pod in self._directory.pods().values():
            container = (
                self._containers.running.get(pod.description.id)
                if pod.description and pod.description.bridged
                else None
            )
            address = self._directory.addresses(pod)[-1]
            if container and (netns := container.netns) and isinstance(address, IPv6Address):
                self._applied[netns, address] = networks
                if networks != before.get((netns, address), set()):
                    await asyncio.to_thread(_apply, netns, networks, address)


def _apply(netns: Path, networks: Collection[IPNetwork], address: IPv6Address) -> None:
    try:
        with netns.open("rb") as file:
            visit(file.fileno(), partial(set_routes, networks, address=address))
    except OSError as error:
        log(logging.WARNING, Event.CONTAINER_FAILED, container=address, reason=f"it lacks its IPv6 routes: {error}")
