"""Which peer owns which addresses of the mesh, and which pod gets which address. Pure: no I/O, no clock.

Start with `ring.py`, then `allocator.py`. This package does not know gossip: a peer is only a name that sorts. The
agent carries the messages and performs the outputs.
"""

from ipam_crdt.allocator import Allocator
from ipam_crdt.errors import (
    IpamError,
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
    "IpamError",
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
