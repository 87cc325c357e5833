"""When the agent asks dockerd for the names of containers."""

import asyncio
from unittest.mock import AsyncMock, Mock

from tests.toolkit.waiting import until
from weavemesh.docker import driver, engine_api


def test_name_of_a_slowly_starting_container_is_asked_for_again_soon(monkeypatch):
    monkeypatch.setattr(driver, "LOOK_INTERVAL_S", 3600)
    monkeypatch.setattr(driver, "JOIN_S", 0.001)
    monkeypatch.setattr(engine_api, "containers", AsyncMock(return_value=[]))

    async def main():
        plugin = AsyncMock(has_unnamed=True, joined=asyncio.Event())
        async with asyncio.TaskGroup() as group:
            running = group.create_task(driver.DockerNetwork(plugin, Mock())._keep_containers())
            await until(lambda: plugin.set_names.await_count)
            plugin.joined.set()
            await until(lambda: plugin.set_names.await_count > 3)
            running.cancel()

    asyncio.run(main())
