"""An agent of a release without multicast can be in a mesh with groups, also after a downgrade."""

from functools import partial

import pytest

from tests.toolkit.agent import codes_of, restart_from, start_mesh, wait_until_connected, wait_until_well
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.multicast import Member, every_datagram_once, listed, send, wait_until_served

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.parametrize("old_source", ["0.1.0"], indirect=True)
def test_a_downgraded_host_reads_all_names_and_leaves_its_groups_with_the_device(pair, old_source):
    new, old = pair
    start_mesh(new, old)
    far, sender, near = new.add_pod("far"), old.add_pod("sender"), old.add_pod("near")
    with Member(far, "239.1.1.1") as stays, Member(near, "239.1.1.1") as downgraded:
        wait_until_served(sender, stays, downgraded)
        old.weavemesh("stop")
        old.environment["PYTHONPATH"] = str(old_source)
        old.weavemesh("up", "192.0.2.1")
        late, _ = new.add_container("late")
        wait_until(lambda: old.status()["dns"]["entries"] == 6, what="the names of two hosts and four pods")
        wait_until(lambda: listed(new) == {"239.1.1.1": ["demo/far"]}, what="no members on the old host")
        wait_until(
            lambda: codes_of(new) == ["versions-apart"],
            what="the old host to be the only problem",
        )
        wait_until_well(old)

        # The old agent does not know the rules, so they stay as they were. This is the step of the guide.
        old.ip("link", "delete", "wmcast")
        datagram = send(sender, "239.1.1.1")
        wait_until_connected(sender, far)
        wait_until_served(late, stays)
        assert datagram not in stays.received() + downgraded.received()

        old.weavemesh("stop")
        del old.environment["PYTHONPATH"]
        old.weavemesh("up", "192.0.2.1")
        wait_until_served(sender, stays, downgraded)


@pytest.mark.parametrize("old_source", ["0.5.0"], indirect=True)
def test_a_downgrade_and_an_upgrade_lose_no_datagram(pair, old_source):
    """The tables of that release have other sets and chains."""
    one, other = pair
    start_mesh(one, other)
    sender, near, far = one.add_pod("sender"), one.add_pod("near"), other.add_pod("far")
    with Member(near, "239.1.1.1") as here, Member(far, "239.1.1.1") as there:
        wait_until_served(sender, here, there)
        with every_datagram_once(sender, here, there):
            for source, is_old in ((old_source, True), (PROJECT, False)):
                for host in pair:
                    restart_from(host, source)
                    wait_until(partial(has_tables, host, is_old=is_old), what="the takeover")


def has_tables(host, *, is_old):
    shown = host.nft("list ruleset")
    return all((text in shown) == is_old for text in ("set reporters", "chain vxlan", "ff dup to"))
