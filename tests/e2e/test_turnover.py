"""Real hosts that come and go leave nothing behind on those that stay."""

import pytest

from tests.toolkit.agent import addresses_of, start_mesh, wait_until_well
from tests.toolkit.lab import BIN, wait_until

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]


def holdings(machine):
    """What could grow or shrink with each host that came and went."""
    status = machine.status()
    return {
        "owners": {entry["nickname"]: (entry["ranges"], entry["free"]) for entry in status["ipam"]["entries"]},
        "peers": [peer["nickname"] for peer in status["peers"]],
        "shared names": status["dns"]["shared_names"],
        "routes": {
            line.split()[0]
            for line in machine.run("ip", "-4", "route", "show", "table", "all", "dev", "wm0").stdout.splitlines()
        },
    }


def test_twenty_hosts_that_join_and_leave_change_nothing(trio):
    one, two, three = trio
    start_mesh(one, two)
    wait_until_well(one, two)
    before = [holdings(one), holdings(two)]
    for number in range(20):
        three.weavemesh("up", f"192.0.2.{1 + number % 2}")
        if number == 19:  # nine hosts had its address before
            wait_until(lambda: one.answers(addresses_of(three)[0], seconds=1), what="the last host to answer")
        assert "other hosts have its addresses" in three.weavemesh("down", "--leave").stdout
    wait_until_well(one, two)
    wait_until(lambda: [holdings(one), holdings(two)] == before, what=f"everything to be as before: {before}")


def test_hosts_can_leave_together_with_their_donor(trio):
    one, two, three = trio
    start_mesh(one, two)
    three.weavemesh("up", "192.0.2.1", "192.0.2.2")
    wait_until_well(*trio)
    leaving = [machine.start(str(BIN / "weavemesh"), "down", "--leave") for machine in (one, two)]
    assert [process.wait(timeout=120) for process in leaving] == [0, 0]
    assert holdings(three)["owners"] == {"three": (["10.32.0.0/12"], 2**20 - 3)}
