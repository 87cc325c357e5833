"""After a downgrade, the guard neither stays nor returns, unless the earlier release has one."""

import sys

import pytest

from tests.toolkit.agent import restart_from, share_secret, start_mesh
from tests.toolkit.lab import BIN, PROJECT, wait_until
from tests.toolkit.leaks import COUNTING, leaves, no_leak
from tests.toolkit.office import NETWORK, PRINTER

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.mark.parametrize("old_source", ["0.4.0"], indirect=True)
def test_a_route_that_the_earlier_release_removed_stays_removed(pair, old_source):
    one, _ = pair
    one.ip("route", "add", "default", "via", "192.0.2.99")
    one.nft(COUNTING)
    start_mesh(*pair)
    one.weavemesh("route", "add", NETWORK, "--via=other")
    with no_leak(one, [one], PRINTER, "10.40.0.9"):
        restart_from(one, old_source)
        wait_until(lambda: "guard" not in one.nft("list tables"), what="the end of the guard")
    one.weavemesh("route", "remove", NETWORK)
    one.run(sys.executable, "-m", "weavemesh.mesh.guard.boot", env={"PYTHONPATH": str(PROJECT)})
    one.run(str(BIN / "weavemesh-guard"), "load")
    assert leaves(one, PRINTER)
    with no_leak(one, [one], "10.40.0.9"):
        restart_from(one, PROJECT)
    assert leaves(one, PRINTER)


@pytest.mark.parametrize("old_source", ["0.5.0"], indirect=True)
def test_the_first_release_with_a_guard_boots_from_the_stored_one(lab, old_source):
    machine = lab.machine("host")
    machine.run("sh", "-ec", "ip link add eth0 up type veth peer name wire; ip link set wire up")
    machine.run("sh", "-ec", "ip address add 172.21.0.2/24 dev eth0; ip route add default via 172.21.0.1")
    share_secret(machine)
    machine.weavemesh("up", "--route=172.20.0.0/15=gateway")
    machine.weavemesh("down")
    machine.nft(COUNTING)
    assert leaves(machine, PRINTER)
    machine.run(sys.executable, "-P", "-m", "weavemesh.mesh.guard.boot", env={"PYTHONPATH": str(old_source)})
    assert leaves(machine, "172.21.0.9") and not leaves(machine, PRINTER)
