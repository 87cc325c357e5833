"""A host learns that its wireguard-go is old, and replaces it while its peer keeps the old one."""

import re

import pytest

from tests.toolkit import wireguard_go
from tests.toolkit.agent import bring_up, wait_until_connected, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.transfer import Transfer

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]


def has_offload(machine):
    return machine.status()["encryption"]["userspace_offload"]


def test_netcheck_names_an_old_wireguard_go_until_the_running_process_is_replaced(pair):
    one, other = pair
    for machine in pair:
        machine.environment.update(wireguard_go.environment_for("old"))
    a, b = bring_up(one, other)
    wait_until_well(one, other)
    assert has_offload(one) is False

    # The restarted agent would start the current version, but the old process still runs.
    one.weavemesh("stop")
    one.environment.update(wireguard_go.environment_for("current"))
    one.weavemesh("up")
    advice = one.weavemesh("netcheck").stdout
    assert "wireguard-go is old" in advice

    one.run(*re.search(r"`([^`]+)`", advice)[1].split())
    wait_until(lambda: has_offload(one), what="a device with offload")
    assert "wireguard-go" not in one.weavemesh("netcheck").stdout
    wait_until_connected(a, b)
    for sender, receiver in ((a, b), (b, a)):
        with Transfer(sender, receiver, str(receiver.ipv4), total_bytes=5_000_000) as transfer:
            transfer.finish(seconds=60)
