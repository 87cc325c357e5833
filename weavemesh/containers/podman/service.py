"""The agent's service that keeps Podman's network, although Podman is pruned, or is installed later."""

import asyncio
import logging
from collections.abc import Iterable
from contextlib import closing, suppress
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Service
from weavemesh.containers.podman import installation
from weavemesh.linux.inotify import FileWatch

CHECK_INTERVAL_S: Final = 2.0
_STATUS_WAIT_S: Final = 0.5


class PodmanService(Service):
    def __init__(self) -> None:
        self._problem: Problem | None = None
        self._is_plugin_current = False
        self._reconciler = Reconciler(self._set_up, resync_s=CHECK_INTERVAL_S)

    async def run(self) -> None:
        with closing(FileWatch(self._reconciler.wake)) as self._watch:
            self._reconciler.wake()
            await self._reconciler.run()

    async def _set_up(self) -> None:
        try:
            network_file = await asyncio.to_thread(installation.set_up, updates_plugin=not self._is_plugin_current)
        except UserError as error:
            problem = installation.problem_of(error)
            if problem != self._problem:
                log(logging.WARNING, Event.CONTAINER_FAILED, reason=problem, code=problem.code)
            self._problem = problem
            return
        self._problem = None
        if network_file is not None:
            self._is_plugin_current = True
            self._watch.watch(network_file)

    async def serving(self) -> None:
        self._reconciler.wake()
        await self._reconciler.wait_attempted()

    async def problems(self) -> Iterable[Problem]:
        # `weavemesh up` or the service's unit may have just done what the agent cannot.
        if self._problem:
            self._reconciler.wake()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._reconciler.wait_attempted(), _STATUS_WAIT_S)
        return filter(None, [self._problem])
