"""The states of one tunnel as its probes show them, and the transitions between them. This module does no I/O.

    from                to          when
    NEW                 ANSWERING   the first response arrives
    NEW                 SILENT      `SILENT_AFTER_PROBES` probes in a row are unanswered
    ANSWERING           AWAITING    a probe is sent
    AWAITING            ANSWERING   a response arrives
    AWAITING            SILENT      `SILENT_AFTER_PROBES` probes in a row are unanswered
    SILENT              AWAITING    a tunnel that once worked is probed on another path
    SILENT              BLOCKED     `BLOCKED_AFTER_S` have passed since the tunnel got a path
    SILENT, BLOCKED     ANSWERING   a response arrives
    any                 ON_TEST     `trials` asks for a test
    ON_TEST             as before   the test has a result, or the tunnel gets a path

A response may come from the peer's agent or from its kernel. A tunnel "gets a path" when the device is given an
endpoint that has answered a connectivity check. That restarts the count of unanswered probes.

The path finder hears of silence once, and once more for each path that the tunnel gets. Otherwise it would keep
forever a path that broke before it carried the first response. It hears nothing of a tunnel that has had neither a path
nor a response.

In a large mesh, an idle tunnel's session expires between its probes. One lost handshake then silences it for 5 s on a
sound path, and a host with a weak uplink would move one tunnel after another to a relay. So the report of such a
silence is postponed, unless traffic or a request for a probe makes it urgent. But packets that wait for the handshake
show in no counter. The path finder therefore hears that the tunnel has *stalled*, and finds a cut path with checks.
"""

from enum import Enum, auto
from ipaddress import IPv4Address

from msgspec import Struct, field

from gossip import PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.probing.probe_history import Probe, ProbeHistory
from weavemesh.mesh.connectivity.probing.trial_probes import TrialProbes
from weavemesh.mesh.connectivity.timers import earliest

SILENT_AFTER_PROBES = 4
"""Number of unanswered probes in a row that make a tunnel silent. Each recent loss adds one."""
BLOCKED_AFTER_S = 7.0
"""How long a tunnel may take to answer on a path that answers checks. WireGuard retries a handshake after 5 s."""
SESSION_MAY_EXPIRE_AFTER_S = 60.0
"""Pause after which a tunnel may need a handshake. WireGuard renews a session from 120 s on, and drops it at 180 s."""
POSTPONED_REPORT_S = 22.0
"""How long the report of silence is postponed after such a pause. WireGuard sends four more handshakes meanwhile."""
OVERDUE_AFTER_S = 0.3
"""Minimum time after which a response is overdue."""
OVERDUE_AFTER_RTTS = 3
"""Number of round-trip times after which a response on a slow path is overdue."""
OVERDUE_MARGIN_S = 0.1
"""Time that is added to those round-trip times."""
AGENT_LAG_MAX_S = 0.5
"""How long a probe may wait for the agent while the kernel keeps responding, before the agent counts as silent."""
RTT_SMOOTHING = 0.25
"""Weight of a new sample in the smoothed round-trip time. RFC 6298 uses 1/8, but probes are rarer than TCP segments."""


class TunnelState(Enum):
    """The state of a tunnel. The module's docstring lists the transitions."""

    NEW = auto()
    """The tunnel has never answered, and has not had enough probes to count as silent."""
    ANSWERING = auto()
    """The tunnel works, and no probe has been sent since the last response."""
    AWAITING = auto()
    """The tunnel has worked before, and a probe is outstanding. It is repeated quickly once its response is overdue."""
    SILENT = auto()
    """Neither the peer's agent nor its kernel responds. Probes continue at a slower rate."""
    BLOCKED = auto()
    """The tunnel stays silent on a path that answers checks, so something drops only WireGuard's packets."""
    ON_TEST = auto()
    """The tunnel is on the path of a trial. Only `trial_probes` judges it, and the old path's results are kept."""


class Verdict(Enum):
    """What the unanswered probes say when the next probe is due."""

    TOO_EARLY = auto()
    """Too few probes are unanswered to call the tunnel silent."""
    SILENT = auto()
    """The tunnel is silent, but that has been reported already, or a handshake may still succeed."""
    POSTPONE_REPORT = auto()
    """The tunnel has just become silent, but a lost handshake may explain that, and nobody is waiting for it."""
    REPORT_SILENCE = auto()
    """The tunnel is silent, and the path finder must hear of it now."""


