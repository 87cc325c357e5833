"""Intervals, timeouts and limits for finding and maintaining a path to each peer. Times are in seconds."""

RETRY_S = 0.1
"""Shortest interval of the retry schedule."""
RETRY_MAX_S = 20.0
RETRY_ASKED_MAX_S = 4.0
"""Longest interval between the rounds of a search while there is no path, and the peer is asking for one."""
IDLE_RETRY_S_PER_PEER, IDLE_RETRY_S_MAX = 0.015, 2.0
"""What each peer adds to the shortest interval for an idle tunnel, and the cap. All hosts contact a host that joins or
returns at once, so the interval grows with their number, as in RTCP (RFC 3550 §6.2).
"""
RELAY_AFTER_S = 0.3
"""How long a direct path has to answer a check before a relay is tried."""
STREAM_AFTER_S = 1.5
"""Time without a path after which streams are dialled alongside outbound control links."""
LAST_RESORT_AFTER_S = 3.0
"""Time without a path after which anything is tried: streams to other hosts, and a direct path that was bad before."""
ANSWER_TIMEOUT_S = 5.0
"""Time after which a response to a check is ignored, a signal is out of date, and a step of a trial has failed."""

CHECKS_MAX, CHECKS_PER_SECOND = 64.0, 10.0
"""Burst and rate of the checks of all searches. One burst covers a small mesh."""
URGENT_CHECKS_MAX, URGENT_CHECKS_PER_SECOND = 2048.0, 100.0
"""Burst and rate of the checks for trials, and for paths that have just failed. All paths may fail at once."""
URGENT_S = 10.0
"""How long the checks for a failed path are urgent."""
SIGNALS_MAX, SIGNALS_PER_SECOND = 256.0, 10.0
"""Burst and rate of outgoing signals. Excess signals are dropped, and the next round sends a new one."""
ALLOCATIONS_MAX, ALLOCATIONS_PER_SECOND = 256.0, 2.0
"""Burst and rate of new relay allocations. One burst can move every path off a full relay."""
STREAM_DIALS_MAX, STREAM_DIALS_PER_SECOND = 8.0, 1.0
"""Burst and rate of stream dials to peers without an outbound control link. Each costs both ends a TLS handshake."""

REFRESH_INTERVAL_S = 15.0
"""Interval between keepalive checks behind a NAT. Many NATs drop a mapping after 30 s, despite RFC 4787 §4.3."""
REFRESH_WITHOUT_NAT_S = 100.0
"""Interval between keepalive checks without a NAT. Linux's stateful firewall keeps a UDP flow for 120 s."""
RETURN_RTT_MARGIN_S = 0.002
"""How much slower than its replacement a recovered direct path may be, and still be used again."""
KEEPALIVE_DELAY_S = 0.3
"""Delay before the peer whose name sorts last sends its keepalive on a new path. If both ends start a WireGuard
handshake simultaneously, neither gets a session.
"""
RENEW_AFTER_S = 2 * KEEPALIVE_DELAY_S
"""Delay before the controlling end forces a handshake on a new path, if neither keepalive has produced a session.

Without the delay, it could destroy a new session. WireGuard ignores a handshake within 20 ms of the previous one, so
the tunnel would then be down until the retry 5 s later.
"""
REAPPLY_AFTER_S = (0.2, 0.5, 1.0, 2.0)
"""When to set the endpoint again after a switch, because late packets from the old path make WireGuard roam back."""

ALLOCATION_TIMEOUT_S = 1.5
ALLOCATION_REFRESH_INTERVAL_S = 5.0
CONCURRENT_RELAYS_MAX = 2
RELAYS_ANNOUNCED_MAX = 8
STREAM_RELAYS_ANNOUNCED_MAX = 4
"""Number of further relays to announce that either end reaches over a stream. They may be the only common ones."""
STREAM_COST_S = 10.0
"""Penalty on the round-trip time of a relay that is reached over a stream. It is announced, so all releases obey it."""
STREAM_USE_GAP_S = 7.0
"""How long a stream counts as in use after its last activity. Refreshing a relay allocation thus keeps it in use."""
STREAM_IDLE_S = 12.0
"""How long an idle stream stays open, in case the peer switches to another path later than this host."""

TRIAL_PACKETS, TRIAL_INTERVAL_S = 40, 0.05
"""Number and spacing of the checks that screen a path, and of the probes that test it."""
AVOID_S = 30.0
"""How long a relay or a kind of path is avoided after its first failure."""
AVOID_FACTOR = 4
"""Factor by which that time grows with each failed trial."""
FAILURE_KEPT_S = 600.0
"""How long a failure is remembered, and the longest time for which a kind of path is avoided."""


def retry_s(elapsed_s: float, *, shortest_s: float = RETRY_S, longest_s: float = RETRY_MAX_S) -> float:
    """Return the delay before the next attempt. It equals the time since the first attempt, so it keeps doubling.

    >>> retry_s(0.0), retry_s(0.4), retry_s(3600.0)
    (0.1, 0.4, 20.0)
    """
    return max(shortest_s, min(elapsed_s, longest_s))
