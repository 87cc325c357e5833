"""Tests that the router finds routes, forwards unicasts, delivers each only once, and reports reachability changes."""

import random

import msgspec
import pytest

import gossip
from gossip import Counters, LinkId, LocalMisuse, wire
from gossip.record_sync import RecordSync
from gossip.router import ROUTES_INTERVAL_S, Router
from gossip.topology import Route
from gossip.unicast import is_authentic_unicast, write_unicast
from tests.unit.gossip.fake_signer import fake_verify
from tests.unit.gossip.sample_link import link
from tests.unit.gossip.transcript import NAMES, SIGNERS, Words, context_with, record

ME, ANN, BOB, CAT = (NAMES[nickname] for nickname in ("me", "ann", "bob", "cat"))


class Bench:
    """The router of "me", with a link to bob, who has a link to cat. Ann is known but unreachable."""

    def __init__(self):
        context = context_with(*(record(nickname, 1, 1) for nickname in ("me", "ann", "bob", "cat")))
        self.counters, self.links, self.outbox = context.counters, context.links, context.outbox
        record_sync = RecordSync(context)
        record_sync.register("words", Words())
        self.router = Router(context, record_sync=record_sync, now=0.0)
        self.link = link(1, "bob", outbound=True, serial=1)
        self.links.add(self.link)
        self.links.establish(self.link, peer_epoch=1, serial=0)
        self.router.set_links(ME, (BOB,))
        self.router.set_links(BOB, (ME, CAT))
        self.router.set_links(CAT, (BOB,))
        self.router.search(0.0)
        self.outbox.take()

    def hear(self, unicast):
        """Receive a unicast, and return the outputs."""
        self.router.unicast_received(self.link, unicast, 0.0)
        return self.outbox.take()


def to_me(source="cat", sequence=1, channel="words"):
    """Return a unicast from `source` to us."""
    return write_unicast(SIGNERS[source], channel, ME, b"hi", epoch=1, sequence=sequence)


@pytest.fixture
def bench():
    return Bench()


def test_routes_lead_over_the_neighbour():
    router = Bench().router
    assert (router.route(ME), router.route(BOB), router.route(CAT)) == (Route(0, None), Route(1, BOB), Route(2, BOB))
    assert (router.route(ANN), router.is_reachable(ANN), router.unreachable_count()) == (None, False, 1)
    assert router.check()


def test_unreachable_peer_is_reported_after_all_changes(bench):
    bench.router.set_links(BOB, (ME,))
    bench.router.set_links(BOB, (ME, CAT))
    assert bench.router.search(1.0) == ()
    bench.router.set_links(BOB, (ME,))
    assert bench.router.search(2.0) == (CAT,)
    assert not bench.router.is_reachable(CAT)
    assert bench.router.reachable_until(CAT) == 2.0
    assert bench.outbox.take() == [gossip.PeerChanged(CAT)]
    assert bench.router.deadline() is None


def test_search_around_avoided_links_is_rate_limited(bench):
    bench.router.avoid((BOB,))
    bench.router.search(0.0)
    bench.router.set_links(BOB, (ME,))
    assert bench.router.deadline() == ROUTES_INTERVAL_S
    bench.router.search(ROUTES_INTERVAL_S / 2)
    assert bench.router.is_reachable(CAT)
    bench.router.search(ROUTES_INTERVAL_S)
    assert not bench.router.is_reachable(CAT)
    assert bench.router.reachable_until(CAT) == ROUTES_INTERVAL_S
    assert bench.outbox.take() == [gossip.PeerChanged(CAT)]


def test_unicast_is_signed_and_sent_to_the_next_hop(bench):
    for sequence in (1, 2):
        bench.router.send(gossip.SendUnicast("words", CAT, b"hi"))
        (output,) = bench.outbox.take()
        assert isinstance(output, gossip.SendFrame)
        unicast = wire.decode(output.frame)
        assert isinstance(unicast, wire.Unicast)
        assert (output.link, unicast.hops, unicast.epoch, unicast.sequence) == (1, wire.HOPS_MAX - 1, 7, sequence)
        assert is_authentic_unicast(unicast, fake_verify)


def test_unicast_without_a_route_is_counted(bench):
    bench.router.send(gossip.SendUnicast("words", ANN, b"hi"))
    assert bench.outbox.take() == []
    assert bench.counters == Counters(unroutable=1)


@pytest.mark.parametrize(
    "event",
    [gossip.SendUnicast("other", BOB, b""), gossip.SendUnicast("words", BOB, bytes(wire.PAYLOAD_BYTES_MAX + 1))],
)
def test_invalid_unicast_of_the_caller_is_rejected(bench, event):
    with pytest.raises(LocalMisuse):
        bench.router.send(event)
    assert bench.outbox.take() == []


