"""An upgrade and a downgrade change the flags of the tables, and no policy or packet notices."""

import pytest

from tests.toolkit.agent import kill_agent, restart_from, wait_until_well
from tests.toolkit.lab import PROJECT
from tests.toolkit.leaks import COUNTING, no_leak
from tests.toolkit.policy_stream import PolicyStream
from tests.toolkit.small_kernel import needs_table_ownership

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600), needs_table_ownership]


@pytest.mark.parametrize("old_source", ["0.5.0"], indirect=True)
def test_policies_and_the_guard_hold_through_an_upgrade_and_back(pair, old_source):
    host, _ = pair
    host.nft(COUNTING)
    host.environment["PYTHONPATH"] = str(old_source)
    host.weavemesh("up")
    # This rule wins against the agent's routes, so only the guard's table stops the packets.
    host.ip("route", "add", "default", "via", "192.0.2.2", "table", "100")
    host.ip("rule", "add", "to", "10.40.0.9", "table", "100")
    with PolicyStream(host).checked(), no_leak(host, [host], "10.40.0.9"):
        for has_crashed in (False, True):
            restart_from(host, PROJECT)
            assert host.status()["nftables"] == "owned"
            if has_crashed:
                kill_agent(host)
            restart_from(host, old_source)
            assert "flags owner" not in host.nft("list ruleset")
    host.weavemesh("down")
    assert "weavemesh" not in host.nft("list tables")


@pytest.mark.parametrize("old_source", ["0.1.0", "0.4.0"], indirect=True)
def test_an_earlier_release_takes_over_the_tables_of_a_crashed_agent(pair, old_source):
    host, _ = pair
    host.weavemesh("up")
    pod = host.add_pod("pod")
    kill_agent(host)
    restart_from(host, old_source)
    wait_until_well(host)
    assert host.add_pod("later").answers(str(pod.ipv4))
    host.weavemesh("down")
    assert "weavemesh-pods" not in host.nft("list tables")
