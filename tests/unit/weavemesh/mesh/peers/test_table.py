"""The table of peers follows the gossip core, and returns the same objects while nothing changes."""

import asyncio
from ipaddress import IPv4Address, IPv4Network

import pytest

import gossip
from gossip import PeerName, PublishAddresses
from tests.toolkit.memory_links import MemoryNetwork
from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh.mesh_pair import SECRETS, LinkedPeer, running, said
from weavemesh.base.types import Endpoint
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.mesh.peers import table as table_module
from weavemesh.mesh.peers.table import PeerTable

EVERYTHING = (IPv4Network("0.0.0.0/0"),)


async def test_entry_of_a_peer_follows_its_changes(tmp_path, monkeypatch):
    network = MemoryNetwork()
    ours, theirs = LinkedPeer(network, "192.0.2.1"), LinkedPeer(network, "192.0.2.2")
    name = theirs.identity.name
    table = PeerTable(ours.mesh, ours.identity, SECRETS)
    table.set_ranges({name: EVERYTHING})
    assert (table.known(), table.probe_addresses()) == ((), {})
    async with running(ours, theirs):
        theirs.driver.feed(said(theirs, address=None))
        ours.connect("192.0.2.2")
        await ours.until(lambda: (view := ours.mesh.peer(name)) is not None and bool(view.summary))
        table.changed(name)
        (planned,) = table.known()
        assert planned.public_key == theirs.identity.wireguard_public_key
        assert planned.endpoints[0].text() == "203.0.113.9:7000"
        assert table.known()[0] is planned and table.known() is table.known()
        assert table.probe_addresses() == {}
        assert table.path_peers() == {}, "it has no tunnels yet"

        published = said(theirs, address="10.40.0.1")
        theirs.driver.feed(published)
        await ours.until(lambda: (view := ours.mesh.peer(name)) is not None and view.summary == published.summary)
        assert table.probe_addresses() == {}, "the change was not reported yet"
        table.changed(name)
        assert table.probe_addresses() == {name: IPv4Address("10.40.0.1")}
        table.set_ranges({name: (IPv4Network("10.32.0.0/13"),)})
        assert table.probe_addresses() == {}, "the host does not own that address"
        table.set_ranges({name: EVERYTHING})

        later = gossip.PublishSummary(b"\xc1what a later release says", SECRETS.proofs(name))
        theirs.driver.feed(later)
        await ours.until(lambda: (view := ours.mesh.peer(name)) is not None and view.summary == later.summary)
        table.changed(name)
        assert table.known() == (planned,), "its pods stay connected"
        theirs.driver.feed(restarted := said(theirs, address=None))
        await ours.until(lambda: (view := ours.mesh.peer(name)) is not None and view.summary == restarted.summary)
        table.changed(name)
        assert table.probe_addresses() == {name: IPv4Address("10.40.0.1")}, "its names depend on the probes"
        assert list(table.path_peers()) == [name], "it keeps its tunnels"
        table.pause(frozenset({name}))
        assert (table.path_peers(), table.probe_addresses(), table.planned()) == ({}, {}, (planned,))
        table.pause(frozenset())
        table.set_ranges({})
        assert table.path_peers() == {}, "no packets are sent to it"

        found = Endpoint.parse("192.0.2.77:7001")
        table.choose(name, found)
        assert table.known()[0].endpoints[0] == found
        ours.identity.renew_wireguard_key(tmp_path)
        (rekeyed,) = table.known()
        assert rekeyed.preshared_key != planned.preshared_key
        monkeypatch.setattr(SECRETS, "_accepted", (ClusterSecret.generate(),))
        assert table.known() == (), "its secret is no longer accepted"


