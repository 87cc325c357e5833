"""Intervals, timeouts and limits for finding and maintaining a path to each peer. Times are in seconds."""

ROUND_INTERVALS_S = (0.1, 0.2, 0.4, 0.8)
"""Delays between successive rounds of connectivity checks during one attempt to find a direct path to a peer.

An attempt has one more round than there are delays.
"""
SIGNAL_AFTER_S = 0.1
"""How long this host sends checks to a peer before asking the peer, over the control links, to send checks too.

A peer without a NAT has answered by then and need not be asked.
"""
RELAY_AFTER_S = 0.3
FIRST_SEARCH_S_PER_PEER, FIRST_SEARCH_S_MAX = 0.03, 2.0
"""Extra time for a new peer to answer checks before this host sends it a signaling message or falls back to a relay.

The first value is multiplied by the number of peers in the mesh, and the second caps the result. A joining host must
answer checks from all peers at once, and signaling messages from them would only slow it down.
"""
SMALL_MESH_PEERS = 16
"""Number of peers up to which their combined retries cannot overload a joining host."""
NEW_PEER_PAUSE_S_PER_PATH, NEW_PEER_PAUSE_S_MAX = 0.08, 6.0
"""Extra delay between rounds of checks to a new peer, for each direct path beyond `SMALL_MESH_PEERS`, and its cap.

All hosts contact a joining host at once, so the interval grows with their number, as in RTCP (RFC 3550 §6.2). The
joining host has no paths yet and does not pause. If it needs a relay, its signal ends the other host's pause.
"""
NEW_PEER_PAUSES_BEFORE_SIGNAL = 3
"""Number of such pauses for which a host waits before it signals to a new peer that has not answered."""
BUSY_FALLBACK_FACTOR = 4.0
"""How long a busy host in a large mesh sends a new peer nothing but checks, as a multiple of the time by which its
timeouts are extended. The responses are probably just late, and signals, relays and streams would add to the load.
"""
CHECKS_MAX = 64.0
"""Maximum burst of connectivity checks that this host sends while looking for direct paths.

One burst covers all peers of a small mesh, whereas in a large mesh the peers are checked in turn.
"""
CHECKS_PER_SECOND = 10.0
"""Average rate of connectivity checks sent to find direct paths, however many peers are unreachable."""
URGENT_CHECKS_MAX = 2048.0
URGENT_CHECKS_PER_SECOND = 100.0
"""Average rate of checks for paths that have just failed. It is high because all paths may fail at the same time."""
URGENT_S = 10.0
"""How long after a path fails this host may send checks at a raised rate to find a new path to the peer.

Without this limit, two peers with one-way connectivity would keep triggering each other's checks forever.
"""
SEARCH_INTERVAL_S = 2.0
"""Delay before retrying after the first failed attempt to find a direct path. It doubles with each further failure."""
SEARCH_INTERVAL_MAX_S = 30.0
SEARCH_INTERVAL_URGENT_MAX_S = 4.0
"""Maximum delay between attempts to find a path to a peer that only gossip reaches, with not even a relay working."""
RETURN_RTT_MARGIN_S = 0.002
"""How much higher the round-trip time of a recovered direct path may be for this host to still switch back to it.

The comparison is with the path that replaced the failed one.
"""
ANSWER_TIMEOUT_S = 5.0
"""Time after which a response to a check is ignored. It is extended on hosts that are short of CPU time."""
TRIGGERED_CHECK_INTERVAL_S = 0.05
"""Minimum interval between the checks that this host sends in reaction to one peer's checks.

The interval grows when this host is short of CPU time. Otherwise the checks could add so much load that every response
times out. Neither host would then confirm the path, and they would trigger each other's checks forever.
"""
REFRESH_INTERVAL_S = 15.0
"""Interval between keepalive checks behind a NAT. Many NATs drop a mapping after 30 s (RFC 4787 §4.3 requires 120 s).
"""
REFRESH_WITHOUT_NAT_S = 100.0
"""Interval between keepalive checks on a path without a NAT. Stateful firewalls keep a flow for at least 120 s
(nf_conntrack_udp_timeout_stream on Linux).
"""
KEEPALIVE_DELAY_S = 0.3
"""Delay before the peer whose name sorts last sends its keepalive on a new path. Both ends may find the path at the
same time, and if both start a WireGuard handshake simultaneously, neither gets a session.
"""
RENEW_AFTER_S = 2 * KEEPALIVE_DELAY_S
"""Delay before forcing a new WireGuard handshake on a new path, if neither end's keepalive has produced a session.

Only the peer whose name sorts first forces the handshake. Without the delay, it could destroy a session that has just
been established. WireGuard ignores a handshake that arrives within 20 ms of the previous one, so the forced handshake
could fail too, leaving the tunnel down until the retry 5 s later.
"""
REAPPLY_AFTER_S = (0.2, 0.5, 1.0, 2.0)
"""When to set a peer's new endpoint on the WireGuard device again, in seconds after switching paths.

Late packets from the old path can make WireGuard roam back to the old endpoint.
"""
REAPPLY_FIRST_AFTER_S = (2.0,)
"""Delays, in seconds after the first path to a peer is found, at which the peer's WireGuard endpoint is set again.

WireGuard replaces a peer's endpoint with the source address of the peer's latest packet (roaming). If the peer has
chosen a different path, its packets therefore overwrite the endpoint that this host chose.
"""
SIGNAL_INTERVAL_S = 0.25
"""Minimum interval between the signaling messages that this host sends to one peer in order to set up a path."""
SIGNALS_MAX = 256.0
SIGNALS_PER_SECOND = 10.0
"""Rate limit on the signaling messages that this host sends to set up paths, for all peers combined.

Excess messages are dropped, and the next attempt to find a path sends a new one.
"""
ALLOCATIONS_MAX = 256.0
ALLOCATIONS_PER_SECOND = 2.0
"""Rate limit on the new relay allocations that this host requests, for all peers combined.

Setting up one allocation may take ten request packets. The burst size, `ALLOCATIONS_MAX`, is large enough to move every
path off a full relay.
"""
ALLOCATION_INTERVAL_S = 0.15
"""Interval between allocation requests to a relay until both peers hold an allocation there.

The interval grows when this host is short of CPU time.
"""
SETTLE_S = 1.0
"""How long this host keeps sending frequent allocation requests after it switches a path to a relay.

Each request says that this host now sends through the relay, and the relay passes that news on to the other peer. The
requests are repeated because some may be lost.
"""
ALLOCATION_TIMEOUT_S = 1.5
ALLOCATION_REFRESH_INTERVAL_S = 5.0
ALLOCATION_RETRY_INTERVAL_S = 0.7
"""Interval between allocation requests to a relay after the path through it has failed, in case it is restarting."""
RELAY_TIMEOUT_S = 13.0
"""How long the relay in use may leave allocation requests unanswered before this host abandons it.

This applies even if the relay still forwards packets.
"""
FIRST_ANSWER_TIMEOUT_S = 9.0
"""Time after which a relay is abandoned if the tunnel through it has never answered a probe. This is long enough for
two handshake attempts.
"""
FAILURE_KEPT_S = 600.0
"""How long this host remembers that a relay has failed.

During this time it prefers the relays whose lineages have the least in common with the failed relay's lineage.
"""
AVOID_S = 20.0
"""How long this host waits before trying a failed relay again."""
AVOID_LATE_PEER_S = 3.0
"""How long this host avoids a relay that responded, but at which the remote peer requested no allocation.

The time is short because the remote peer may simply have been late.
"""
CONCURRENT_RELAYS_MAX = 2
RELAYS_ANNOUNCED_MAX = 8
STREAM_RELAYS_ANNOUNCED_MAX = 4
"""Maximum number of extra relays that this host announces to a peer when the list of announced relays is full.

The extra relays are those that this host or the peer reaches over a stream. They may be the only relays that both ends
can use.
"""
STREAM_COST_S = 10.0
"""Penalty added to the round-trip time of a relay that is reached over a stream, so that UDP relays are preferred.

The round-trip times that this host announces include the penalty, so peers that run older releases prefer UDP relays
too.
"""
STREAM_AFTER_S = 1.5
"""How long a peer must be without a path before this host starts dialling streams to reach it.

Until `OTHER_STREAMS_AFTER_S` has passed, this host dials only hosts that it already has an outbound control link to.
"""
OTHER_STREAMS_AFTER_S = 3.0
"""How long a peer must be without a path before this host dials streams to any host that could provide one.

Before that, it dials only hosts that it has an outbound control link to, one of which is often a usable relay.
"""
STREAM_POLL_INTERVAL_S = 0.5
"""How often this host reconsiders opening streams while it is looking for a path to a peer."""
STREAM_DIALS_MAX = 8.0
STREAM_DIALS_PER_SECOND = 1.0
"""Rate limit on stream dials to peers without an outbound control link. Each dial costs both ends a TLS handshake."""
STREAM_BACKOFF_S = 0.25
STREAM_BACKOFF_MAX_S = 30.0
"""Maximum delay between stream dials to the same peer. The delay doubles until a stream to the peer is used."""
STREAM_REVIEW_INTERVAL_S = 1.0
STREAM_USE_GAP_S = 7.0
"""How long a stream still counts as in use after its last activity.

This exceeds the 5 s between refreshes of a relay allocation, so the refreshes alone keep a stream to a relay in use.
"""
STREAM_IDLE_S = 12.0
"""How long a stream may be idle before it is closed.

The delay lets the peer keep using the stream if it switches to another path later than this host does.
"""
STREAM_NEEDED_AFTER_S = 3.0
"""How long a stream must be in use before this host concludes that UDP does not work.

By then, a complete attempt to find a UDP path has failed.
"""
