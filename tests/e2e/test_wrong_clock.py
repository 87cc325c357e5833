"""A host whose clock is wrong for a while loses no addresses, and all hosts say whose clock it is."""

from functools import partial

import pytest

from tests.toolkit.agent import wait_until_connected, wait_until_well, without_ids
from tests.toolkit.lab import wait_until
from tests.toolkit.wall_clock import WallClock

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(300)]


def says(machine, text):
    return text in without_ids(machine.weavemesh("status", check=False).stdout)


def test_donor_with_a_clock_that_is_days_fast_loses_nothing(pair, tmp_path):
    donor, asker = pair
    clock = WallClock(donor, tmp_path)
    donor.weavemesh("up", "--ipalloc-range", "10.32.0.0/26")
    asker.weavemesh("up", "192.0.2.1", "--ipalloc-range", "10.32.0.0/26")
    clock.set(ahead_s=3 * 86_400)
    near = donor.add_pod("pod")
    far = [asker.add_pod(f"pod{number}") for number in range(5)]  # its first block has four addresses
    wait_until_connected(near, far[-1])
    wait_until(partial(says, donor, "the clock of this host is about 3 days ahead"), what="the donor's advice")
    wait_until(partial(says, asker, "one is about 3 days ahead of that of this host"), what="the asker's advice")
    assert says(asker, "correct it there")

    clock.set(ahead_s=0)
    wait_until_well(donor, asker)
    for machine in pair:
        assert {entry["nickname"]: entry["ips"] for entry in machine.status()["ipam"]["entries"]} == {
            "one": 56,
            "other": 8,
        }
