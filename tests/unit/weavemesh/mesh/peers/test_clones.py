"""Two machines with one identity are distinguished from a restart. The machine that got the state later is the copy."""

import asyncio

from msgspec.structs import replace

from gossip import CloneView, PeerName
from tests.unit.weavemesh.sample_views import summary
from weavemesh.base.state_directory import StateDirectory
from weavemesh.mesh.peers.clones import SHOWN_S, Clones, is_copy, problem_of_copy, problem_of_original
from weavemesh.mesh.peers.machine import Machine

PEER = PeerName("aaaaaaaaaaaaaaaa")


def run(started_at, nickname="host"):
    return replace(summary(endpoints=(f"192.0.2.{started_at:g}:6783",)), started_at=started_at, nickname=nickname)


def test_peer_with_an_old_start_time_again_is_two_machines():
    clones = Clones()
    for now, published in enumerate((run(1, "original"), run(2, "copy"))):
        clones.update(PEER, published, now)
        assert clones.problem(PEER, now) is None, "it may have been restarted"
    clones.update(PEER, run(1, "original"), 3)
    problem = clones.problem(PEER, 4)
    assert problem is not None
    assert "original at 192.0.2.1:6783 and copy at 192.0.2.2:6783" in problem.sentence
    assert "weavemesh reset" not in problem.remedy, "a host that lies could call any host its copy"
    clones.update(PEER, run(1, "original"), 5)
    assert clones.problem(PEER, 4 + SHOWN_S) is None, "the copy is gone"


def test_machine_that_was_started_later_is_the_copy():
    def clone(published=None, epoch=None):
        summary = published.encode() if published else None
        return CloneView(times=2, last_at=0.0, summary=summary, address="192.0.2.7:1", epoch=epoch)

    assert is_copy(clone(run(1)), own=run(2), epoch=9)
    assert not is_copy(clone(run(2)), own=run(1), epoch=9)
    assert not is_copy(clone(run(1)), own=run(1), epoch=9), "a virtual machine that was restored from a snapshot"
    assert is_copy(clone(epoch=8), own=run(1), epoch=9)
    assert not is_copy(clone(epoch=9), own=run(1), epoch=8)
    assert not is_copy(clone(), own=run(1), epoch=1)


def test_other_machine_is_named_if_it_is_known():
    unknown = CloneView(times=2, last_at=7.0, summary=None, address=None)
    assert problem_of_original(unknown, 10.0).sentence == "another machine uses this host's identity, last seen 3 s ago"
    known = CloneView(times=2, last_at=7.0, summary=run(1).encode(), address=None)
    assert "another machine (host at 192.0.2.1:6783)" in problem_of_copy(known).sentence


def test_copy_that_starts_first_is_still_the_copy():
    def seen(other):
        return CloneView(times=2, last_at=0.0, summary=other.encode(), address=None)

    copy, original = replace(run(1), moved_at=1.0), replace(run(2), moved_at=0.0)
    assert is_copy(seen(original), own=copy, epoch=1)
    assert not is_copy(seen(copy), own=original, epoch=2)
    link = CloneView(times=2, last_at=0.0, summary=None, address="192.0.2.7:1", epoch=1)
    assert not is_copy(link, own=original, epoch=2)
    assert is_copy(seen(run(1)), own=original, epoch=2), "without a record of moves, the start alone decides"


def note_start(folder, addresses, now):
    machine = Machine(folder, addresses, now)
    asyncio.run(machine.run())
    return machine.moved_at


def test_state_has_moved_when_addresses_were_replaced(tmp_path):
    with StateDirectory.open(tmp_path) as folder:
        assert note_start(folder, ["192.0.2.1", "10.0.2.15"], 1) is None
        assert note_start(folder, [], 2) == 0
        assert note_start(folder, ["192.0.2.1", "10.0.2.15", "2001:db8::1"], 3) == 0
        assert note_start(folder, ["192.0.2.2", "10.0.2.15"], 4) == 4
        assert note_start(folder, ["192.0.2.2", "10.0.2.15"], 5) == 4
