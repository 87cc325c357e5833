"""The steps of a start that tests with real agents cannot put into a certain order."""

import asyncio
from unittest.mock import Mock

import pytest

from tests.unit.weavemesh.sample_host import lone_host
from tests.unit.weavemesh.sample_pool import Disk, open_pool, running
from weavemesh.agent.lifecycle import Lifecycle
from weavemesh.base.types import HOST_IDENT
from weavemesh.control.address_pool import NotDurable


def test_host_gets_its_stored_address_while_the_pool_waits_for_a_full_disk(tmp_path):
    async def scenario():
        disk = Disk()
        async with running(open_pool(disk)) as pool:
            address = await pool.allocate(HOST_IDENT, deadline_s=5)
            await pool.allocate("net/pod/eth0", deadline_s=5)
        disk.is_full = True
        async with running(open_pool(disk)) as pool:
            with lone_host(tmp_path, pool=pool) as host:
                lifecycle = Lifecycle(
                    host, tunnels=Mock(), probes=Mock(), services=(), epoch=1, lost_ring=None, on_ready=print
                )
            with pytest.raises(NotDurable):
                await pool.release("net/pod/eth0")
            assert await asyncio.wait_for(lifecycle._get_address(), 30) == address

    asyncio.run(scenario())
