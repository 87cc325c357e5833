"""Findings about ignored data: one for each peer, limited, and removed when the problem is over."""

from ipaddress import IPv4Network

from ipam_crdt.block import Block
from ipam_crdt.errors import RemoteViolation
from ipam_crdt.findings import FINDINGS_MAX, Rejected
from ipam_crdt.types import Owner

ANNE, BERT = Owner("anne"), Owner("bert")
OURS, THEIRS = Block.of(IPv4Network("10.0.0.0/24")), Block.of(IPv4Network("10.1.0.0/24"))


def named(rejected):
    return [peer for finding in rejected.findings(str) for peer in finding.peers]


def test_new_finding_replaces_the_old_one_of_the_same_peer():
    rejected = Rejected(lambda _: 0.0)
    rejected.add_violation(ANNE, RemoteViolation("this"))
    rejected.add_violation(ANNE, RemoteViolation("that"))
    (finding,) = rejected.findings(str.upper)
    assert finding.sentence == "ANNE sent an invalid message, which was ignored: that"


def test_same_problem_of_several_peers_is_reported_once_and_for_the_first():
    rejected = Rejected(lambda _: 0.0)
    for owner in (ANNE, BERT):
        rejected.add_violation(owner, RemoteViolation("this"))
        rejected.add_other_universe(owner, THEIRS, OURS)
    assert named(rejected) == [ANNE, ANNE]
    rejected.clear(ANNE)
    assert named(rejected) == [BERT, BERT]
    rejected.clear(BERT)
    assert named(rejected) == []


def test_oldest_finding_is_dropped_beyond_the_limit():
    rejected = Rejected(lambda _: 0.0)
    peers = [Owner(f"peer{number}") for number in range(FINDINGS_MAX + 3)]
    for peer in peers:
        rejected.add_violation(peer, RemoteViolation(peer))
    assert named(rejected) == peers[3:]
