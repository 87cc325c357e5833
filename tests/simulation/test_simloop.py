import asyncio

import pytest

from tests.toolkit.simloop import SimLoop, Standstill, run


def order_of(seed):
    async def scenario():
        order = []

        async def note(number):
            await asyncio.sleep(1.0)
            order.append(number)

        async with asyncio.TaskGroup() as group:
            for number in range(20):
                group.create_task(note(number))
        return order

    return run(seed, scenario())


def test_simulated_hours_take_no_time():
    async def scenario():
        loop = asyncio.get_running_loop()
        await asyncio.sleep(7200)
        return loop.time()

    assert run(1, scenario()) == pytest.approx(7200)


def test_work_for_a_thread_returns_its_result_or_its_error():
    assert run(1, asyncio.to_thread(int, "7")) == 7
    with pytest.raises(ValueError, match="seven"):
        run(1, asyncio.to_thread(int, "seven"))


def test_seed_decides_the_order():
    assert order_of(1) == order_of(1)
    assert order_of(1) != order_of(2)
    assert sorted(order_of(1)) == list(range(20))


def test_standstill_is_an_error():
    loop = SimLoop(1)
    with pytest.raises(Standstill):
        loop.run_until_complete(loop.create_future())
    loop.close()
