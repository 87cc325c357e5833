"""Reattaches manually attached Docker containers when they restart, with the same address.

A restarted container has a new network namespace. Its address stays reserved until Docker removes the container, or
until `weavemesh detach` is run.
"""

import asyncio
import logging
import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from pathlib import Path

from weavemesh.base import supervision
from weavemesh.base.logs import Event, log
from weavemesh.containers.cni.frame import Answer, Call
from weavemesh.containers.cni.manual_attachment import Attachment, docker_attachment
from weavemesh.containers.docker import engine_api
from weavemesh.containers.docker.engine_api import Container
from weavemesh.containers.pods.model import WiringFailed, host_ifname
from weavemesh.containers.pods.service import PodService
from weavemesh.mesh.directory.model import usable_labels

RETRY_S = 5.0
"""Delay before reconnecting to dockerd's event stream."""


class Reattachment:
    """Follows the Docker containers that were connected with `weavemesh attach`.

    It reconnects such a container when it restarts, and releases its address when it is removed.
    """

    def __init__(self, pods: PodService, perform: Callable[[Call], Awaitable[Answer]]) -> None:
        """Track the containers in `pods`. `perform` executes the CNI calls that attach and detach them."""
        self._addresses, self._wiring, self._stopped = pods.addresses, pods.wiring, pods.stopped
        self._perform = perform
        self._following = asyncio.Lock()
        self._postponed: asyncio.Queue[str] = asyncio.Queue()
        """The IDs of the containers that have started while the lease of this ephemeral host was expired."""

    async def run(self) -> None:
        await supervision.supervise(self._follow_events, self._follow_postponed)

    async def _follow_postponed(self) -> None:
        while True:
            container_id = await self._postponed.get()
            await self._addresses.wait_for_lease()
            # If dockerd does not respond, `_follow_events` looks at all containers when it is back.
            with suppress(OSError, TimeoutError):
                async with self._following:
                    await self._follow(container_id)

    async def _follow_events(self) -> None:
        """Follow dockerd's events, reconnecting whenever the stream ends."""
        while True:
            with suppress(OSError, TimeoutError):
                async with aclosing(engine_api.events("container", "start", "die", "destroy")) as events:
                    async for event in events:
                        async with self._following:
                            await self._follow(None if event is None else event.subject)
            await asyncio.sleep(RETRY_S)

    async def _follow(self, container_id: str | None) -> None:
        """Update the attachments of one container, or of all containers if `container_id` is None.

        Raises OSError if dockerd does not respond.
        """
        for ident in self._addresses.idents():
            attachment = docker_attachment(ident)
            if attachment is None or container_id not in (None, attachment.container_id):
                continue
            container = await engine_api.inspect(attachment.container_id)
            self._stopped.pop(ident, None)
            if container is None:
                environment, config = attachment.call("DEL")
                await self._perform(Call(environment, config, None, None))
            elif container.netns is None:
                self._stopped[ident] = container.name
                self._addresses.hide(ident)
            elif container_id or self._addresses.is_usable(ident) or not _has_interface(ident):
                # A disconnected container that keeps running is left alone, because it may be bound to its address.
                await self._attach(attachment, container.netns, container)

    async def _attach(self, attachment: Attachment, netns: Path, container: Container) -> None:
        """Reattach a container unless its attachment is still intact. Failures are logged."""
        address = self._addresses.address_of(attachment.ident)
        if address is None:
            return
        if (entry := self._addresses.entry_of(attachment.ident)) is not None:
            # Its egress rules must apply on Docker's bridge, however long it waits for its address.
            self._addresses.restore(attachment.ident, entry)
        if self._addresses.is_expired:
            self._postponed.put_nowait(attachment.container_id)
            return
        try:
            netns_fd = os.open(netns, os.O_RDONLY | os.O_CLOEXEC)
        except OSError:
            # The container has just exited.
            return
        try:
            findings = await self._wiring.check(
                attachment.ident, netns_fd=netns_fd, ifname=attachment.ifname, address=address
            )
            if findings:
                published = self._addresses.entry_of(attachment.ident)
                label, labels = (published.display_name, published.labels) if published else (container.name, {})
                if published is None or not published.is_described:
                    labels = usable_labels(container.config.labels or {})
                environment, config = attachment.call("ADD", netns=str(netns), label=label, labels=labels)
                await self._perform(Call(environment, config, netns_fd, None))
        except WiringFailed as error:
            log(logging.WARNING, Event.CONTAINER_FAILED, container=attachment.ident, reason=error.reason)
        finally:
            os.close(netns_fd)


def _has_interface(ident: str) -> bool:
    return any(name == host_ifname(ident) for _, name in socket.if_nameindex())
