import asyncio

from tests.toolkit.waiting import DEADLINE_S
from weavemesh.base.keyed_lock import KeyedLock


async def test_same_name_waits_in_order_and_other_names_do_not_wait():
    locks, order = KeyedLock(), list[str]()
    gate = asyncio.Event()

    async def hold(name, mark, wait=False):
        async with locks.take(name):
            order.append(mark)
            if wait:
                await gate.wait()

    async with asyncio.TaskGroup() as group:
        group.create_task(hold("a", "first", True))
        group.create_task(hold("a", "second"))
        group.create_task(hold("a", "third"))
        await asyncio.sleep(0)
        await hold("b", "other")
        assert order == ["first", "other"]
        gate.set()
    assert order == ["first", "other", "second", "third"]


async def test_cancelled_waiter_does_not_block_the_name():
    locks = KeyedLock()
    async with locks.take("a"), asyncio.TaskGroup() as group:

        async def late():
            async with locks.take("a"):
                raise AssertionError("never")

        waiting = group.create_task(late())
        await asyncio.sleep(0)
        waiting.cancel()
    async with asyncio.timeout(DEADLINE_S), locks.take("a"):
        pass
