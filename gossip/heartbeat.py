"""The two timings of a link's heartbeat. `failure_detector.py` acts on their timeouts.

Heartbeats are most of an idle host's traffic, so their interval is as long as the goal allows: all peers learn of a
failure within 5 s. TCP alone would take minutes to detect one. Every link is watched all the time, so the goal holds
for any number of failures and in any topology.
"""

from msgspec import Struct


class Heartbeat(Struct, frozen=True, kw_only=True):
    """How often a link is pinged, and how long it may be silent. Both ends must use the same timing."""

    interval_s: float
    """The peer that dialled sends a ping at this interval and the other replies, so both ends receive a frame."""
    overdue_s: float
    """Silence after which the end that did not dial sends pings too, so that TCP has something to acknowledge."""
    suspect_s: float
    """Silence after which we suspect that the neighbour is dead. There is still time to ask other peers to ping it."""
    timeout_s: float
    """Silence after which the link is closed, unless TCP or another peer confirms that the neighbour is alive."""


LONG_HEARTBEAT = Heartbeat(interval_s=3.0, overdue_s=3.25, suspect_s=3.75, timeout_s=4.25)
"""The usual timing. It leaves 0.75 s for the update about a failure to cross the mesh."""

SHORT_HEARTBEAT = Heartbeat(interval_s=1.75, overdue_s=2.25, suspect_s=2.75, timeout_s=3.5)
"""The timing of links through a proxy.

Behind a proxy, TCP cannot tell a slow agent from a dead host. Such a link needs the wider margin before its timeout.
"""
