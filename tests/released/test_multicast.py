"""An upgrade takes over the multicast tables of an earlier release."""

from functools import partial

import pytest

from tests.toolkit.agent import restart_from, start_mesh
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.multicast import Member, every_datagram_once, wait_until_served

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.parametrize("old_source", ["0.5.0"], indirect=True)
def test_an_upgrade_loses_no_datagram(pair, old_source):
    """The tables of that release have other sets and chains."""
    one, other = pair
    for host in pair:
        host.environment["PYTHONPATH"] = str(old_source)
    start_mesh(one, other)
    sender, near, far = one.add_pod("sender"), one.add_pod("near"), other.add_pod("far")
    with Member(near, "239.1.1.1") as here, Member(far, "239.1.1.1") as there:
        wait_until_served(sender, here, there)
        with every_datagram_once(sender, here, there):
            for host in pair:
                assert has_tables(host, is_old=True)
                restart_from(host, PROJECT)
                wait_until(partial(has_tables, host, is_old=False), what="the takeover")


def has_tables(host, *, is_old):
    shown = host.nft("list ruleset")
    return all((text in shown) == is_old for text in ("set reporters", "chain vxlan", "ff dup to"))
