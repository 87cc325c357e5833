"""Reads from the record of a peer when it was last active. Gossip forgets the oldest peers without addresses first."""

from gossip import PeerName
from ipam_crdt import Owner, RemoteViolation
from ipam_crdt.reclaim import signed_at
from ipam_crdt.wire import decode_head
from weavemesh.peers.summary import summary_in


def stated_time(peer: PeerName, summary: bytes, addresses: bytes) -> float:
    """When a peer started or made its statement, whichever is later. 0 if unknown."""
    decoded = summary_in(summary)
    started_at = 0.0 if decoded is None else decoded.started_at
    try:
        return max(started_at, signed_at(Owner(peer), decode_head(addresses)))
    except RemoteViolation:
        return started_at
