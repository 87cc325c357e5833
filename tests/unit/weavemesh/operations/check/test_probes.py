"""Tests that `weavemesh check` sends the probes that locate a fault only if there is one."""

from ipaddress import IPv4Address
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tests.unit.weavemesh import sample
from weavemesh.operations.check.checker import _probe_address


@pytest.mark.parametrize(
    ("pod_answers", "host_probes", "from_pod"),
    [([True], 0, True), ([False, True], 2, True), ([False, False], 2, False)],
    ids=["answered", "answered-late", "lost"],
)
async def test_the_host_probes_only_what_does_not_answer_the_pod(pod_answers, host_probes, from_pod):
    pod, host = AsyncMock(), AsyncMock()
    pod.ask.side_effect, host.ask.return_value = pod_answers, False
    senders = SimpleNamespace(pod={4: pod}, host={4: host})
    result = await _probe_address(senders, sample.peers()[1], IPv4Address("10.40.0.9"), 100)
    assert (result.from_pod, host.ask.call_count) == (from_pod, host_probes)
    assert from_pod or not (result.from_host or result.passes_tunnel)
