"""Tests which address owners are admitted, and which host is reported when a limit is exceeded."""

import asyncio
from base64 import b32encode
from itertools import count
from types import SimpleNamespace

import pytest

from gossip import NO_ADDRESSES, UNPROVEN, UNPROVEN_MAX, Lineage, PeerName
from tests.toolkit import simloop
from weavemesh.mesh.limits.excess import SHOWN_S, Excess
from weavemesh.mesh.limits.lineages import Lineages
from weavemesh.mesh.limits.pass_budget import BURST_S, PassBudget

FIRST, ANNE, MALLORY = (PeerName(letter * 16) for letter in "fam")
HONEST: dict[PeerName, Lineage] = {FIRST: (), ANNE: (FIRST,), MALLORY: (FIRST,)}


def hosts(count, *donors):
    return {
        PeerName(b32encode(number.to_bytes(10, "big")).decode().lower()[::-1]): donors for number in range(1, count + 1)
    }


def lineages_of(donors, *answered):
    lineages = Lineages(answered)
    lineages.set_donors(donors, own=FIRST)
    return lineages


def test_a_stored_proof_lasts_until_the_ring_has_its_host_but_not_beyond_its_removal():
    lineages = lineages_of({FIRST: ()}, ANNE)
    lineages.set_donors(HONEST, own=FIRST)
    assert lineages.answered == {FIRST, ANNE}
    lineages.set_donors({FIRST: ()}, own=FIRST)
    lineages.set_donors(HONEST, own=FIRST)
    assert lineages.answered == {FIRST}


def test_invented_hosts_give_their_places_to_a_later_honest_one():
    ghosts = hosts(3000, FIRST, MALLORY)
    lineages = lineages_of({FIRST: (), MALLORY: (FIRST,), **ghosts}, MALLORY)
    lineages.set_donors(HONEST | ghosts, own=FIRST)
    assert lineages.of(ANNE) == (UNPROVEN, FIRST, ANNE)
    assert len(lineages.placed) == UNPROVEN_MAX + 2
    assert lineages.largest() == (UNPROVEN, FIRST, MALLORY)
    assert {lineages.of(ghost) for ghost in ghosts if ghost not in lineages.placed} == {(UNPROVEN, NO_ADDRESSES)}


def test_all_hosts_of_a_larger_mesh_get_places_as_their_tunnels_answer():
    donors = HONEST | hosts(2500, FIRST)
    lineages = lineages_of(donors)
    for _ in range(2):
        for peer in [*lineages.placed]:
            lineages.note_answer(peer)
    assert lineages.placed.keys() == donors.keys()
    assert lineages_of(donors, *lineages.answered).placed.keys() == donors.keys(), "and keep them after a restart"


def test_owners_from_before_an_upgrade_need_no_place():
    donors = HONEST | hosts(2000)
    assert lineages_of(donors).placed.keys() == donors.keys()


def test_member_is_named_once_and_only_for_a_while():
    async def scenario():
        (ghost,) = hosts(1)
        excess = Excess(lineages_of(HONEST | {ghost: (FIRST, MALLORY)}), {MALLORY: "mallory"}.get, review=lambda: None)
        excess.note((UNPROVEN, FIRST, MALLORY, ghost), "names")
        excess.note((UNPROVEN, FIRST, MALLORY), "hosts")
        (problem,) = excess.problems()
        assert (problem.code, problem.subject, problem.peers) == ("sends-too-much", "hosts, names", (MALLORY,))
        await asyncio.sleep(SHOWN_S)
        assert not excess.problems()

    simloop.run(0, scenario())


def test_local_container_is_named_with_its_limit_for_a_while():
    async def scenario():
        excess = Excess(lineages_of(HONEST), {}.get, review=lambda: None)
        excess.note_local("crawler", "DNS queries")
        (problem,) = excess.problems()
        assert (problem.code, problem.subject) == ("limit-reached", "DNS queries") and "crawler" in problem.sentence
        await asyncio.sleep(SHOWN_S)
        assert not excess.problems()

    simloop.run(0, scenario())


def test_pass_for_an_honest_host_does_not_wait_for_a_heavy_user():
    passes, ghost = PassBudget(), (UNPROVEN, FIRST, MALLORY)
    passes._time.spend(ghost, 0.0, count=1.1 * BURST_S)
    assert passes.request(ghost, 0.0) and passes.due_at > 1
    assert not passes.request(None, 0.0), "an unknown cause waits, too"
    assert passes.request((FIRST, ANNE), 0.0) and passes.due_at == 0


@pytest.mark.parametrize(
    ("cause", "proven", "waits"),
    [((FIRST, ANNE), 300, False), ((FIRST, ANNE), 3, True), ((UNPROVEN, FIRST, MALLORY), 300, True)],
)
def test_budget_for_passes_grows_only_with_and_for_proven_hosts(monkeypatch, cause, proven, waits):
    """Simulates 300 hosts that restart in sequence: five passes per second for two minutes, each taking 8 ms."""
    monkeypatch.setattr(
        "weavemesh.mesh.limits.pass_budget.time", SimpleNamespace(thread_time=count(step=0.008).__next__)
    )
    passes, delays = PassBudget(), []
    for now in (number / 5 for number in range(600)):
        passes.request(cause, now)
        delays.append(passes.due_at - now)
        with passes.running(now, proven=proven):
            pass
    assert any(delays) == waits
