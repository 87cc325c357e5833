from ipam_crdt import Allocate, IpamStatus, OwnerStatus
from ipam_crdt.reason import Kind
from tests.unit.ipam_crdt.peers import ALONE, ANNE, BERT, UNIVERSE, allocator, tell


def test_status_of_a_new_ring_has_one_owner():
    founder = allocator(ANNE, ALONE)
    tell(founder, Allocate("pod", 1.0))
    assert founder.status() == IpamStatus(
        universe=UNIVERSE,
        ring_id=founder.ring_id,
        owners=(OwnerStatus(ANNE, (UNIVERSE,), 256, 253, reachable=True),),
        pending=(),
        findings=(),
        has_left=False,
        gone={},
    )


def test_status_without_a_ring_explains_pending_requests():
    joiner = allocator(BERT)
    tell(joiner, Allocate("pod", 5.0))
    status = joiner.status()
    assert (status.ring_id, status.owners) == (None, ())
    assert [(waiting.ident, waiting.reason.kind) for waiting in status.pending] == [("pod", Kind.NO_RING)]
