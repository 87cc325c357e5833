"""Honest hosts get their paths while invented hosts flood and fill limits. Each limit that is not fair is found."""

from collections.abc import Callable
from dataclasses import dataclass
from itertools import permutations
from operator import attrgetter

import pytest

from tests.simulation.path_liars import LiarSimulator, Lies
from tests.simulation.path_simulator import PathsAndProbes
from tests.toolkit.nat import NatKind
from tests.toolkit.simulator import each_seed
from weavemesh.mesh.connectivity.events import AddressesChanged
from weavemesh.mesh.connectivity.finding import observed_endpoints, relay_selection
from weavemesh.mesh.connectivity.probing import tunnel_state
from weavemesh.mesh.connectivity.relay_server.relay import Relay
from weavemesh.mesh.limits.timeouts import SharedTimeouts


@dataclass(frozen=True)
class Attack:
    """The host with the index 1 runs for `before_s`. Then the next one joins, and needs its tunnels `within_s`."""

    lies: Lies
    kind: NatKind
    before_s: float = 10.0
    within_s: float = 2.0
    is_cut: bool = False
    """The two hosts cannot reach each other, so they need the relay."""


ATTACKS = {
    "silent hosts": Attack(Lies(400), "none"),
    "hosts that answer only checks": Attack(Lies(400, answer_after_s=0.001), "none"),
    "slow answers": Attack(Lies(200, answer_after_s=3.9, answer_probes=True), "symmetric"),
    "false endpoints": Attack(Lies(200, answer_after_s=0.001, misreport=True), "port-restricted", 20.0),
    "false relays": Attack(Lies(40, answer_after_s=0.001, offer_relays=True), "symmetric", within_s=25.0),
    "signals": Attack(Lies(100, signal=True), "symmetric", before_s=50.0),
    "all ports of a relay": Attack(Lies(150, answer_probes=True, signal=True, use_relay=True), "symmetric", 30.0),
    "a full relay": Attack(Lies(5, fill_relay=True), "symmetric"),
    "forged ends": Attack(Lies(5, forge_ends=True), "none", is_cut=True),
}


def run(attack, seed, bug=lambda _: None):
    sim = LiarSimulator(seed=seed, kinds=["none", attack.kind, attack.kind], lies=attack.lies, bug=bug)
    hub, old, new = sim.hosts
    sim.cuts |= {(1, 2), (2, 1)} if attack.is_cut else set()
    sim.start(hub)
    sim.start(old)
    sim.run(attack.before_s)
    if attack.lies.misreport:
        sim.feed(old, AddressesChanged())
    sim.start(new)

    def is_alive(one, other):
        health = one.core.prober.health(other.name)
        return health is not None and health.is_alive and sim.packets_pass(one, other)

    sim.run_until(lambda: all(is_alive(*pair) for pair in permutations(sim.hosts, 2)), at_most_s=attack.within_s)
    for _ in range(20):
        sim.run(0.5)
        with sim.reporting():
            assert is_alive(old, new) and is_alive(new, old), "the tunnel was lost"
    with sim.reporting():
        assert (sim.via(old, new) == hub.name) == (attack.kind == "symmetric" or attack.is_cut)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("attack", ATTACKS)
@each_seed(1)
def test_a_new_host_gets_its_tunnels_during_an_attack(attack, seed):
    run(ATTACKS[attack], seed)


Bug = Callable[[pytest.MonkeyPatch, PathsAndProbes], None]


def one_user(bucket):
    def bug(patch, cores):
        take = attrgetter(bucket)(cores).take
        patch.setattr(attrgetter(bucket)(cores), "take", lambda _, now, count=1: take((), now, count=count))

    return bug


def first_come(queue):
    def bug(patch, cores):
        waiting = attrgetter(queue)(cores)
        patch.setattr(waiting, "_next", lambda: next(iter(waiting._waiting)))

    return bug


def replaced(owner, name, by):
    return lambda patch, _: patch.setattr(owner, name, by)


def equal_shares(peers, _):
    return dict.fromkeys(peers, 1.0)


def believe_each_answer(timeouts, _, after_s):
    timeouts.answered(after_s)


BUGS: dict[str, tuple[str, Bug]] = {
    "checks in the order of arrival": ("silent hosts", first_come("paths._searches._rounds")),
    "first probes in the order of arrival": ("hosts that answer only checks", first_come("prober._first_probes")),
    "each slow answer extends timeouts": ("slow answers", replaced(SharedTimeouts, "answered_by", believe_each_answer)),
    "one vote for each host": ("false endpoints", replaced(observed_endpoints, "shares", equal_shares)),
    "one rate of observations": ("false endpoints", one_user("paths.observed._changes")),
    "only the fastest relays are announced": ("false relays", replaced(relay_selection, "shares", equal_shares)),
    "a relay need never forward": ("false relays", replaced(tunnel_state, "BLOCKED_AFTER_S", 1000.0)),
    "one rate of allocations": ("signals", one_user("paths._relays._new_allocations")),
    "ports are kept": ("all ports of a relay", replaced(relay_selection, "displaced_peer", lambda *_, **__: None)),
    "places are kept": ("a full relay", lambda patch, cores: patch.setattr(cores.relay, "_lineage_of", lambda _: ())),
    "the last request gets an end": ("forged ends", replaced(Relay, "_is_held", lambda *_: False)),
    "the first request keeps an end": ("forged ends", replaced(Relay, "_is_held", lambda *_: True)),
}


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_the_simulation_finds_a_limit_that_is_not_fair(name, monkeypatch):
    attack, bug = BUGS[name]
    with pytest.raises(AssertionError):
        for seed in range(1, 4):
            run(ATTACKS[attack], seed, lambda cores: bug(monkeypatch, cores))
