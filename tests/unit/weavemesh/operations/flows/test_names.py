"""Tests that `flows` finds the same names for many addresses as for one, without unpacking a document for each."""

import zlib
from unittest.mock import Mock

from tests.unit.weavemesh.directory_host import FAR, LIAR, LIARS_BLOCK, OTHER, OTHER_BLOCK, OWN_BLOCK, ULA, Host
from tests.unit.weavemesh.sample_policy import SampleEndpoints
from weavemesh.mesh.directory.model import DEVICE_LABEL, Entry
from weavemesh.mesh.peers.ipv6 import embedded_address
from weavemesh.operations.flows.names import SINGLE_LOOKUPS_MAX, Names, User
from weavemesh.operations.flows.own_pods import OwnPods


def names_in(directory):
    endpoints = SampleEndpoints()
    return Names(directory, OwnPods(directory, in_mesh=endpoints.in_mesh, mesh=endpoints.networks()), endpoints)


async def test_many_addresses_get_the_names_that_each_gets_alone(tmp_path):
    async def scenario(directory, _):
        directory.put("db", Entry(OWN_BLOCK[2], "db", "container"))
        host.say(
            OTHER,
            Entry(FAR, "alias", "custom"),
            Entry(FAR, "web", "pod", "shop"),
            Entry(FAR, "twin", "container"),
            Entry(FAR + 1, "phone", "container", labels={DEVICE_LABEL: "true"}),
            Entry(FAR + 2, "only-added", "custom"),
            Entry(FAR + 3, "host2", "host"),
        )
        host.say(LIAR, Entry(FAR + 4, "stolen", "container"), Entry(OWN_BLOCK[2], "stolen", "container"))
        ipv4 = [*LIARS_BLOCK, *OWN_BLOCK, *OTHER_BLOCK]
        addresses = [*ipv4, *(embedded_address(ULA, address) for address in ipv4)]
        names = names_in(directory)
        found = {address: names[address.packed].user for address in addresses}
        assert found == {address: names_in(directory)[address.packed].user for address in addresses}
        users = [User("db"), User("shop/web"), User("phone", is_device=True), User("host2")]
        assert [user for user in found.values() if user.display_name] == 2 * users

    host = Host(tmp_path)
    await host.run(scenario)


async def test_a_document_is_not_unpacked_for_each_address(tmp_path, monkeypatch):
    async def scenario(directory, _):
        host.say(OTHER, *(Entry(address, f"pod{address}", "container") for address in OTHER_BLOCK))
        monkeypatch.setattr(zlib, "decompressobj", unpack := Mock(wraps=zlib.decompressobj))
        names = names_in(directory)
        assert all(names[address.packed].user == User(f"pod{address}") for address in OTHER_BLOCK)
        assert unpack.call_count == SINGLE_LOOKUPS_MAX + 1

    host = Host(tmp_path)
    await host.run(scenario)
