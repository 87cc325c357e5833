"""Two machines with one identity are not a restarted one. The one that was started later is the copy."""

from msgspec.structs import replace

from gossip import CloneView, PeerName
from tests.unit.weavemesh.sample_views import summary
from weavemesh.peers.clones import SHOWN_S, Clones, is_copy, problem_of_copy, problem_of_original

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
    assert "weavemesh reset" not in problem.remedy, "a peer that lies could call any host its copy"
    clones.update(PEER, run(1, "original"), 5)
    assert clones.problem(PEER, 4 + SHOWN_S) is None, "the copy is gone"


def test_machine_that_was_started_later_is_the_copy():
    def clone(published=None, epoch=None):
        summary = published.encode() if published else None
        return CloneView(times=2, last_at=0.0, summary=summary, address="192.0.2.7:1", epoch=epoch)

    assert is_copy(clone(run(1)), started_at=2, epoch=9)
    assert not is_copy(clone(run(2)), started_at=1, epoch=9)
    assert not is_copy(clone(run(1)), started_at=1, epoch=9), "a virtual machine that was restored from a snapshot"
    assert is_copy(clone(epoch=8), started_at=1, epoch=9)
    assert not is_copy(clone(epoch=9), started_at=1, epoch=8)
    assert not is_copy(clone(), started_at=1, epoch=1)


def test_other_machine_is_named_if_it_is_known():
    unknown = CloneView(times=2, last_at=7.0, summary=None, address=None)
    assert problem_of_original(unknown, 10.0).sentence == "another machine uses this peer's identity, last seen 3 s ago"
    known = CloneView(times=2, last_at=7.0, summary=run(1).encode(), address=None)
    assert "another machine (host at 192.0.2.1:6783)" in problem_of_copy(known).sentence