class Tunnel(Struct):
    """What the probes have shown about the tunnel to one peer. Only its methods change its fields."""

    name: PeerName
    address: IPv4Address
    """The peer's mesh address, to which probes are sent."""
    endpoint: Endpoint | None = None
    """The endpoint of the tunnel's latest path, or None if it has never had one."""
    history: ProbeHistory = field(default_factory=ProbeHistory)
    """The probes on that path."""
    test: TrialProbes | None = None
    rtt_s: float | None = None
    """The smoothed round-trip time, or None if it is unknown."""
    last_answer: float | None = None
    """When the peer's agent or kernel last responded, or None if neither ever has."""
    unanswered: int = 0
    """Number of probes since the last response, the last path or the start of the last test."""
    agent_awaited_since: float | None = None
    """When the first probe was sent that the agent has yet to answer, or None if there is none. Echoes do not count."""
    is_silent: bool = False
    """True from the verdict of silence until the next response, even if the tunnel gets a path in between."""
    is_silence_reported: bool = False
    """True if the path finder has heard of the silence since the tunnel last got a path."""
    no_report_before: float | None = None
    """Until when silence is not reported because a handshake may be pending, or None if there is no such delay."""
    blocked_at: float | None = None
    """When silence starts to mean that the tunnel is blocked. None unless it has got a path since the last response."""
    is_urgent: bool = False
    """True if the tunnel has been in use since the last response, or a probe has been requested."""
    has_unanswered_traffic: bool = False
    """True if the next probe is for traffic that has got no answer."""
    probed_on_demand_at: float | None = None
    """When the last such probe was sent, or None if there has been none."""

    # -- queries --------------------------------------------------------------------------------------

    def state(self, now: float) -> TunnelState:
        if self.test is not None:
            return TunnelState.ON_TEST
        if self.has_answered and self.is_verdict_pending(now):
            return TunnelState.AWAITING
        if self.is_silent:
            return TunnelState.BLOCKED if self._is_handshake_overdue(now) else TunnelState.SILENT
        return TunnelState.ANSWERING if self.has_answered else TunnelState.NEW

    def verdict(self, now: float, *, gossip_delay_s: float = 0.0) -> Verdict:
        """Decide whether the tunnel is silent. Call this when the last probe has had its time to be answered.

        A peer answers checks once it has this host's key, but drops the tunnel's packets until it also knows this
        host's addresses. So a tunnel that has never answered gets `gossip_delay_s` more before it is reported.
        """
        if self.unanswered < self.silent_after_probes:
            return Verdict.TOO_EARLY
        if not self.has_answered and not self._is_handshake_overdue(now - gossip_delay_s):
            # This includes a tunnel without a path. A report could cross its first path, and fail it untested.
            return Verdict.SILENT
        if not self._may_report_silence(now):
            return Verdict.SILENT
        if self._may_have_lost_session(now) and not self.is_urgent and not self.is_silent:
            return Verdict.POSTPONE_REPORT
        return Verdict.REPORT_SILENCE

    @property
    def has_answered(self) -> bool:
        return self.last_answer is not None

    @property
    def is_alive(self) -> bool:
        return self.last_answer is not None and not self.is_silent

    @property
    def silent_after_probes(self) -> int:
        """The number of unanswered probes that make this tunnel silent. A lossy path drops several in a row."""
        return SILENT_AFTER_PROBES + self.history.recent_losses

    @property
    def overdue_s(self) -> float:
        """The time after which a response is overdue, unless hosts are busy."""
        rtt_s = self.rtt_s if self.test is None else self.test.rtt_s
        if rtt_s is None:
            return OVERDUE_AFTER_S
        return max(OVERDUE_AFTER_S, OVERDUE_AFTER_RTTS * rtt_s + OVERDUE_MARGIN_S)

    @property
    def active_history(self) -> ProbeHistory:
        """The history to which probes and responses currently belong."""
        return self.history if self.test is None else self.test.history

    @property
    def agent_silent_since(self) -> float | None:
        """The time since which only the peer's kernel has responded, or None if that is not the case."""
        if self.agent_awaited_since is None or self.last_answer is None:
            return None
        has_kernel_responded_since = self.last_answer > self.agent_awaited_since + AGENT_LAG_MAX_S
        return self.agent_awaited_since if has_kernel_responded_since else None

    def is_verdict_pending(self, now: float) -> bool:
        """Return whether probes are outstanding, and more of them would lead to a report of silence."""
        return self.unanswered > 0 and self._may_report_silence(now)

    def is_fresh_evidence(self, probe: Probe) -> bool:
        """Return whether a response to `probe` shows that the tunnel works now.

        A slow agent may respond long after its kernel has responded to the same probe or to a later one. The path may
        have failed since, so such a response must not interrupt the retries.
        """
        if probe.is_answered or probe.is_echoed:
            return False
        return self.last_answer is None or probe.sent_at >= self.last_answer

    def _may_report_silence(self, now: float) -> bool:
        if self.is_silence_reported:
            return False
        return self.no_report_before is None or now >= self.no_report_before

    def _may_have_lost_session(self, now: float) -> bool:
        """Return whether the tunnel is still on its path, and has paused for long enough to need a handshake."""
        if self.last_answer is None or self.blocked_at is not None:
            return False
        return now > self.last_answer + SESSION_MAY_EXPIRE_AFTER_S

    def _is_handshake_overdue(self, now: float) -> bool:
        return self.blocked_at is not None and now >= self.blocked_at

    def _may_await_handshake(self, endpoint: Endpoint, now: float) -> bool:
        """Return whether silence on the path to `endpoint` may only mean that WireGuard has no session yet.

        Silence is normally reported within about a second, so that a broken path is replaced quickly. But a tunnel
        without a session stays silent on a sound path until WireGuard retries its handshake. The path finder would
        leave each such path before it could work.
        """
        if not self.has_answered:
            return True
        if not self.is_silent:
            return False
        # If the failed path answers checks again, or the tunnel is blocked, a broken path does not explain the silence.
        return endpoint == self.endpoint or self._is_handshake_overdue(now)

    # -- transitions ----------------------------------------------------------------------------------

    def set_path(self, endpoint: Endpoint, now: float, *, handshake_due: float) -> None:
        """Start judging the tunnel afresh on a path that answers checks. It should work by `handshake_due`."""
        self.no_report_before = handshake_due if self._may_await_handshake(endpoint, now) else None
        self.is_silence_reported = False
        # A further path does not postpone this time, because the tunnel has not answered on the earlier one either.
        self.blocked_at = earliest(self.blocked_at, handshake_due)
        if endpoint != self.endpoint:
            self.endpoint = endpoint
            self.history = ProbeHistory()
            if self.is_silent:
                self.rtt_s = None
        self.test = None
        self.unanswered = 0
        self.agent_awaited_since = None

    def note_probe(self, probe: Probe) -> None:
        """Record a probe that is not part of a test."""
        self.history.probes.append(probe)
        self.unanswered += 1
        if self.has_unanswered_traffic:
            self.has_unanswered_traffic = False
            self.probed_on_demand_at = probe.sent_at
        if self.agent_awaited_since is None:
            self.agent_awaited_since = probe.sent_at

    def note_agent_response(self, probe: Probe) -> None:
        """Record that the agent has answered `probe`. It is no longer expected to answer earlier ones."""
        probe.is_answered = True
        if self.agent_awaited_since is not None and probe.sent_at >= self.agent_awaited_since:
            self.agent_awaited_since = self.active_history.next_sent_at(probe)

    def mark_alive(self, now: float, *, rtt_s: float) -> None:
        """Record fresh evidence that the tunnel works, with the smoothed round-trip time that results from it."""
        self.rtt_s = rtt_s
        self.last_answer = now
        self.unanswered = 0
        self.is_silent = False
        self.is_silence_reported = False
        self.no_report_before = None
        self.blocked_at = None
        self.is_urgent = False
        self.has_unanswered_traffic = False

    def mark_silent(self) -> None:
        self.is_silent = True

    def postpone_report(self, now: float) -> None:
        self.no_report_before = now + POSTPONED_REPORT_S

    def mark_urgent(self) -> None:
        """End any postponement of a report. A new path keeps its time for a handshake."""
        self.is_urgent = True
        if self.blocked_at is None:
            self.no_report_before = None

    def note_unanswered_traffic(self) -> None:
        self.has_unanswered_traffic = True

    def mark_silence_reported(self) -> None:
        self.is_silence_reported = True
        self.no_report_before = None

    def start_test(self, test: TrialProbes) -> None:
        self.test = test
        self.unanswered = 0

    def end_test(self) -> None:
        self.test = None


def smoothed_rtt_s(previous_s: float | None, sample_s: float) -> float:
    """Return the estimate of the round-trip time after a new sample.

    The first probes on a path may have waited for a handshake, and smoothing would take many rare probes to forget
    that. A sample of less than half the estimate therefore replaces it.

    >>> smoothed_rtt_s(None, 1.0), smoothed_rtt_s(1.0, 2.0), smoothed_rtt_s(1.0, 0.25)
    (1.0, 1.25, 0.25)
    """
    if previous_s is None or sample_s < previous_s / 2:
        return sample_s
    return sample_s + (1 - RTT_SMOOTHING) * (previous_s - sample_s)
