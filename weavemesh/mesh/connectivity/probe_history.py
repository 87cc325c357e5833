"""Computes a tunnel's loss from its recent probes, and tells lost packets from a slow agent. This module does no I/O.

An unanswered probe is lost if the agent promptly answers a later one, or if its ICMP echo is unanswered too. Neither a
slow agent nor a firewall that drops or limits ICMP therefore looks like loss.
"""

from collections import deque
from itertools import dropwhile, islice, takewhile
from math import inf

from msgspec import Struct

PROBES_MAX, PROBES_MIN = 100, 16
WINDOW_S = 30.0
"""The loss is computed over this time, or over all the time that it has been heavy, within those numbers of probes."""
HEAVY_LOSS, HEAVY_LOSS_PROBES = 0.15, 12
"""Loss is heavy from this share and number of probes, until the share halves. A loss of 2 % hardly ever gets there."""


class Probe(Struct, gc=False):
    """A probe that was sent, and its responses."""

    nonce: int
    sent_at: float
    packet_bytes: int
    has_echo: bool
    is_sample: bool
    """False if the probe says nothing about the path's loss, for example because it was sent during an outage."""
    is_answered: bool = False
    is_echoed: bool = False
    is_overtaken: bool = False

    def is_lost(self, overdue_before: float) -> bool | None:
        """Return whether the network has lost the probe, or None if that is unknown."""
        if not self.is_sample:
            return None
        if self.is_answered or self.is_overtaken or self.is_echoed:
            return self.is_overtaken and not self.is_answered
        return (self.has_echo and self.sent_at < overdue_before) or None


class ProbeHistory:
    """The recent probes on one path."""

    def __init__(self) -> None:
        self.probes = deque[Probe](maxlen=PROBES_MAX)
        self.loss = 0.0
        self.recent_losses = 0
        """Number of losses among the last `PROBES_MIN` probes."""
        self.lost_at: float | None = None
        self.heavy_since = inf

    def find(self, nonce: int) -> Probe | None:
        return next((probe for probe in reversed(self.probes) if probe.nonce == nonce), None)

    def skipped_by(self, answered: Probe) -> list[Probe]:
        """Return the unanswered probes just before `answered`, unless their echoes show that the agent was absent."""
        earlier = islice(dropwhile(lambda probe: probe is not answered, reversed(self.probes)), 1, None)
        skipped = list(takewhile(lambda probe: not probe.is_answered, earlier))
        echoed = sum(probe.is_echoed for probe in skipped)
        was_absent = echoed >= 2 + self.recent_losses and 2 * echoed > len(skipped)
        return [] if was_absent else skipped

    def update(self, now: float, *, overdue_before: float) -> None:
        """Compute the loss again."""
        samples: list[bool] = []
        oldest = min(now - WINDOW_S, self.heavy_since if self.recent_losses else inf)
        for probe in reversed(self.probes):
            if len(samples) >= PROBES_MIN and probe.sent_at < oldest:
                break
            if (is_lost := probe.is_lost(overdue_before)) is not None:
                samples.append(is_lost)
                if is_lost and (self.lost_at is None or probe.sent_at > self.lost_at):
                    self.lost_at = probe.sent_at
        self.loss, self.recent_losses = sum(samples) / (len(samples) or 1), sum(samples[:PROBES_MIN])
        if self.loss >= HEAVY_LOSS and sum(samples) >= HEAVY_LOSS_PROBES:
            self.heavy_since = min(self.heavy_since, now)
        elif self.loss < HEAVY_LOSS / 2:
            self.heavy_since = inf
