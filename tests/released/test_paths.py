"""A host finds, leaves and improves its paths together with a host of the adjacent release."""

import pytest

from tests.released.record import neighbour
from tests.toolkit.agent import addresses_of, path_of, peer_of, restart_from, share_secret, start_mesh
from tests.toolkit.bad_links import UDP, dropping, random_loss
from tests.toolkit.lab import running, wait_until
from tests.toolkit.nat import NatLab, block_udp, wait_for_transport
from tests.toolkit.pings import Pings
from tests.toolkit.private_network import PRIVATE, PUBLIC, link_in_use, wait_for_link

pytestmark = [
    pytest.mark.long,
    pytest.mark.root,
    pytest.mark.timeout(900),
    pytest.mark.parametrize("old_source", [neighbour()], indirect=True),
]
each_role = pytest.mark.parametrize("old_index", [0, 1], ids=["it controls", "it follows"])


def wait_for_path(one, other, *, via):
    paths = (via, "live")
    wait_until(lambda: path_of(one, other) == path_of(other, one) == paths, what=f"the path {via}", seconds=300)


def downgrade_end(one, other, *, index, source):
    """Restart the controlling end (0) or the other end (1) from `source`, and return the old and the new host."""
    by_name = {peer_of(other, one)["name"]: one, peer_of(one, other)["name"]: other}
    old = by_name.pop(sorted(by_name)[index])
    (new,) = by_name.values()
    restart_from(old, source)
    return old, new


@pytest.mark.parametrize("is_relay_old", [False, True], ids=["new relay", "old relay"])
def test_hosts_behind_nats_meet_directly_through_a_relay_and_over_tcp(lab, old_source, is_relay_old):
    nats = NatLab(lab)
    site = nats.internet.site("firewall", "symmetric")
    old, home = nats.internet.behind("old", "port-restricted"), nats.internet.behind("home", "port-restricted")
    office = nats.internet.host("office", site)
    for machine in (old, nats.hub) if is_relay_old else (old,):
        machine.environment["PYTHONPATH"] = str(old_source)
    for machine in (nats.hub, old, home, office):
        nats.up(nats.equip(machine))
    assert old.status()["agent"]["version"] == neighbour()

    wait_for_path(old, home, via="direct")
    wait_for_path(old, office, via="hub")
    with Pings(old, nats.overlay_address(office), interval_s=0.1) as pings:
        pings.wait_for_more(10, seconds=120)
        block_udp(site.router)
        wait_for_transport("tcp", office, old)
        pings.wait_for_more(10, seconds=120)


@each_role
def test_a_lossy_path_is_left_until_it_has_recovered(lab, old_source, old_index):
    relay, one, other = machines = lab.lan("relay", "one", "other")
    share_secret(*machines)
    start_mesh(*machines)
    wait_for_path(one, other, via="direct")
    old, new = downgrade_end(one, other, index=old_index, source=old_source)
    wait_for_path(old, new, via="direct")
    pings = new.start("ping", "-q", addresses_of(old)[0])
    with running(pings), dropping(one, f"ip saddr 192.0.2.3 {UDP} {random_loss(40)}"):
        wait_for_path(old, new, via=relay.name)
    wait_for_path(old, new, via="direct")


@each_role
def test_a_first_connection_gets_around_a_cut_of_an_idle_tunnel(lab, old_source, old_index):
    relay, one, other = machines = lab.lan("relay", "one", "other")
    share_secret(*machines)
    start_mesh(*machines)
    wait_for_path(one, other, via="direct")
    old, new = downgrade_end(one, other, index=old_index, source=old_source)
    wait_for_path(old, new, via="direct")
    with dropping(one, f"ip saddr 192.0.2.3 {UDP}"):
        assert new.reaches(addresses_of(old)[0], 9, seconds=60)
        wait_for_path(old, new, via=relay.name)


@each_role
def test_a_private_network_that_comes_up_late_is_taken(lab, pair, old_source, old_index):
    one, two = pair
    lab.wire(one, "eth1=10.1.0.1/24", two, "eth1=10.1.0.2/24")
    with dropping(two, f"iifname {PRIVATE}"):
        start_mesh(one, two)
        old, new = downgrade_end(one, two, index=old_index, source=old_source)
        wait_for_link(new, old, PUBLIC)
    with Pings(new, addresses_of(old)[0], interval_s=0.1) as pings:
        wait_for_link(new, old, PRIVATE)
        pings.wait_for_more(300, seconds=120)
    assert link_in_use(new, old) == PRIVATE
