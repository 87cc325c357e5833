"""Tests which host has a name that several hosts claim, as after a host was rebuilt."""

from ipaddress import IPv4Network

import pytest

from gossip import PeerName
from tests.unit.weavemesh.directory_host import LIAR, OTHER, Host
from weavemesh.mesh.directory import presence
from weavemesh.mesh.directory.host_names import NAMESAKES_MAX

OLD, NEW = OTHER, LIAR


@pytest.fixture
def find(tmp_path, monkeypatch):
    """Return a function that looks up a name in a mesh of proven hosts with the given nicknames."""
    monkeypatch.setattr(presence, "START_GRACE_S", 0)

    async def look_up(name, nicknames, *, running, removed=(), ephemeral=(), found_instead=()):
        host = Host(tmp_path)
        host.documents.members |= nicknames
        host.documents.reachable = tuple(running)
        host.documents.found_instead = dict(found_instead)
        found = set()

        async def scenario(directory, pool):
            host.table.set_ranges({peer: (IPv4Network(f"10.32.1.{n}"),) for n, peer in enumerate(nicknames)})
            for peer in nicknames:
                host.table.answered(peer)
            host.table._call_watchers()
            monkeypatch.setattr(pool.allocator, "owners", lambda: tuple(nicknames))
            monkeypatch.setattr(pool.allocator, "gone", lambda: tuple(removed))
            monkeypatch.setattr(pool.allocator, "is_ephemeral", lambda owner: owner in ephemeral)
            # Like the real status while a request waits for a host, this one needs that host's name.
            monkeypatch.setattr(pool.allocator, "status", lambda: directory.display_name(OLD))
            found.update(directory.host_names.find(name))

        await host.run(scenario)
        return found

    return look_up


@pytest.mark.parametrize(
    ("state", "holders"),
    [
        pytest.param({"running": [NEW]}, {OLD, NEW}, id="silent"),
        pytest.param({"running": [NEW], "removed": [OLD]}, {NEW}, id="removed"),
        pytest.param({"running": [OLD, NEW], "removed": [OLD]}, {OLD, NEW}, id="removed while it runs"),
        pytest.param({"running": [NEW], "ephemeral": [OLD]}, {NEW}, id="ephemeral"),
        pytest.param({"running": [OLD, NEW], "ephemeral": [OLD]}, {OLD, NEW}, id="ephemeral and running"),
        pytest.param({"running": [NEW], "found_instead": {OLD: NEW}}, {NEW}, id="reset"),
        pytest.param({"running": [OLD, NEW], "found_instead": {OLD: NEW}}, {OLD, NEW}, id="same private address"),
        pytest.param({"running": [NEW], "found_instead": {OLD: "third"}}, {OLD, NEW}, id="address reassigned"),
    ],
)
async def test_a_host_yields_its_name_only_if_it_is_silent_and_was_removed_or_reset(find, state, holders):
    assert await find("host3", {OLD: "host3", NEW: "host3"}, **state) == holders


@pytest.mark.parametrize("name", ["host3", OTHER])
async def test_a_host_keeps_its_names_although_another_has_its_private_address(find, name):
    nicknames = {OTHER: "host3", LIAR: "host2"}
    assert await find(name, nicknames, running=[OTHER, LIAR], found_instead={OTHER: LIAR}) == {OTHER}


async def test_any_number_of_removed_hosts_leave_the_name_to_the_running_one(find):
    former = [PeerName(f"former{number}") for number in range(3 * NAMESAKES_MAX)]
    nicknames = dict.fromkeys((*former, NEW), "ip-10-0-1-5")
    assert await find("ip-10-0-1-5", nicknames, running=[NEW], removed=former) == {NEW}
