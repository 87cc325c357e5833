"""Decides when each tunnel is probed next. This module does no I/O.

Probing every tunnel once a second would find each failure quickly, but its cost would grow with the mesh, and most
tunnels of a large mesh are idle. So the interval depends on what a failure would cost, and on what is known about the
tunnel. `Cadence` names the cases. While a tunnel is `AWAITING`, timeouts take the place of that interval.
"""

from collections.abc import Sized
from enum import Enum, auto
from math import ceil
from random import Random
from typing import assert_never

from gossip import PeerName
from gossip.adaptive_timeout import AdaptiveTimeout
from weavemesh.mesh.connectivity.probing.probe_history import HEAVY_LOSS
from weavemesh.mesh.connectivity.probing.tunnel_state import Tunnel, TunnelState
from weavemesh.mesh.connectivity.timing import retry_s
from weavemesh.mesh.limits.lineages import LineageOf, is_unproven

# -- tunnels that have never answered -------------------------------------------------------------------

FIRST_PROBE_AFTER_S = 1.0
"""Delay before the first probe to a new peer, by which time a path has usually been found. An earlier probe would start
a WireGuard handshake that collides with the one on the first path, and leave both ends without a session.
"""
FIRST_INTERVAL_S = 0.5
"""Shortest interval between probes on a tunnel that has never answered."""
SMALL_MESH_PEERS_MAX = 16
"""Number of peers up to which all such tunnels are probed at that interval."""
FIRST_BACKOFF_SHARE = 0.5
"""In a larger mesh, the interval is this share of the time for which the tunnel has not answered on its path."""
PATHLESS_PROBES_PER_SECOND = 0.5
"""Rate of the probes to all peers that have no path. It is also the rate at which that back-off ends."""
SPECULATIVE_PROBES_PER_SECOND = 0.05
"""Rate of the probes to all unproven peers that have no path. Each makes WireGuard retry its handshake for 90 s."""

# -- tunnels that have answered -------------------------------------------------------------------------

USED_INTERVAL_S = 0.94
"""Interval between probes on a tunnel in use. It finds a reduced MTU before TCP's third retransmission after 1.4 s,
and so avoids a stall of 3 s (RFC 6298 §5, with Linux's minimum timeout).
"""
NEWLY_USED_WITHIN_S = 0.15
"""Maximum delay before a tunnel that starts to carry traffic is probed. Its last probe may be minutes old."""
IDLE_PROBES_PER_SECOND = 0.25
"""Rate of probes on all idle tunnels together, apart from one. They keep `weavemesh status` up to date.

Among 25 hosts, a lower rate saves nothing, because keepalive checks then take the place of the probes.
"""
ONLY_IDLE_TUNNEL_INTERVAL_S = 2.0
"""Interval between probes on an idle tunnel that shares that rate with no other."""
IDLE_INTERVAL_MIN_S = USED_INTERVAL_S
"""Shortest interval on an idle tunnel that is watched or does not answer. It needs no more probes than one in use."""
IDLE_BACKOFF_MAX_S = 20.0
"""Interval at which the back-off ends for an idle tunnel whose agent does not answer."""
WATCHED_FOR_S = 15.0
"""How long idle tunnels are probed at a higher rate after a client has asked for that."""
ON_DEMAND_INTERVAL_MIN_S = 2.0
"""Shortest interval between the probes that unanswered traffic causes on one tunnel. One-way traffic is never answered.
"""
ON_DEMAND_PROBES_PER_SECOND = 12.0
"""That interval grows with the mesh, so that a host sends at most this many such probes, and receives no more."""
RETRY_INTERVAL_S = 0.15
"""Interval between the retries of a probe whose response is overdue."""
AFTER_TEST_S = USED_INTERVAL_S
"""Delay between the end of a trial's test and the next regular probe."""

# -- tunnels in use that lose probes --------------------------------------------------------------------

