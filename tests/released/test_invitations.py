"""A host joins by the invitation of the adjacent release, and invites a host of that release."""

from functools import partial

import pytest

from tests.released.record import neighbour
from tests.toolkit.agent import wait_until_connected, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.mesh_file import DATABASE, apply, assert_protected, found_mesh

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


def knows(host, name):
    return name in host.weavemesh("ps", "--all").stdout.split()


@pytest.mark.parametrize("old_source", [neighbour()], indirect=True)
@pytest.mark.parametrize("old_index", [0, 1], ids=["it invites", "it is invited"])
def test_both_hosts_get_the_names_and_the_policies_of_the_mesh(pair, old_source, old_index):
    pair[old_index].environment["PYTHONPATH"] = str(old_source)
    found_mesh(*pair)
    wait_until_connected(*(host.add_pod("pod") for host in pair))
    wait_until_well(*pair)

    inviter, guest = pair
    address = guest.add_container("db")[1][0]
    web, tool = inviter.add_container("web")[0], inviter.add_container("tool")[0]
    wait_until(partial(knows, inviter, "db"), what="the guest's document")
    wait_until(partial(knows, guest, "web"), what="the inviting host's document")
    assert "applied on 2 of 2 hosts" in apply(inviter, DATABASE).stdout
    assert_protected(address, web=web, tool=tool)
