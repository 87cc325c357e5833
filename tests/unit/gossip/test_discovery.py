from random import Random

import pytest

from gossip import PeerName, Reason, Target, discovery
from gossip.backoff import DORMANT_INTERVAL_S
from gossip.discovery import Discovery, links_wanted
from tests.unit.gossip.transcript import FixedRandom

ME = PeerName("m")


class Scene:
    """A `Discovery` together with a fake state of the surrounding mesh."""

    def __init__(self, *peers, is_enabled=True, rng=None):
        self.discovery = Discovery(me=ME, rng=rng or FixedRandom(), is_enabled=is_enabled, now=0.0)
        self.linked = []
        self.reachable = list(peers)
        self.silent = []
        self.is_overloaded = False
        self.loads = {}
        for peer in peers:
            self.discovery.add(PeerName(peer), 0.0)

    def choose(self, now, room=64, unreachable_count=1, slowdown_s=0.0):
        return sorted(
            self.discovery.choose(
                linked_count=len(self.linked),
                unreachable_count=unreachable_count,
                is_linked=lambda peer: peer in self.linked,
                is_reachable=lambda peer: peer in self.reachable,
                addresses=lambda peer: () if peer in self.silent else (Target(peer), Target(f"{peer}:2")),
                load=lambda peer: self.loads.get(peer, 0),
                room=room,
                now=now,
                slowdown_s=slowdown_s,
                is_overloaded=self.is_overloaded,
            )
        )

    def deadline(self, unreachable_count=0):
        return self.discovery.deadline(linked_count=len(self.linked), unreachable_count=unreachable_count)


def test_wanted_links_grow_with_the_mesh():
    assert [links_wanted(count) for count in (1, 2, 8, 15, 16, 31, 32, 1000, 1024)] == [3, 3, 3, 3, 4, 4, 5, 9, 10]


def test_missing_links_are_dialled():
    scene = Scene(*"nopqrstuvwx")
    assert len(scene.choose(0.0)) == 3
    scene = Scene(*"nopqrstuvwx")
    scene.linked = ["n", "o"]
    assert len(scene.choose(0.0)) == 1


def test_peer_with_the_smaller_name_dials_first():
    scene = Scene("a", "z")
    assert scene.choose(0.0) == ["z"]
    assert scene.choose(discovery.DIAL_FALLBACK_S - 0.1) == []
    assert scene.choose(discovery.DIAL_FALLBACK_S + discovery.DISCOVERY_INTERVAL_S) == ["a"]


def test_peer_with_the_larger_name_waits_after_a_lost_link():
    scene = Scene("a")
    scene.discovery.unlinked(PeerName("a"), Reason("reset"), lived_s=100.0, now=60.0)
    assert scene.choose(61.0) == []
    assert scene.choose(60.0 + discovery.DIAL_FALLBACK_S) == ["a:2"], "its other address this time"


def test_new_record_ends_the_backoff():
    scene = Scene("n")
    assert scene.choose(0.0) == ["n"]
    scene.discovery.failed(Target("n"), Reason("refused"), 1.0)
    assert scene.discovery.failure(PeerName("n")) == Reason("refused")
    assert scene.choose(1.4) == []
    scene.discovery.renewed(PeerName("n"), 1.4)
    assert scene.discovery.failure(PeerName("n")) is None
    assert scene.choose(2.0) == ["n"]
    scene.discovery.failed(Target("unknown"), Reason("refused"), 2.0)


def test_addresses_of_a_peer_are_tried_in_turn():
    scene = Scene("n")
    dialled = []
    for attempt in range(4):
        (target,) = scene.choose(100.0 * attempt)
        dialled.append(target)
        scene.discovery.failed(Target(target), Reason("refused"), 100.0 * attempt)
    assert dialled == ["n", "n:2", "n", "n:2"]


def test_peers_with_the_fewest_links_are_preferred():
    scene = Scene("n", "o", "p", "q")
    scene.linked = ["n", "o"]
    scene.loads = {"p": 9, "q": 3}
    assert scene.choose(0.0) == ["q"]


def test_hints_are_dialled_first():
    scene = Scene("n")
    scene.reachable = []
    scene.discovery.hint(tuple(Target(f"hint{number}") for number in range(100)))
    assert scene.choose(0.0) == ["hint0"]
    scene.discovery.failed(Target("hint0"), Reason("refused"), 0.1)
    assert scene.choose(0.5) == ["hint1"]
    assert scene.choose(1.0) == [], "one at a time"
    assert scene.choose(3.5) == ["hint2"], "unless it does not answer"
    silent = Scene(is_enabled=False)
    silent.discovery.hint((Target("hint"),))
    assert silent.choose(0.0) == []


def test_hint_is_dialled_if_no_peer_is_known():
    scene = Scene()
    assert scene.discovery.deadline(linked_count=0, unreachable_count=0) is None
    assert not scene.discovery.hint(())
    assert scene.discovery.hint((Target("hint"),))
    assert scene.discovery.deadline(linked_count=0, unreachable_count=0) == 0.0
    assert scene.choose(0.0) == ["hint"]
    assert scene.discovery.deadline(linked_count=0, unreachable_count=0) is None
    assert not Scene(is_enabled=False).discovery.hint((Target("hint"),)), "only targets are dialled here"


