"""Decides what to do when WireGuard's endpoint for a peer is not that of the current path. This is a pure function.

WireGuard moves a peer's endpoint to the source of its last valid packet, and keeps it when the agent restarts. Setting
the endpoint back each time would cut off a peer that has really moved. Believing it each time would let a late packet
over a relay, or over a bad path, replace a good direct path. So the new endpoint is mostly a reason to send a check.
"""

from collections.abc import Mapping
from enum import Enum, auto

from gossip import PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.finding import relay_selection
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath


class Reaction(Enum):
    """What to do about the endpoint to which WireGuard has roamed."""

    IGNORE = auto()
    OFFER = auto()
    """The tunnel answers while no path is known, so offer the endpoint to `choice`."""
    VERIFY_CURRENT = auto()
    """Check the current path. WireGuard is set back if that path answers, and otherwise the path goes down."""
    RESTORE_CURRENT = auto()
    """Set WireGuard back to the current path."""
    CHECK_NEW = auto()
    """The peer may have moved, so treat the endpoint as a candidate."""


def react_to_roaming(paths: Mapping[PeerName, PeerPath], path: PeerPath, endpoint: Endpoint) -> Reaction:
    """Decide what to do about the device's `endpoint`, which differs from that of a path that is not on trial."""
    is_indirect = relay_selection.is_indirect(paths, endpoint)
    needs_trials = path.history.needs_trials
    if not path.works:
        if path.tunnel.is_alive:
            return Reaction.OFFER
    elif path.works_directly:
        has_failed_before = needs_trials and endpoint == path.history.former
        if is_indirect or has_failed_before:
            # Either the peer has found the current path dead, or a late packet has come the old way.
            return Reaction.VERIFY_CURRENT
    elif needs_trials:
        # The ends have agreed on a relay or a stream, and only a trial takes them off it.
        return Reaction.RESTORE_CURRENT
    # A relay is of no use without an allocation. If the peer has chosen it, its signals say so.
    return Reaction.IGNORE if is_indirect else Reaction.CHECK_NEW
