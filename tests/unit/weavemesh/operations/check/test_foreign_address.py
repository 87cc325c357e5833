"""Tests that a peer cannot direct the probes of `weavemesh check` to an address that it does not own."""

from ipaddress import IPv4Address
from types import SimpleNamespace
from unittest.mock import AsyncMock

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.sample_host import lone_host
from weavemesh.operations.check import checker
from weavemesh.operations.check.messages import PodReply


async def test_no_packet_is_sent_to_a_test_pod_outside_the_blocks_of_its_peer(tmp_path, monkeypatch):
    monkeypatch.setattr(checker, "NEW_BLOCK_WAIT_S", 0.01)
    exchange, sender = AsyncMock(), AsyncMock()
    exchange.request_pod.return_value = PodReply(nonce=1, ipv4=int(IPv4Address("192.0.2.9")))
    senders = SimpleNamespace(pod={4: sender}, host={4: sender})
    with lone_host(tmp_path) as host:
        tested = checker.Checker(host, perform=None, report=None, exchange=exchange, tasks=None)
        result = await tested._probe_peer(sample.peers()[1], senders, bytes_max=1420)
    assert "192.0.2.9" in result.failure
    sender.ask.assert_not_called()