LOSS_INTERVAL_S = 0.15
"""Interval between probes after a loss. The usual rate gives too few samples to tell whether the loss is heavy."""
BORDERLINE_INTERVAL_S = LOSS_INTERVAL_S / 2
"""That interval while the loss is near `HEAVY_LOSS`. TCP adapts to a throttle and hides most of its loss, which then
hovers below the threshold.
"""
BORDERLINE_LOSS_MIN = HEAVY_LOSS / 2
"""Loss above which it is near `HEAVY_LOSS`."""
BORDERLINE_LOSS_MAX = HEAVY_LOSS * 2
"""Loss below which it is near `HEAVY_LOSS`."""
LASTING_LOSS_AFTER_S = 30.0
"""How long heavy loss is measured with fast probes. Afterwards they would only add to the congestion."""
SLOW_AGENT_AFTER_S = USED_INTERVAL_S
"""How long a probe may wait for the agent before fast probes stop. They would only burden a slow agent."""
SPARED_INTERVAL_S = USED_INTERVAL_S
"""Interval between probes on a lossy tunnel that is spared the fast probes for one of these two reasons."""

# -- all tunnels ----------------------------------------------------------------------------------------

JITTER_MIN = 0.9
"""Smallest random factor on an interval. The factor keeps the probes of different tunnels apart."""
JITTER_MAX = 1.1
"""Largest random factor on an interval."""
WAKE_UP_SLOT_S = 0.1
"""Regular probes are postponed to a multiple of this time, so that several share one wake-up of the agent."""


class Cadence(Enum):
    """The reason for the interval between a tunnel's probes."""

    FIRST_CONTACT = auto()
    """The tunnel has never answered, and it is in use or the mesh is small."""
    FIRST_CONTACT_BACKOFF = auto()
    """The tunnel has never answered in a large mesh, but it has a path."""
    PATHLESS = auto()
    """The tunnel has neither answered nor had a path in a large mesh."""
    SPECULATIVE = auto()
    """As `PATHLESS`, and the peer is unproven, so it may be a Sybil host."""
    LOSS = auto()
    """The tunnel carries traffic and has lost a probe recently, so more samples are needed."""
    BORDERLINE_LOSS = auto()
    """As `LOSS`, and it is hard to tell whether the loss is heavy."""
    SPARED = auto()
    """As `LOSS`, but the agent is slow, or the loss has long been known to be heavy."""
    IN_USE = auto()
    """The tunnel carries traffic, which a failure would interrupt."""
    IDLE = auto()
    """The tunnel carries no traffic, so it shares one rate with all other idle tunnels, even if it loses probes."""


def cadence_before_first_response(
    tunnel: Tunnel, *, is_used: bool, is_small_mesh: bool, is_peer_unproven: bool
) -> Cadence:
    """Decide how often to probe a tunnel that has never answered. Such probes are costly, as each needs a handshake."""
    if is_used or is_small_mesh:
        return Cadence.FIRST_CONTACT
    if tunnel.endpoint is not None:
        return Cadence.FIRST_CONTACT_BACKOFF
    return Cadence.SPECULATIVE if is_peer_unproven else Cadence.PATHLESS


def cadence_after_first_response(tunnel: Tunnel, now: float, *, is_used: bool) -> Cadence:
    """Decide how often to probe a tunnel that works, or that has worked before."""
    if not is_used:
        return Cadence.IDLE
    history = tunnel.history
    if history.recent_losses == 0 or tunnel.is_silent:
        return Cadence.IN_USE
    if _waited_for_agent_s(tunnel, now) >= SLOW_AGENT_AFTER_S:
        return Cadence.SPARED
    if history.heavy_since is not None and now >= history.heavy_since + LASTING_LOSS_AFTER_S:
        return Cadence.SPARED
    if BORDERLINE_LOSS_MIN < history.loss < BORDERLINE_LOSS_MAX:
        return Cadence.BORDERLINE_LOSS
    return Cadence.LOSS