def test_dial_that_reaches_another_peer_counts_as_failed():
    scene = Scene("n")
    scene.choose(0.0)
    scene.discovery.found(Target("n"), PeerName("other"), 0.1)
    assert scene.choose(0.5) == []
    assert scene.discovery.failure(PeerName("n")) == Reason("n leads to another host, other")
    assert scene.choose(1.0) == ["n:2"]


def test_only_its_first_address_shows_that_this_host_has_replaced_a_peer():
    replaced, away = Scene("n"), Scene("n")
    replaced.choose(0.0)
    replaced.discovery.found(Target("n"), ME, 0.1)
    assert replaced.discovery.found_instead(PeerName("n")) == ME

    away.choose(0.0)
    away.discovery.failed(Target("n"), Reason("refused"), 0.1)
    assert away.choose(1.0) == ["n:2"]
    away.discovery.found(Target("n:2"), ME, 1.1)
    assert away.discovery.found_instead(PeerName("n")) is None


def test_dormant_peer_is_dialled_rarely_until_it_is_expected_again():
    scene = Scene("n")
    scene.discovery.set_dormant(frozenset({"n"}), 0.0)
    assert scene.choose(0.0) == ["n"]
    scene.discovery.failed(Target("n"), Reason("no answer"), 0.0)
    assert scene.choose(DORMANT_INTERVAL_S - 1) == []
    assert scene.choose(DORMANT_INTERVAL_S) == ["n:2"]
    scene.discovery.failed(Target("n:2"), Reason("no answer"), DORMANT_INTERVAL_S)
    scene.discovery.set_dormant(frozenset(), DORMANT_INTERVAL_S + 1)
    assert scene.choose(DORMANT_INTERVAL_S + 1) == ["n"]


def test_linked_peers_and_those_without_address_are_not_dialled():
    scene = Scene("n", "o", "p")
    scene.linked = ["n"]
    scene.silent = ["o"]
    assert scene.choose(0.0) == ["p"]


def test_with_enough_links_only_unreachable_peers_are_dialled():
    scene = Scene(*"nopqrst")
    scene.linked = ["n", "o", "p"]
    assert scene.choose(10.0) == [], "all are reachable"
    scene.reachable = ["n", "o", "p", "q"]
    first = scene.choose(10.0 + discovery.EXPLORE_INTERVAL_S)
    assert len(first) == 1
    assert first[0] in "rst"
    assert scene.choose(10.5 + discovery.EXPLORE_INTERVAL_S) == []


def test_overloaded_peer_rarely_dials_those_that_seem_unreachable():
    scene = Scene(*"nopxyz")
    scene.linked, scene.reachable, scene.is_overloaded = [*"nop"], [*"nop"], True
    dialled = [second for second in range(60) if scene.choose(second)]
    assert dialled == [
        discovery.EXPLORE_INTERVAL_S,
        discovery.EXPLORE_INTERVAL_S + discovery.OVERLOADED_EXPLORE_INTERVAL_S,
    ]


@pytest.mark.parametrize("is_unproven", [False, True])
@pytest.mark.parametrize("size", [50, 300])
def test_few_peers_dial_an_unreachable_peer_at_once(size, is_unproven):
    names, rng, dials = [f"n{number}" for number in range(size)], Random(1), []
    for _ in names:
        scene = Scene(*names, rng=rng)
        scene.linked = names[:10]
        scene.discovery.add(PeerName("z"), 0.0, is_unproven=is_unproven)
        dials += scene.choose(10.0)
    assert set(dials) == {"z"} and len(dials) <= 16


def test_dials_are_limited():
    scene = Scene(*(f"n{number}" for number in range(2000)))
    under_way = [len(scene.choose(discovery.DISCOVERY_INTERVAL_S * number)) for number in range(20)]
    assert under_way[:3] == [3, 1, 1], "the first at once, then one by one"
    assert sum(under_way) == discovery.DIALS_MAX
    scene = Scene(*(f"n{number}" for number in range(2000)))
    assert len(scene.choose(0.0, room=2)) == 2


def test_check_looks_at_a_limited_sample():
    scene = Scene(*(f"n{number}" for number in range(2000)))
    asked = []

    def is_linked(peer):
        asked.append(peer)
        return False

    scene.discovery.choose(
        linked_count=0,
        unreachable_count=0,
        is_linked=is_linked,
        is_reachable=lambda _: True,
        addresses=lambda peer: (Target(peer),),
        load=lambda _: 0,
        room=64,
        now=0.0,
    )
    assert len(asked) == discovery.SAMPLE_MAX


def test_no_deadline_while_both_conditions_are_fine():
    scene = Scene()
    assert scene.deadline() is None
    scene = Scene("n")
    assert scene.deadline() == 0.0
    scene.linked = ["n"]
    assert scene.deadline() is None
    assert scene.deadline(unreachable_count=1) == discovery.EXPLORE_INTERVAL_S


def test_disabled_discovery_does_nothing():
    scene = Scene("n", is_enabled=False)
    assert scene.deadline(unreachable_count=1) is None
    assert scene.choose(100.0) == []


def test_own_name_is_ignored():
    scene = Scene("m")
    assert scene.deadline() is None


def test_busy_host_dials_slowly_unless_it_has_no_link():
    scene = Scene("n", "o", "p", "q")
    (first,) = scene.choose(0.0, slowdown_s=2.0)
    scene.discovery.found(Target(first), PeerName(first), 0.1)
    scene.linked = [first]
    assert scene.choose(1.0, slowdown_s=2.0) == []
    scene.linked = scene.reachable = []
    assert len(scene.choose(2.0, slowdown_s=2.0)) == 1
