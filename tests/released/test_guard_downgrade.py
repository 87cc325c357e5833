"""After a downgrade, the guard neither stays nor returns."""

import sys

import pytest

from tests.toolkit.agent import restart_from, start_mesh
from tests.toolkit.lab import BIN, PROJECT, wait_until
from tests.toolkit.leaks import COUNTING, leaves, no_leak
from tests.toolkit.office import NETWORK, PRINTER

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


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
