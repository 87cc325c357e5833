"""Intervals, timeouts and limits for finding and maintaining a path to each peer. Times are in seconds.

Each constant has one purpose, even where two have the same value. Busy hosts extend most timeouts (`SharedTimeouts`).
The times after which a tunnel counts as silent or blocked are in `tunnel_state` and `probe_schedule`.
"""

# -- the search ---------------------------------------------------------------------------------------

ROUND_INTERVAL_S_MIN = 0.1
"""Interval between the first rounds of a search."""
ROUND_INTERVAL_S_MAX = 20.0
"""Longest interval between the rounds of a search."""
ROUND_INTERVAL_WITHOUT_PATH_S_MAX = 4.0
"""Longest interval between the rounds while there is no path, and the peer is asking for one."""
ROUND_JITTER_MAX = 1.1
"""Factor by which an interval may be stretched at random, so that the searches of many hosts drift apart."""
IDLE_DELAY_S_PER_PEER = 0.015
"""What each peer in the mesh adds to the first intervals for a tunnel that carries no traffic.

All hosts contact a host that joins or returns at once, so the interval grows with their number, as in RTCP (RFC 3550
§6.2).
"""
IDLE_DELAY_S_MAX = 2.0
"""The most that all peers together add to that interval."""
AWAITED_FOR_S = 10.0
"""How long after unanswered traffic a tunnel is spared that delay, because somebody is waiting for it."""
FIRST_RESPONSE_S = 0.1
"""How long the checks to a new peer may go unanswered before this host says in a signal that it has no path."""
CHECK_TIMEOUT_S = 5.0
"""Time after which a response to a check is ignored."""
TRIGGERED_CHECK_INTERVAL_S = 0.1
"""Shortest interval between the checks that a peer's checks trigger."""
SIGNAL_LIFETIME_S = 5.0
"""How long a signal's claims about the peer's path and loss are believed."""

CHECKS_MAX = 64.0
"""Burst of the checks of all searches that are not urgent. It covers a small mesh."""
CHECKS_PER_SECOND = 10.0
URGENT_CHECKS_MAX = 2048.0
"""Burst of the checks for trials and urgent searches. It is large because all paths may fail at once."""
URGENT_CHECKS_PER_SECOND = 100.0
URGENT_FOR_S = 10.0
"""How long a search stays urgent after its path has failed."""
SIGNALS_MAX = 256.0
"""Burst of outgoing signals. Excess signals are dropped, and the next round sends a new one."""
SIGNALS_PER_SECOND = 10.0

# -- replacing a path that is down --------------------------------------------------------------------

RELAY_AFTER_S = 0.3
"""Time without a path after which relays are tried."""
STREAM_AFTER_S = 1.5
"""Time without a path after which streams are dialled alongside outbound control links, or for a first packet."""
ANY_STREAM_AFTER_S = 3.0
"""Time without a path after which streams are dialled to other hosts too."""
LAST_ENDPOINT_HEAD_START_S = 0.3
"""How long the endpoint that WireGuard last used may take to answer before a doubtful rival replaces it."""
BAD_DIRECT_PATH_AFTER_S = 3.0
"""Time without a path after which a direct path that has failed before is taken without a trial."""

# -- keeping a path -----------------------------------------------------------------------------------

REFRESH_INTERVAL_S = 15.0
"""Interval between keepalive checks behind a NAT. Many NATs drop a mapping after 30 s, despite RFC 4787 §4.3."""
REFRESH_WITHOUT_NAT_S = 100.0
"""Interval between keepalive checks without a NAT. Linux's stateful firewall keeps a UDP flow for 120 s."""
REFRESH_BEHIND_FIREWALL_S = 25.0
"""That interval once a firewall has forgotten the path. Few forget a flow in less than 30 s."""
REOPENED_WITHIN_S = 5.0
"""If an idle path fails and works again within this time, a firewall had probably forgotten it."""
FIREWALL_KEPT_S = 86400.0
"""How long that conclusion holds. A short outage leads to it too, and must not add traffic forever."""
VERIFY_TIMEOUT_S = 0.3
"""How long a path that is being verified has to answer its check, beyond its round-trip time."""
VERIFY_DISPUTED_S = 0.4
"""That time if the peer says that it has no path. It includes a probe's first retry, which the kernel answers."""
VERIFY_STALLED_S = 0.8
"""That time for an idle tunnel that has stalled. It allows for enough checks that a lossy path answers one."""
VERIFY_INTERVAL_S = 0.12
"""Interval between the checks of a path that is being verified."""
RETURN_RTT_MARGIN_S = 0.002
"""How much slower than its replacement a recovered direct path may be, and still be used again."""

# -- moving to a better network -----------------------------------------------------------------------

FIRST_PATH_OPEN_S = 2.0
"""How long the first path of a new tunnel gives way to a better network without a trial."""
FIRST_RECHECK_S = 5.5
"""Time on a new direct path after which better networks are first checked. It exceeds `NEW_PATH_S`."""
RECHECK_INTERVAL_S = 20.0
"""Interval between these checks for a tunnel in use."""
IDLE_RECHECK_S_PER_PEER = 5.0
"""An idle tunnel's interval is at least this long for each peer, so that the checks do not grow with the mesh."""
IDLE_RECHECK_INTERVAL_S_MAX = 600.0
RECHECKED_ENDPOINTS_MAX = 4
"""Number of a peer's endpoints that get these checks. The best are taken."""
RECHECKS_MAX = 64.0
"""Burst of these checks for all peers. Those over the limit wait for their next turn."""
RECHECKS_PER_SECOND = 5.0

