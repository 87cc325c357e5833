"""A peer cannot direct the test packets of `weavemesh check` to an address that it does not own."""

import asyncio
from ipaddress import IPv4Address
from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

from tests.unit.weavemesh import sample
from weavemesh.check.checker import Checker
from weavemesh.check.messages import PodReply


def test_no_packet_is_sent_to_a_test_pod_outside_the_blocks_of_its_peer():
    async def wait_until(condition, **_):
        return condition()

    host = MagicMock(pool=SimpleNamespace(wait_until=wait_until, ula=None))
    host.directory.owner.return_value = None
    exchange = AsyncMock()
    exchange.request_pod.return_value = PodReply(nonce=1, ipv4=int(IPv4Address("192.0.2.9")))
    sender = AsyncMock()
    senders = SimpleNamespace(pod={4: sender}, host={4: sender})
    checker = Checker(host, perform=None, report=None, exchange=exchange, tasks=None)
    result = asyncio.run(checker._try(sample.peers()[1], senders, bytes_max=1420))
    assert "192.0.2.9" in result.failure
    sender.ask.assert_not_called()
