"""The agent's service that keeps Podman's network, although Podman is pruned, or is installed later."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, suppress

import msgspec

from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.containers.podman import installation, network_keeper, queries


class PodmanService(Service):
    def __init__(self) -> None:
        self._problem: Problem | None = None
        self._has_tried = asyncio.Event()

    async def run(self) -> None:
        while True:
            try:
                if await asyncio.to_thread(installation.is_supported):
                    await self._keep_network()
                else:
                    self._report(None)
            except UserError as error:
                self._report(installation.problem_of(error))
            await asyncio.sleep(network_keeper.CHECK_INTERVAL_S)

    async def _keep_network(self) -> None:
        if queries.is_sandboxed():
            with suppress(queries.QueryFailed):
                await self._follow(queries.lines(network_keeper.QUERY))
        # Without the server, a sandboxed agent can still report what is missing. It then tries the server again.
        await self._follow(network_keeper.keep(), is_once=queries.is_sandboxed())

    async def _follow(self, outcomes: AsyncGenerator[bytes, None], *, is_once: bool = False) -> None:
        async with aclosing(outcomes):
            async for outcome in outcomes:
                self._report(msgspec.json.decode(outcome, type=Problem | None))
                if is_once:
                    return

    def _report(self, problem: Problem | None) -> None:
        if problem and problem != self._problem:
            log(logging.WARNING, Event.CONTAINER_FAILED, reason=problem, code=problem.code)
        self._problem = problem
        self._has_tried.set()

    async def serving(self) -> None:
        await self._has_tried.wait()

    async def problems(self) -> Iterable[Problem]:
        return filter(None, [self._problem])