# -- switching to another path ------------------------------------------------------------------------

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
FOLLOW_PEER_AFTER_S = 5.0
"""How long this host must have used a path before it gives way to another one that the controlling end names."""

# -- relays -------------------------------------------------------------------------------------------

ALLOCATION_TIMEOUT_S = 1.5
"""How long an allocation is requested before it is given up, unless the path or a trial uses it."""
ALLOCATION_REQUEST_INTERVAL_S = 0.1
"""Interval between the first requests for an allocation."""
ALLOCATION_REFRESH_INTERVAL_S = 5.0
"""Interval to which the requests slow down while the allocation is in use."""
ALLOCATION_SETUP_S = 5.0
"""Age from which an allocation in use is expected to be answered, and to be held by both ends."""
RELAY_SILENT_AFTER_S = 10.0
"""Time without a response after which a relay's agent counts as silent. It spans two refreshes."""
NEXT_RELAY_AFTER_S = 0.1
"""Delay between the failure of a path's last allocation and the attempt at the next relays."""
ALLOCATIONS_MAX = 256.0
"""Burst of new allocations. It can move every path off a full relay."""
ALLOCATIONS_PER_SECOND = 2.0
CONCURRENT_RELAYS_MAX = 2
"""Number of relays that are tried at once for one path. A signal names that many, and the other end follows to them."""
RELAYS_ANNOUNCED_MAX = 8
"""Number of relays that a signal lists."""
STREAM_RELAYS_ANNOUNCED_MAX = 4
"""Number of further relays to announce that either end reaches over a stream. They may be the only common ones."""
STREAM_COST_S = 10.0
"""What each stream adds to a relay's round-trip time when relays are ranked. It exceeds any real round-trip time."""
RELAY_AVOIDED_S = 30.0
"""How long a relay that has failed for a path is not tried for it, while there are others."""
RELAY_FAILURE_KEPT_S = 600.0
"""How long such a failure counts against the relays of the same lineage."""
COMMON_CAUSE_WITHIN_S = 10.0
"""A relay that is silent within this time after a path has failed suggests that all of UDP is blocked."""
PROBE_ALL_INTERVAL_S = 10.0
"""Shortest interval between the probes of all direct tunnels that this suspicion causes."""

# -- streams ------------------------------------------------------------------------------------------

FEW_DIRECT_PATHS = 8
"""Number of direct paths up to which this host dials a new peer without waiting for that peer to dial."""
FIRST_DIAL_S_PER_PATH = 0.5
"""What each further direct path adds to that wait."""
FIRST_DIAL_S_MAX = 30.0
"""The longest such wait. In a starved crowd of 100, a new host answers its last checks after about 20 s."""
DIAL_INTERVAL_S_MIN = 0.1
"""Interval between the first dials of a stream to one peer."""
DIAL_INTERVAL_S_MAX = 20.0
STREAM_DIALS_MAX = 8.0
"""Burst of stream dials to peers without an outbound control link. Each costs both ends a TLS handshake."""
STREAM_DIALS_PER_SECOND = 1.0
STREAM_USE_GAP_S = 7.0
"""How long a stream counts as in use after its last activity. Refreshing a relay allocation thus keeps it in use."""
STREAM_REVIEW_INTERVAL_S = STREAM_USE_GAP_S / 2
"""Interval at which each open stream is examined. A stream that carries the tunnel is then noted as in use."""
STREAM_NEEDED_AFTER_S = 3.0
"""How long a stream must have been in use before UDP counts as blocked. A shorter use only bridges a search."""
STREAM_IDLE_S = 12.0
"""How long an idle stream stays open, in case the peer switches to another path later than this host."""

# -- trials -------------------------------------------------------------------------------------------

SCREENING_ROUNDS = 40
"""Number of checks that screen each candidate."""
SCREENING_INTERVAL_S = 0.05
LOSS_CEASED_AFTER_PROBES = 8
"""Number of probes that must pass in a row before a trial takes the current path's loss to be over.

A time without loss would prove nothing on a long path, which gets few probes during a screening.
"""
SCREENING_ROUNDS_PER_PROBE = 4
"""A lossy tunnel is probed once in this many rounds, to learn whether its loss lasts."""
SCREENING_PAUSE_S_MAX = 600.0
"""Longest pause between trials whose screenings keep failing, as they do if all paths share a weak uplink."""
REFRESH_AFTER_SCREENING_S = 0.1
"""How long each check of a screening holds back the regular request to the same relay."""
TRIAL_STEP_TIMEOUT_S = 5.0
"""Time after which a step of a trial has failed, unless the next one has begun."""
WARM_UP_MARGIN_S = 0.1
"""What a test waits beyond the handshake on its new path, before it counts lost probes."""
NEW_PATH_S = 5.0
"""A direct path that a trial leaves within this time after it was taken makes the candidate suspect."""
FAILED_TRIAL_KEPT_S = 600.0
"""How long after a failed trial the next one also tries a stream."""
AVOID_S_MIN = 30.0
"""How long a kind of path is avoided after it has first lost packets in the tunnel."""
AVOID_FACTOR = 4
"""Factor by which that time grows with each further failure."""
AVOID_S_MAX = 600.0
AVOID_RESET_AFTER_S = 600.0
"""How long after the end of an avoidance the next failure counts as the first again."""


def retry_s(elapsed_s: float, *, shortest_s: float, longest_s: float) -> float:
    """Return the delay before the next attempt. It equals the time since the first attempt, so it keeps doubling.

    >>> [retry_s(elapsed_s, shortest_s=0.1, longest_s=20.0) for elapsed_s in (0.0, 0.4, 3600.0)]
    [0.1, 0.4, 20.0]
    """
    return max(shortest_s, min(elapsed_s, longest_s))
