"""Tests that control links carry gossip frames, report when they end, and remember why a dial failed."""

import pytest

from gossip import Target
from tests.toolkit.memory_links import MemoryNetwork
from tests.unit.weavemesh.mesh_pair import LinkedPeer, running
from weavemesh.mesh.control.transport.failure import Failure

pytestmark = pytest.mark.simulated_time


async def test_two_peers_reach_each_other_over_a_link():
    network = MemoryNetwork()
    one, other = LinkedPeer(network, "one"), LinkedPeer(network, "other")
    both = {one.identity.name, other.identity.name}
    async with running(one, other):
        one.connect("other")
        await one.until(lambda: one.reachable() == both)
        await other.until(lambda: other.reachable() == both)
        assert one.links.failures == {}


async def test_peers_reach_each_other_through_a_third():
    network = MemoryNetwork()
    peers = [LinkedPeer(network, host) for host in ("one", "two", "three")]
    names = {peer.identity.name for peer in peers}
    async with running(*peers):
        peers[0].connect("two")
        peers[2].connect("two")
        for peer in peers:
            # The default argument binds the current value of the loop variable.
            await peer.until(lambda peer=peer: peer.reachable() == names)


async def test_reason_of_a_failed_dial_is_kept_until_it_succeeds():
    network = MemoryNetwork()
    one, other = LinkedPeer(network, "one"), LinkedPeer(network, "other")
    target = Target("other:6783")
    async with running(one):
        one.connect("other")
        await one.until(lambda: target in one.links.failures)
        assert one.links.failures[target].kind is Failure.REFUSED
        async with running(other):
            one.connect("other")
            await one.until(lambda: one.reachable() == {one.identity.name, other.identity.name})
            assert one.links.failures == {}


async def test_wrong_secret_is_reported():
    network = MemoryNetwork()
    one, other = LinkedPeer(network, "one"), LinkedPeer(network, "other", secret="another secret")
    async with running(one, other):
        one.connect("other")
        await one.until(lambda: bool(one.links.failures))
        assert [failure.kind for failure in one.links.failures.values()] == [Failure.WRONG_SECRET]
        assert one.reachable() == {one.identity.name}


async def test_stopped_peer_is_unreachable_at_once():
    network = MemoryNetwork()
    one, other = LinkedPeer(network, "one"), LinkedPeer(network, "other")
    async with running(one):
        async with running(other):
            one.connect("other")
            await one.until(lambda: len(one.reachable()) == 2)
        await one.until(lambda: one.reachable() == {one.identity.name})


@pytest.mark.parametrize("step", ["_receive", "dial"])
async def test_error_ends_one_link_and_the_peer_is_dialled_again(step, internal_errors):
    network = MemoryNetwork()
    one, other = LinkedPeer(network, "one"), LinkedPeer(network, "other")
    broken = one.links if step == "_receive" else one.links._transport

    def fail_once(*_, **__):
        delattr(broken, step)
        raise KeyError

    setattr(broken, step, fail_once)
    async with running(one, other):
        one.connect("other")
        await one.until(lambda: len(one.reachable()) == 2)
    assert internal_errors.count == 1


async def test_links_that_open_and_close_do_not_fill_the_log(caplog, monkeypatch):
    monkeypatch.setattr("weavemesh.mesh.control.links.LOG_LINES_BURST", 4)
    monkeypatch.setattr("weavemesh.mesh.control.links.LOG_LINES_PER_S", 1e-9)
    caplog.set_level("INFO", logger="weavemesh")
    network = MemoryNetwork()
    one = LinkedPeer(network, "one")
    async with running(one):
        for _ in range(20):
            other = LinkedPeer(network, "other")
            async with running(other):
                other.connect("one")
                await one.until(lambda other=other: other.identity.name in one.reachable())
    inbound = [it for it in caplog.records if it.msg == "link-opened" and not vars(it)["fields"]["outbound"]]
    assert 4 <= len(inbound) <= 5
