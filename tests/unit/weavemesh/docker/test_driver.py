"""When the agent asks dockerd for the names of containers, and when its network counts as ready."""

import asyncio
from unittest.mock import AsyncMock, Mock

from tests.toolkit.waiting import until
from weavemesh.docker import daemon, driver, engine_api
from weavemesh.docker.service import DockerService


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


def test_the_start_waits_until_dockerd_has_answered_about_the_network(monkeypatch):
    monkeypatch.setattr(daemon, "process_id", lambda: "1")

    async def main():
        asked, answer = asyncio.Event(), asyncio.Event()

        async def check(_):
            asked.set()
            await answer.wait()

        service = DockerService(Mock(), perform=None)
        await service.serving()  # without dockerd, it does not wait
        network = service._network = driver.DockerNetwork(AsyncMock(), Mock())
        service._has_docker = True
        monkeypatch.setattr(network, "_check", check)
        async with asyncio.TaskGroup() as group:
            serving = group.create_task(service.serving())
            running = group.create_task(network._keep_network())
            await asked.wait()
            assert not serving.done()
            answer.set()
            await serving
            running.cancel()

    asyncio.run(main())
