"""Computes a tunnel's loss from its recent probes, and tells lost packets from a slow agent. This module does no I/O.

The obvious measure of loss is the share of probes without a response. But the peer's agent sends the responses, so a
slow agent would look like a lossy path, and the search for a better path would slow it down further. Pings alone are
no better, because firewalls drop or limit them.

An unanswered probe therefore counts as lost only with further evidence. Either the agent promptly answers a later
probe, or the ICMP echo request that was sent with the probe is unanswered too.
"""

from collections import deque

from msgspec import Struct

PROBES_MAX = 100
"""Number of probes that a history keeps."""
WINDOW_S = 30.0
"""The loss is computed from the probes of this period, and from earlier ones as far back as the losses go."""
SAMPLES_MIN = 16
"""Number of samples from which the loss is computed even if they are older than `WINDOW_S`, as on an idle tunnel."""
RECENT_SAMPLES = 16
"""Number of the latest samples among which a loss counts as recent."""
HEAVY_LOSS = 0.15
"""Share of lost probes from which the loss is heavy."""
HEAVY_LOSS_PROBES = 12
"""Number of lost probes that heavy loss needs as well. A path that loses 2 % hardly ever gets there."""
HEAVY_LOSS_END = HEAVY_LOSS / 2
"""Share of lost probes below which the loss is no longer heavy."""
ABSENT_AFTER_ECHOES = 2
"""Number of probes in a row to which only the kernel responds before the agent counts as absent. Each recent loss adds
one, because a lossy path may drop a probe and deliver its echo.
"""


class Probe(Struct, gc=False, kw_only=True):
    """A probe that was sent, and its responses."""

    nonce: int
    sent_at: float
    packet_bytes: int
    """The size to which the probe was padded, or 0 for a short probe."""
    has_echo: bool
    """True if an ICMP echo request was sent with the probe."""
    is_sample: bool
    """False if the probe says nothing about the path's loss, for example because it was sent during an outage."""
    is_answered: bool = False
    """True if the peer's agent has responded."""
    is_echoed: bool = False
    """True if the peer's kernel has responded to the echo request."""
    is_overtaken: bool = False
    """True if the agent has promptly answered a later probe first."""

    def is_lost(self, overdue_before: float) -> bool | None:
        """Return whether the network has lost the probe, or None if that is unknown."""
        if not self.is_sample:
            return None
        if self.is_answered:
            return False
        if self.is_overtaken:
            return True
        if self.is_echoed:
            return False
        if self.has_echo and self.sent_at < overdue_before:
            return True
        return None


class ProbeHistory:
    """The recent probes on one path, oldest first, and the loss that `update` has last computed from them."""

    def __init__(self) -> None:
        self.probes = deque[Probe](maxlen=PROBES_MAX)
        self.loss = 0.0
        """Share of the samples that were lost, from 0 to 1."""
        self.recent_losses = 0
        """Number of losses among the last `RECENT_SAMPLES` samples."""
        self.passed_in_a_row = 0
        """Number of samples since the last lost one, or 0 if none is lost."""
        self.heavy_since: float | None = None
        """When the loss became heavy, or None while it is not heavy."""

    @property
    def is_loss_heavy(self) -> bool:
        return self.heavy_since is not None

    def find(self, nonce: int) -> Probe | None:
        return next((probe for probe in reversed(self.probes) if probe.nonce == nonce), None)

    def next_sent_at(self, probe: Probe) -> float | None:
        """Return when the first probe after `probe` was sent, or None if there is none."""
        if probe is self.probes[-1]:
            return None
        return next((later.sent_at for later in self.probes if later.sent_at > probe.sent_at), None)

    def skipped_by(self, answered: Probe) -> list[Probe]:
        """Return the probes just before `answered` that the agent should have answered first, the latest first.

        An agent that answers a probe but not the ones before it has probably never received them. However, an agent
        that was stopped for a while leaves the same gap. The echoes tell the two cases apart: if the kernel has
        responded to most probes of the gap, the agent was absent, and no probe is returned.
        """
        gap = self._unanswered_before(answered)
        echoed = sum(1 for probe in gap if probe.is_echoed)
        was_absent = echoed >= ABSENT_AFTER_ECHOES + self.recent_losses and echoed > len(gap) / 2
        return [] if was_absent else gap

    def _unanswered_before(self, answered: Probe) -> list[Probe]:
        """Return the unbroken run of unanswered probes that ends just before `answered`, the latest first."""
        gap: list[Probe] = []
        for probe in self.probes:
            if probe is answered:
                break
            if probe.is_answered:
                gap.clear()
            else:
                gap.append(probe)
        return gap[::-1]

    def discount_outage(self, *, since: float | None, until: float) -> None:
        """Exclude the probes of an outage from the loss. `since` is None if the tunnel has never worked before.

        Otherwise a tunnel that has just recovered would look lossy, and its path would be replaced.
        """
        for probe in self.probes:
            if (since is None or since <= probe.sent_at) and probe.sent_at < until:
                probe.is_sample = False

    def update(self, now: float, *, overdue_before: float) -> None:
        """Compute the loss again. Responses to the probes that were sent before `overdue_before` are overdue.

        An idle tunnel gets too few probes in `WINDOW_S` to show heavy loss. A longer window would show a loss long
        after its end. So older probes count only until `RECENT_SAMPLES` in a row have passed.
        """
        window_start = self._window_start(now)
        # This list tells for each sample whether it was lost, the latest first.
        samples: list[bool] = []
        for probe in reversed(self.probes):
            is_old = len(samples) >= SAMPLES_MIN and probe.sent_at < window_start
            if is_old and not any(samples[-RECENT_SAMPLES:]):
                break
            is_lost = probe.is_lost(overdue_before)
            if is_lost is not None:
                samples.append(is_lost)

        losses = samples.count(True)
        self.loss = losses / len(samples) if samples else 0.0
        self.recent_losses = samples[:RECENT_SAMPLES].count(True)
        self.passed_in_a_row = samples.index(True) if losses else 0
        if self.loss < HEAVY_LOSS_END:
            self.heavy_since = None
        elif self.heavy_since is None and self.loss >= HEAVY_LOSS and losses >= HEAVY_LOSS_PROBES:
            self.heavy_since = now

    def _window_start(self, now: float) -> float:
        """Return from when on probes count. While heavy loss goes on, all probes since its start count."""
        if self.heavy_since is not None and self.recent_losses > 0:
            return min(now - WINDOW_S, self.heavy_since)
        return now - WINDOW_S
