"""Invented hosts that ask for blocks leave some for a real new host."""

import pytest

from tests.toolkit.agent import share_secret, wait_until_connected
from tests.toolkit.inventor import inventor
from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]
RANGE = "--ipalloc-range", "10.32.0.0/20"


@pytest.mark.long
def test_new_host_gets_a_block_after_invented_hosts_have_asked(trio):
    first, new, hostile = trio
    share_secret(*trio)
    first.weavemesh("up", *RANGE)
    with inventor(hostile, "192.0.2.1") as member:
        member.say("askers 200")
        wait_until(lambda: len(first.status()["ipam"]["entries"]) > 15, what="blocks for invented hosts")
        new.weavemesh("up", "192.0.2.1", *RANGE)
        pods = [new.add_pod(f"pod{number}") for number in range(4)]
        wait_until_connected(first.add_pod("pod"), pods[-1])
        assert next(entry["ips"] for entry in first.status()["ipam"]["entries"] if entry["nickname"] == "one") >= 128
