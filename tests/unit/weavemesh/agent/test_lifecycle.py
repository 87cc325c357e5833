"""The steps of a start that tests with real agents cannot put into a certain order."""

import asyncio
from unittest.mock import MagicMock

import pytest

from tests.unit.weavemesh.sample_pool import Disk, open_pool, running
from weavemesh.agent.lifecycle import Lifecycle
from weavemesh.base.types import HOST_IDENT
from weavemesh.control.address_pool import NotDurable


def test_host_gets_its_stored_address_while_the_pool_waits_for_a_full_disk():
    async def scenario():
        disk = Disk()
        async with running(open_pool(disk)) as pool:
            address = await pool.allocate(HOST_IDENT, deadline_s=5)
            await pool.allocate("net/pod/eth0", deadline_s=5)
        disk.is_full = True
        async with running(open_pool(disk)) as pool:
            host = MagicMock(pool=pool)
            host.peers.has_left = False
            lifecycle = Lifecycle(
                host, tunnels=MagicMock(), probes=MagicMock(), services=(), epoch=1, lost_ring=None, on_ready=print
            )
            with pytest.raises(NotDurable):
                await pool.release("net/pod/eth0")
            assert await asyncio.wait_for(lifecycle._get_address(), 30) == address

    asyncio.run(scenario())
