"""Decentralised IP address management: which peer owns which addresses, and which pod gets which address.

This package does no I/O and reads no clock: the agent delivers its messages and executes its outputs. It does not
depend on gossip, and treats a peer only as a sortable name. Start reading at `ring.py`, then `allocator.py`.
"""

from ipam_crdt.allocator import Allocator
from ipam_crdt.errors import (
    LocalMisuse,
    RemoteViolation,
    SnapshotCorrupt,
    SnapshotForeign,
    SnapshotTooNew,
    UniverseMismatch,
)
from ipam_crdt.events import (
    Allocate,
    Allocated,
    Announce,
    Claim,
    ClockChanged,
    ElectorateChanged,
    Gone,
    InitialPeers,
    Input,
    Leave,
    MessageReceived,
    Output,
    OwnershipChanged,
    PeersProven,
    PeersReachable,
    Persist,
    Publish,
    Refused,
    Release,
    RingReceived,
    Send,
    StatementReceived,
    Yield,
)
from ipam_crdt.reason import Kind, Reason, Title
from ipam_crdt.status import IpamStatus, OwnerStatus, WaitingStatus
from ipam_crdt.types import Owner
from ipam_crdt.votes import Electorate

__all__ = [
    "Allocate",
    "Allocated",
    "Allocator",
    "Announce",
    "Claim",
    "ClockChanged",
    "Electorate",
    "ElectorateChanged",
    "Gone",
    "InitialPeers",
    "Input",
    "IpamStatus",
    "Kind",
    "Leave",
    "LocalMisuse",
    "MessageReceived",
    "Output",
    "Owner",
    "OwnerStatus",
    "OwnershipChanged",
    "PeersProven",
    "PeersReachable",
    "Persist",
    "Publish",
    "Reason",
    "Refused",
    "Release",
    "RemoteViolation",
    "RingReceived",
    "Send",
    "SnapshotCorrupt",
    "SnapshotForeign",
    "SnapshotTooNew",
    "StatementReceived",
    "Title",
    "UniverseMismatch",
    "WaitingStatus",
    "Yield",
]