def test_unicast_is_delivered_once(bench):
    assert bench.hear(to_me()) == [gossip.Delivered("words", CAT, b"hi", unicast=True)]
    assert bench.hear(to_me()) == []
    assert bench.hear(to_me("bob")) == [gossip.Delivered("words", BOB, b"hi", unicast=True)]
    assert bench.counters == Counters(replayed=1)


def test_forged_unicast_does_not_block_the_real_one(bench):
    assert bench.hear(msgspec.structs.replace(to_me(), payload=b"ho")) == []
    assert bench.counters == Counters(forged=1)
    assert len(bench.hear(to_me())) == 1


def test_unicast_is_dropped_if_there_is_no_cpu_time_to_verify_it(bench, monkeypatch):
    monkeypatch.setattr(type(bench.router._shares), "has_budget", lambda *_, **__: False)
    assert bench.hear(to_me()) == []


def test_unicasts_of_non_members_and_unknown_channels_are_counted(bench):
    assert bench.hear(to_me("eve")) == bench.hear(to_me(channel="other")) == []
    assert bench.counters == Counters(strangers=1, unregistered=1)


def test_unicast_for_another_peer_is_forwarded_up_to_the_hop_limit(bench):
    passing = write_unicast(SIGNERS["ann"], "other", CAT, b"hi", epoch=1, sequence=1)
    assert bench.hear(msgspec.structs.replace(passing, hops=1)) == [
        gossip.SendFrame(LinkId(1), wire.encode(msgspec.structs.replace(passing, hops=0)))
    ]
    last = write_unicast(SIGNERS["ann"], "other", CAT, b"hi", epoch=1, sequence=2)
    assert bench.hear(msgspec.structs.replace(last, hops=0)) == []
    assert bench.counters == Counters(unroutable=1)


def test_reordered_unicasts_all_arrive(bench):
    numbers = list(range(1, 40))
    random.Random(1).shuffle(numbers)
    assert sum(len(bench.hear(to_me(sequence=number))) for number in numbers) == 39


def test_reachability_is_reported_only_when_it_changes(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me", "cat"]), record("cat", 1, 1, ["bob"]))
    conversation.pass_time(0.2)
    conversation.forget()
    conversation.say(1, wire.Records((record("bob", 1, 2, ["me", "cat"], b"more"),)))
    conversation.say(1, wire.Records((record("bob", 1, 3, ["me"], b"more"),)))
    conversation.pass_time(0.1)
    conversation.reads("""
        >> 1: records bob@1.2[cat,me]
        << changed bob
        << persist
        >> 1: records bob@1.3[me]
        << changed cat
        << changed bob
        >> 0.30 s
    """)


def test_unicast_prefers_a_direct_link(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me", "cat"]), record("cat", 1, 1, ["bob"]))
    conversation.meet(2, "cat")
    conversation.pass_time(0.1)
    conversation.forget()
    conversation.feed(gossip.SendUnicast("words", NAMES["cat"], b"straight"))
    conversation.reads("""
        >> unicast on words to cat: straight
        << 2: unicast on words me to cat, 31 hops left: straight
    """)


def test_pending_records_are_sent_before_a_unicast(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]))
    conversation.meet(2, "cat", record("cat", 1, 1, ["me"]))
    conversation.pass_time(0.1)
    conversation.forget()
    # The caller may take the outputs of several inputs together.
    news = wire.encode(wire.Records((record("eve", 1, 1),)))
    conversation.mesh.receive(gossip.FrameReceived(LinkId(1), news), conversation.now)
    unicast = msgspec.structs.replace(write_unicast(SIGNERS["eve"], "words", CAT, b"hear", epoch=1, sequence=1), hops=5)
    conversation.say(1, unicast)
    conversation.reads("""
        >> 1: unicast on words eve to cat, 5 hops left: hear
        << 2: records eve@1.1[]
        << 2: unicast on words eve to cat, 4 hops left: hear
        << changed eve
        << persist
    """)


def test_a_unicast_of_an_owner_leaves_the_records_of_others_in_their_batch(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]))
    conversation.meet(2, "cat", record("cat", 1, 1, ["me"]))
    conversation.mesh.receive(gossip.NameOwners(frozenset((ME, BOB, CAT, ANN))), conversation.now)
    conversation.pass_time(0.1)
    conversation.forget()
    news = wire.encode(wire.Records((record("ann", 1, 1),)))
    conversation.mesh.receive(gossip.FrameReceived(LinkId(1), news), conversation.now)
    unicast = msgspec.structs.replace(write_unicast(SIGNERS["bob"], "words", CAT, b"hear", epoch=1, sequence=1), hops=5)
    conversation.say(1, unicast)
    conversation.reads("""
        >> 1: unicast on words bob to cat, 5 hops left: hear
        << 2: unicast on words bob to cat, 4 hops left: hear
        << changed ann
        << persist
    """)