def _waited_for_agent_s(tunnel: Tunnel, now: float) -> float:
    return 0.0 if tunnel.agent_awaited_since is None else now - tunnel.agent_awaited_since


class ProbeSchedule:
    """Computes the time of a tunnel's next probe. It changes no tunnel and sets no timer."""

    def __init__(self, tunnels: Sized, *, rng: Random, timeouts: AdaptiveTimeout, lineage_of: LineageOf) -> None:
        """Create the schedule. `tunnels` is the prober's own collection, whose size is that of the mesh."""
        self._tunnels = tunnels
        self._rng = rng
        self._timeouts = timeouts
        self._lineage_of = lineage_of
        self.used: frozenset[PeerName] = frozenset()
        """The peers whose tunnels carry traffic. The prober keeps this up to date."""
        self.answered: set[PeerName] = set()
        """The peers that have answered at least once. The prober keeps this up to date."""
        self._watched_until: dict[float, float] = {}
        """Maps each rate that a watching client has asked for to the time at which that request expires."""

    # -- the time of the next probe -----------------------------------------------------------------------

    def first_probe_at(self, tunnel: Tunnel, now: float) -> float:
        """Return when to probe a new peer, unless a path to it is found earlier."""
        if self._cadence(tunnel, now) is Cadence.SPECULATIVE:
            # Sybil hosts may appear by the thousand, so even their first probes are spread over the whole interval.
            return now + FIRST_PROBE_AFTER_S + self._rng.uniform(0, self._interval_s(tunnel, now))
        return now + FIRST_PROBE_AFTER_S

    def after_probe(self, tunnel: Tunnel, now: float) -> float:
        """Return when to probe again if the probe that has just been sent gets no response."""
        if tunnel.state(now) is TunnelState.AWAITING:
            return now + self._retry_pause_s(tunnel)
        pause_s = self._timeouts.extend(self._interval_s(tunnel, now)) * self._rng.uniform(JITTER_MIN, JITTER_MAX)
        # Silence is only reported when a probe is due, so a long interval must not delay the report.
        if tunnel.no_report_before is not None and tunnel.no_report_before > now:
            pause_s = min(pause_s, tunnel.no_report_before - now)
        return now + pause_s

    def after_response(self, tunnel: Tunnel, now: float, *, is_first: bool) -> float:
        """Return when to probe a tunnel that is `ANSWERING`. `is_first` is True if it was new or silent until now."""
        # When a mesh forms, all peers respond for the first time together, so their next probes are spread out.
        factor_min = 0.0 if is_first else JITTER_MIN
        # With the wait for a slot, `USED_INTERVAL_S` is as long as TCP allows, so the factor must not stretch it.
        factor_max = 1.0 if tunnel.name in self.used else JITTER_MAX
        pause_s = self._rng.uniform(factor_min, factor_max) * self._interval_s(tunnel, now)
        # After a slow response, the next probe may be due already.
        due = max(now, tunnel.history.probes[-1].sent_at + pause_s)
        return ceil(due / WAKE_UP_SLOT_S) * WAKE_UP_SLOT_S

    def on_demand_at(self, tunnel: Tunnel, now: float) -> float:
        """Return when to probe a tunnel because its traffic is unanswered."""
        if tunnel.probed_on_demand_at is None:
            return now
        interval_s = max(ON_DEMAND_INTERVAL_MIN_S, len(self.answered) / ON_DEMAND_PROBES_PER_SECOND)
        return max(now, tunnel.probed_on_demand_at + interval_s)

    def _retry_pause_s(self, tunnel: Tunnel) -> float:
        """Return how long to wait for the response to a probe while the tunnel is `AWAITING`.

        Waiting out the timeout of every retry would delay the verdict. Only the first probe gets the full timeout, so
        that a working tunnel needs no retries, and the last one, so that all responses can arrive before the verdict.
        """
        is_first = tunnel.unanswered == 1
        is_last = tunnel.unanswered >= tunnel.silent_after_probes
        if is_first or is_last:
            return self._timeouts.extend(tunnel.overdue_s)
        return RETRY_INTERVAL_S

    # -- intervals ----------------------------------------------------------------------------------------

    def _cadence(self, tunnel: Tunnel, now: float) -> Cadence:
        is_used = tunnel.name in self.used
        if tunnel.has_answered:
            return cadence_after_first_response(tunnel, now, is_used=is_used)
        return cadence_before_first_response(
            tunnel,
            is_used=is_used,
            is_small_mesh=len(self._tunnels) <= SMALL_MESH_PEERS_MAX,
            is_peer_unproven=is_unproven(self._lineage_of(tunnel.name)),
        )

    def _interval_s(self, tunnel: Tunnel, now: float) -> float:
        cadence = self._cadence(tunnel, now)
        match cadence:
            case Cadence.IN_USE:
                return USED_INTERVAL_S
            case Cadence.IDLE:
                return self._idle_interval_s(tunnel, now)
            case Cadence.LOSS:
                return LOSS_INTERVAL_S
            case Cadence.BORDERLINE_LOSS:
                return BORDERLINE_INTERVAL_S
            case Cadence.SPARED:
                return SPARED_INTERVAL_S
            case Cadence.FIRST_CONTACT:
                return FIRST_INTERVAL_S
            case Cadence.FIRST_CONTACT_BACKOFF:
                return retry_s(
                    FIRST_BACKOFF_SHARE * _waited_for_agent_s(tunnel, now),
                    shortest_s=FIRST_INTERVAL_S,
                    longest_s=len(self._tunnels) / PATHLESS_PROBES_PER_SECOND,
                )
            case Cadence.PATHLESS:
                return len(self._tunnels) / PATHLESS_PROBES_PER_SECOND
            case Cadence.SPECULATIVE:
                return len(self._tunnels) / SPECULATIVE_PROBES_PER_SECOND
            case _:
                assert_never(cadence)

    def _idle_interval_s(self, tunnel: Tunnel, now: float) -> float:
        """Return an idle tunnel's share of the common rate, or less if its agent is awaited or a client watches."""
        # Peers that have never answered are not counted, so that Sybil hosts do not slow the probes of real ones.
        other_idle_tunnels = len(self.answered) - len(self.used) - 1
        interval_s = max(ONLY_IDLE_TUNNEL_INTERVAL_S, other_idle_tunnels / IDLE_PROBES_PER_SECOND)
        if tunnel.agent_awaited_since is not None:
            waited_s = now - tunnel.agent_awaited_since
            backoff_s = retry_s(waited_s, shortest_s=IDLE_INTERVAL_MIN_S, longest_s=IDLE_BACKOFF_MAX_S)
            interval_s = min(interval_s, backoff_s)
        if (watched_s := self._watched_interval_s(now)) is not None:
            interval_s = min(interval_s, watched_s)
        return interval_s

    # -- clients that watch the tunnels -------------------------------------------------------------------

    def watch(self, probes_per_s: float, now: float) -> float | None:
        """Let the idle tunnels share this rate for `WATCHED_FOR_S`. If several clients watch, the highest rate applies.

        Return the new interval between a tunnel's probes if it has become shorter, and otherwise None.
        """
        before_s = self._watched_interval_s(now)
        self._watched_until[probes_per_s] = now + WATCHED_FOR_S
        interval_s = self._watched_interval_s(now)
        assert interval_s is not None
        return interval_s if before_s is None or interval_s < before_s else None

    def _watched_interval_s(self, now: float) -> float | None:
        """Return the interval that watching clients ask for, or None if no client is watching."""
        rates = [probes_per_s for probes_per_s, until in self._watched_until.items() if now < until]
        if not rates:
            return None
        return max(IDLE_INTERVAL_MIN_S, len(self.answered) / max(rates))