async def test_a_peer_that_is_unreachable_and_owns_nothing_is_forgotten():
    network = MemoryNetwork()
    ours, theirs = LinkedPeer(network, "192.0.2.1"), LinkedPeer(network, "192.0.2.2")
    name = theirs.identity.name
    table = PeerTable(ours.mesh, ours.identity, SECRETS)
    table.set_ranges({name: EVERYTHING})
    async with running(ours, theirs):
        theirs.driver.feed(said(theirs, address="10.40.0.1"))
        ours.connect("192.0.2.2")
        await ours.until(lambda: (view := ours.mesh.peer(name)) is not None and bool(view.summary))
        table.choose(name, Endpoint.parse("192.0.2.77:7001"))
        ours.driver.feed(gossip.ForgetTargets(tuple(view.target for view in ours.mesh.targets())))
        for link in ours.mesh.links():
            ours.driver.feed(gossip.LinkClosed(link.link, gossip.Reason("the host has vanished")))
        table.changed(name)
        assert not ours.mesh.reachable() and table.known()
        table.set_ranges({})
        assert (table.known(), table.chosen(name)) == ((), None)


async def test_peer_without_blocks_loses_its_entry_when_room_becomes_short(monkeypatch):
    monkeypatch.setattr(table_module, "UNPROVEN_MAX", 2)
    network = MemoryNetwork()
    ours, former, later = (LinkedPeer(network, f"192.0.2.{number}") for number in (1, 2, 3))
    async with running(ours, former, later):
        for peer in (former, later):
            peer.driver.feed(said(peer, address="10.40.0.1"))
        ours.connect("192.0.2.2", "192.0.2.3")
        await ours.until(lambda: sum(bool(view.hops and view.summary) for view in ours.mesh.peers()) == 2)
        table = PeerTable(ours.mesh, ours.identity, SECRETS)
        for owner, known in ((former, former), (ours, former), (later, later)):
            table.set_ranges({owner.identity.name: EVERYTHING})
            assert [peer.name for peer in table.known()] == [known.identity.name]


async def test_this_host_and_peers_with_invalid_summaries_are_not_in_the_table():
    network = MemoryNetwork()
    ours, theirs = LinkedPeer(network, "192.0.2.1"), LinkedPeer(network, "192.0.2.2")
    ours.driver.feed(said(ours, address="10.32.0.1"))
    theirs.driver.feed(gossip.PublishSummary(b"\xc1garbage"))
    async with running(ours, theirs):
        ours.connect("192.0.2.2")
        await ours.until(lambda: len(ours.mesh.peers()) == 2)
        table = PeerTable(ours.mesh, ours.identity, SECRETS)
        assert (table.known(), table.probe_addresses()) == ((), {})


async def test_watchers_are_called_once_for_a_burst_and_at_once_for_each_peer():
    ours = LinkedPeer(MemoryNetwork(), "192.0.2.1")
    table = PeerTable(ours.mesh, ours.identity, SECRETS)
    bursts, peers = asyncio.Queue[None](), list[str]()
    table.watch(lambda: bursts.put_nowait(None))
    table.watch_each(peers.append)
    for name in ("a", "b", "b"):
        table.changed(PeerName(name))
    assert peers == ["a", "b", "b"] and bursts.empty()
    async with asyncio.timeout(DEADLINE_S):
        await bursts.get()
    assert bursts.empty()


@pytest.mark.simulated_time
async def test_a_record_that_changes_only_links_or_the_statement_causes_no_pass():
    network = MemoryNetwork()
    ours, theirs, third = (LinkedPeer(network, f"192.0.2.{number}") for number in (1, 2, 3))
    name, passes = theirs.identity.name, []
    table = PeerTable(ours.mesh, ours.identity, SECRETS)
    table.notify = passes.append
    async with running(ours, theirs, third):
        theirs.driver.feed(said(theirs, address=None))
        ours.connect("192.0.2.2")
        await ours.until(lambda: (view := ours.mesh.peer(name)) is not None and view.reachable and view.summary)
        table.changed(name)
        third.connect("192.0.2.2")
        await ours.until(lambda: len(ours.mesh.peer(name).links) == 2)
        table.changed(name)
        assert len(passes) == 1
        theirs.driver.feed(published := said(theirs, address="10.40.0.1"))
        await ours.until(lambda: ours.mesh.peer(name).summary == published.summary)
        table.changed(name)
        assert len(passes) == 2
        for statement in (b"first", b"renewed"):
            theirs.driver.feed(PublishAddresses(statement))
            await ours.until(lambda statement=statement: ours.mesh.peer(name).addresses == statement)
            table.changed(name)
            assert len(passes) == 3, "only the first statement counts, because it shows that the peer has a ring"
