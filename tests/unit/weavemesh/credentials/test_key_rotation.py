"""A key is replaced in an order that loses no packets: first on disk, then on the device, then in the mesh."""

import asyncio
import os
from unittest.mock import AsyncMock, Mock

import pytest

from weavemesh.base.errors import UserError
from weavemesh.credentials import key_rotation
from weavemesh.credentials.identity import Identity, wireguard_key_of
from weavemesh.credentials.key_rotation import KeyRotation
from weavemesh.mesh.control import keys


class Surroundings:
    """The device and the mesh around a rotation. Records each step and the key that was visible in it."""

    def __init__(self, folder):
        self.folder = folder
        self.identity = Identity.load_or_create(folder)
        self.steps = []
        self.device_takes = asyncio.Event()
        self.device_takes.set()
        self.published = asyncio.Event()
        self.announced = self.identity.wireguard_proof
        self.rotation = KeyRotation(self.identity, folder, settle=self._settle, announce=self._announce)

    async def _settle(self):
        await self.device_takes.wait()
        kept = Identity.load_or_create(self.folder)
        assert kept.wireguard_key == self.identity.wireguard_key, "the key is on disk before it is on the device"
        self.steps.append(("device", self.identity.wireguard_public_key))

    def _announce(self, proof):
        self.announced = proof
        self.steps.append(("mesh", wireguard_key_of(self.identity.name, proof)))
        self.published.set()


def play(scenario):
    asyncio.run(scenario())


async def while_running(world, work):
    """Do the work while the rotation runs."""
    async with asyncio.TaskGroup() as group:
        running = group.create_task(world.rotation.run())
        try:
            await work
        finally:
            running.cancel()


def test_device_has_the_key_before_it_is_published(tmp_path):
    async def scenario():
        world = Surroundings(tmp_path)
        former = world.identity.wireguard_public_key

        async def work():
            first, second = await world.rotation.rotate(), await world.rotation.rotate()
            assert len({former, first, second}) == 3
            assert world.steps == [("device", first), ("mesh", first), ("device", second), ("mesh", second)]

        await while_running(world, work())

    play(scenario)


def test_key_is_not_published_until_the_device_has_it(tmp_path, monkeypatch):
    monkeypatch.setattr(key_rotation, "DEVICE_S", 0.01)

    async def scenario():
        world = Surroundings(tmp_path)
        former = world.announced

        async def work():
            world.device_takes.clear()
            with pytest.raises(UserError, match="did not accept the new key"):
                await world.rotation.rotate()
            assert world.announced == former and world.steps == []
            world.device_takes.set()
            await world.published.wait()
            assert world.announced == world.identity.wireguard_proof != former

        await while_running(world, work())

    play(scenario)


def test_key_that_cannot_be_stored_is_not_used(tmp_path):
    async def scenario():
        world = Surroundings(tmp_path)
        former = world.identity.wireguard_key
        world.folder = tmp_path
        (tmp_path / "wireguard.key").unlink()
        (tmp_path / "wireguard.key").mkdir()

        async def work():
            with pytest.raises(UserError, match=r"wireguard\.key"):
                await world.rotation.rotate()
            assert world.identity.wireguard_key == former and world.steps == []

        await while_running(world, work())

    play(scenario)


@pytest.mark.parametrize("ending", ["the agent starts", "a day passes"])
def test_old_key_is_replaced_automatically_but_waits_for_a_stopped_agent(tmp_path, monkeypatch, ending):
    monkeypatch.setattr(keys, "RETRY_S", 0.01)

    async def scenario():
        world, stopped, problems = Surroundings(tmp_path), ["b" * 16], []
        os.utime(tmp_path / "wireguard.key", (1, 1))

        async def without_gossip():
            if reported := list(await service.problems()):
                problems.extend(reported)
                assert world.steps == []
                if ending == "the agent starts":
                    stopped.clear()
            return stopped

        if ending == "a day passes":
            monkeypatch.setattr(keys, "POSTPONED_S_MAX", 0)
        mesh = Mock(secrets=Mock(problem=None, follow=AsyncMock()), core=Mock(reachable=list, links=list))
        peers, membership = Mock(ranges={}, lineages=Mock(answered=set())), Mock(nicknames=dict)
        service = keys.KeyService(
            mesh, peers, membership, world.rotation, Mock(), every_s=3600, without_gossip=without_gossip
        )
        async with asyncio.TaskGroup() as group:
            running = group.create_task(service.run())
            await asyncio.wait_for(world.published.wait(), 60)
            running.cancel()
        assert [step for step, _ in world.steps] == ["device", "mesh"]
        assert [problem.code for problem in problems] == ["rotation-postponed"] * (ending == "the agent starts")

    play(scenario)
