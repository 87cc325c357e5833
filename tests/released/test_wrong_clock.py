"""Blocks that a release has given away under a fast clock are used again after an upgrade."""

import pytest

from tests.toolkit.agent import codes_of, wait_until_connected, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.wall_clock import WallClock

RANGE = "--ipalloc-range", "10.32.0.0/26"


@pytest.mark.root
@pytest.mark.long
@pytest.mark.timeout(400)
@pytest.mark.parametrize("old_source", ["0.1.0"], indirect=True)
def test_upgrade_of_the_donor_brings_the_blocks_back(trio, old_source, tmp_path):
    def owners(machine):
        return {entry["nickname"]: entry["ips"] for entry in machine.status()["ipam"]["entries"]}

    donor, asker, old = trio
    clock = WallClock(donor, tmp_path)
    donor.environment["PYTHONPATH"] = f"{old_source}:{clock.folder}"
    old.environment["PYTHONPATH"] = str(old_source)
    donor.weavemesh("up", *RANGE)
    for machine in (asker, old):
        machine.weavemesh("up", "192.0.2.1", *RANGE)
    clock.set(ahead_s=365 * 86_400)
    assert asker.weavemesh("ipam", "claim", "lost", "10.32.0.9", check=False).returncode != 0
    clock.set(ahead_s=0)
    assert owners(donor)["two"] == owners(asker)["two"] + 1 == owners(old)["two"] + 1
    wait_until(lambda: {"versions-apart", "wrong-clock"} <= {*codes_of(asker)}, what="the advice to upgrade")

    donor.weavemesh("down")
    del donor.environment["PYTHONPATH"]
    donor.weavemesh("up", *RANGE)
    wait_until(lambda: owners(donor) == owners(asker) == owners(old), what="one ring")
    asker.weavemesh("ipam", "claim", "lost", "10.32.0.9")
    wait_until_connected(donor.add_pod("pod"), asker.add_pod("pod"))
    old.weavemesh("down")
    del old.environment["PYTHONPATH"]
    old.weavemesh("up", *RANGE)
    wait_until_well(donor, asker, old)
