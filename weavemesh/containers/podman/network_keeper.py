"""Keeps Podman's network and plugin in place. For an agent in a sandbox, `query_server` runs this."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import closing, suppress
from typing import Final

import msgspec

from weavemesh.base.errors import UserError
from weavemesh.containers.podman import installation
from weavemesh.linux.inotify import FileWatch

QUERY: Final = "keep-network"
CHECK_INTERVAL_S: Final = 2.0


async def keep() -> AsyncGenerator[bytes, None]:
    """Set up the network now, after each removal and periodically. Each time, yield the problem or `null` as JSON."""
    changed, is_plugin_current = asyncio.Event(), False
    with closing(FileWatch(changed.set)) as watch:
        while True:
            changed.clear()
            problem = None
            try:
                if network_file := await asyncio.to_thread(installation.set_up, updates_plugin=not is_plugin_current):
                    is_plugin_current = True
                    watch.watch(network_file)
            except UserError as error:
                problem = installation.problem_of(error)
            yield msgspec.json.encode(problem)
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_INTERVAL_S):
                    await changed.wait()
