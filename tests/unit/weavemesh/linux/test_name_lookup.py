"""A slow lookup serves later callers, and holds up nothing else."""

import asyncio

import pytest

from tests.toolkit.fake_names import fake_names
from tests.toolkit.waiting import until
from weavemesh.linux import name_lookup


@pytest.fixture
def names(monkeypatch):
    return fake_names(monkeypatch)


async def address_of(name, timeout_s=0.01):
    ((_, (address, _)),) = await name_lookup.addresses(name, timeout_s=timeout_s)
    return address


async def test_lookups_that_always_outlast_their_callers_still_follow_a_name(names):
    names.records["hub"] = ["192.0.2.1"]
    with names.held():
        for _ in range(3):
            with pytest.raises(TimeoutError):
                await address_of("hub")
    await until(lambda: name_lookup.last_known("hub"))
    assert names.asked == ["hub"]
    names.records["hub"] = ["192.0.2.2"]
    with names.held():
        assert await address_of("hub") == "192.0.2.1"
    await until(lambda: name_lookup.last_known("hub")[0][1][0] == "192.0.2.2")
    with names.held():
        assert await address_of("hub") == "192.0.2.2"


async def test_many_slow_lookups_leave_the_default_executor_free_and_all_end(names):
    names.records = {f"host{number}": ["192.0.2.1"] for number in range(2 * name_lookup.RUNNING_MAX)}
    with names.held():
        lookups = asyncio.gather(*(address_of(name, None) for name in names.records))
        await until(lambda: len(names.asked) == name_lookup.RUNNING_MAX)
        await asyncio.to_thread(int)
    assert set(await lookups) == {"192.0.2.1"}


async def test_lookup_that_hangs_is_replaced(names, monkeypatch):
    monkeypatch.setattr(name_lookup, "ABANDONED_S", 0)
    with names.held():
        for _ in range(2):
            with pytest.raises(TimeoutError):
                await address_of("hub")
        await until(lambda: names.asked == ["hub", "hub"])
