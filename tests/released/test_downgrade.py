"""Release 0.2.0 starts on a host that uses later capabilities, and the next upgrade restores them."""

import pytest

from tests.toolkit.agent import restart_from, wait_until_well
from tests.toolkit.device import bring_up_device
from tests.toolkit.lab import PROJECT
from tests.toolkit.office import NETWORK, NETWORK6, office_behind, wait_for_answer

pytestmark = [
    pytest.mark.long,
    pytest.mark.root,
    pytest.mark.timeout(600),
    pytest.mark.parametrize("old_source", ["0.2.0"], indirect=True),
]


def test_routes(lab, pair, old_source):
    one, other = pair
    office_behind(lab, other)
    other.weavemesh("up", f"--route={NETWORK6}=other")
    one.weavemesh("up", "192.0.2.2")
    for machine in (other, one):
        machine.weavemesh("route", "add", NETWORK, "--via=other")
    wait_for_answer(one)
    for machine in pair:
        restart_from(machine, old_source)
        machine.nft("delete table inet weavemesh-guard")
    wait_until_well(*pair)
    assert NETWORK not in one.ip("route") + one.nft("list ruleset") + other.nft("list ruleset")
    for machine in pair:
        restart_from(machine, PROJECT)
    wait_for_answer(one)


def test_devices(pair, old_source):
    host, laptop = pair
    host.weavemesh("up")
    address = str(host.add_pod("web").ipv4)
    bring_up_device(laptop, host.weavemesh("device", "add", "laptop", "--no-dns").stdout)
    wait_for_answer(laptop, address)
    restart_from(host, old_source)
    wait_until_well(host)
    host.nft("delete table inet weavemesh-devices")
    assert not laptop.answers(address, seconds=1) and not laptop.answers("10.32.0.1", seconds=1)
    restart_from(host, PROJECT)
    wait_for_answer(laptop, address)
