"""The agent's service that sets up Podman's network at each start."""

import asyncio
import logging
import os
from collections.abc import Iterable

from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.service import Service
from weavemesh.containers.podman import installation


class PodmanService(Service):
    """A failure is no problem, because the host's Podman may have nothing to do with the mesh."""

    def __init__(self) -> None:
        self._failure: UserError | None = None
        self._has_tried = asyncio.Event()

    async def run(self) -> None:
        try:
            # In the sandbox of the systemd service, /usr is read-only, and the unit does this instead.
            if os.access("/usr/local", os.W_OK):
                await asyncio.to_thread(installation.set_up)
        except UserError as error:
            self._failure = error
            log(logging.WARNING, Event.CONTAINER_FAILED, reason=f"Podman's containers cannot join the mesh: {error}")
        finally:
            self._has_tried.set()

    async def serving(self) -> None:
        await self._has_tried.wait()

    def status_lines(self) -> Iterable[tuple[str, str]]:
        return [("Podman", f"its containers cannot join the mesh: {self._failure}")] if self._failure else ()
