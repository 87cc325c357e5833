"""When the Docker network counts as ready."""

import asyncio
from unittest.mock import AsyncMock, Mock

from tests.unit.weavemesh.fake_kernel import FakeKernel
from weavemesh.containers.docker import daemon, driver
from weavemesh.containers.docker.service import DockerService


async def test_the_start_waits_until_dockerd_has_answered_about_the_network(tmp_path, monkeypatch):
    monkeypatch.setattr(daemon, "process_id", lambda: "1")
    asked, answer = asyncio.Event(), asyncio.Event()

    async def check(_):
        asked.set()
        await answer.wait()

    service = DockerService(
        Mock(),
        directory=Mock(),
        enforcer=Mock(),
        routes=Mock(),
        run_dir=tmp_path,
        perform=None,
        kernel=FakeKernel(),
    )
    await service.serving()  # without dockerd, it does not wait
    network = service._network = driver.DockerNetwork(Mock(), Mock(), run_dir=tmp_path)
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


async def test_silent_dockerd_is_a_problem_only_after_its_grace_period(tmp_path, monkeypatch):
    monkeypatch.setattr(daemon, "process_id", lambda: "1")
    monkeypatch.setattr(driver.forward_policy, "update", Mock())
    monkeypatch.setattr(driver.network, "rejoin", AsyncMock(side_effect=ConnectionRefusedError))
    network = driver.DockerNetwork(Mock(), Mock(), run_dir=tmp_path)
    await network._reconcile()
    assert not network.problems
    network._unresponsive_since -= 31
    await network._reconcile()
    assert [problem.code for problem in network.problems] == ["docker-unreachable"]
