"""Decides how much is still sent to a host that has been silent for a long time. This module does no I/O.

Dials, checks and probes go on for as long as a host owns addresses, which a vanished host does until it is removed.
Each probe also makes WireGuard repeat its handshake for 90 s. Some providers treat such traffic to an unused private
address as a scan. Stopping it all is no solution, because a mesh that was split would then never heal.

So the host becomes *dormant*. It is dialled every few minutes (`gossip.backoff`), and a control link ends that state.
Checks and probes pause meanwhile, except for a short time each hour, because a tunnel can return without its agent.
"""

from typing import Final

from msgspec import Struct

from gossip import PeerView
from ipam_crdt import RemoteViolation
from ipam_crdt.wire import decode_head

VANISHED_AFTER_S: Final = 3600.0
"""Silence after which the status offers to remove a host. It is longer than a reboot or ordinary maintenance."""
DORMANT_AFTER_S: Final = 3600.0
"""Silence after which a host becomes dormant."""
REMOVED_DORMANT_AFTER_S: Final = 30.0
"""The same for a removed host. Its tunnel may still be in use, so a short outage does not suffice."""
RETRY_INTERVAL_S: Final = 3600.0
"""Interval at which the checks and probes to a dormant host resume."""
RETRY_FOR_S: Final = 30.0
"""How long they resume."""


class Absence(Struct, frozen=True, kw_only=True):
    """What is known about a host whose agent and tunnel do not answer."""

    silent_s: float
    is_removed: bool


def is_dormant(absence: Absence, *, is_alone: bool) -> bool:
    """Return whether a silent host is dormant. `is_alone` is True if this host reaches no other one.

    A host that is alone may itself be cut off. The others then dial it only rarely, so it must keep dialling them.
    """
    if absence.is_removed:
        return absence.silent_s >= REMOVED_DORMANT_AFTER_S
    return absence.silent_s >= DORMANT_AFTER_S and not is_alone


def is_retried(absence: Absence) -> bool:
    """Return whether the checks and probes to a dormant host resume now."""
    return not absence.is_removed and absence.silent_s % RETRY_INTERVAL_S < RETRY_FOR_S


def has_vanished(view: PeerView, last_seen_s: float | None) -> bool:
    """Return whether a host has been unreachable for so long that it may be gone for good.

    An operator chooses a short lease for hosts that come and go, so such a lease shortens the time.
    """
    if view.reachable or last_seen_s is None:
        return False
    try:
        lease_s = decode_head(view.addresses).lease_s
    except RemoteViolation:
        return last_seen_s >= VANISHED_AFTER_S
    return last_seen_s >= min(lease_s, VANISHED_AFTER_S)
