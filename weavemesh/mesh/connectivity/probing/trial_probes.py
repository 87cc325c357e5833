"""Tests a path that is on trial, by sending a quick series of probes through the tunnel. This module does no I/O.

`trials` moves the tunnel to the path, and asks for the test with `TestTunnel`. The test keeps a history of its own,
because the tunnel returns to its old path if the test fails.
"""

from enum import Enum, auto

from msgspec import Struct, field

from weavemesh.mesh.connectivity.probing.probe_history import Probe, ProbeHistory

SAMPLES = 40
"""Number of probes that count towards the result of a test."""
INTERVAL_S = 0.05
"""Interval between the probes of a test."""
SAMPLE_BYTES = 944
"""Size of the probes that count. They fit nearly any path, and still meet limits on bandwidth."""


class TrialAction(Enum):
    """What a test does next. The members are in the order in which a test goes through them."""

    SEND_FULL_SIZE = auto()
    """Send a probe of the tunnel's MTU, in case this path has a smaller one."""
    SEND_SHORT = auto()
    """Send a short probe. If it overtakes the full-size one, `path_mtu` measures the path."""
    SEND_SAMPLE = auto()
    """Send a probe that counts towards the result."""
    WAIT = auto()
    """Wait, because all samples are sent, but some responses are not overdue yet."""
    PASS = auto()
    FAIL = auto()


class TrialProbes(Struct, kw_only=True):
    """The state of one test."""

    loss_max: float
    """The share of the samples that the path may lose."""
    rtt_s: float
    """The round-trip time to expect. The tunnel's own estimate describes the old path."""
    samples_from: float
    """When both ends will have moved to the path. Earlier probes do not count."""
    history: ProbeHistory = field(default_factory=ProbeHistory)

    def next_action(self, now: float, *, overdue_before: float) -> TrialAction:
        """Decide what to do next. A test fails as soon as it cannot pass, because a bad path loses real traffic."""
        probes = self.history.probes
        samples = [probe for probe in probes if probe.is_sample]
        missing = self._without_response(samples)
        lost = [probe for probe in missing if probe.sent_at < overdue_before]
        if len(lost) > self.loss_max * SAMPLES:
            return TrialAction.FAIL
        if len(samples) == SAMPLES:
            return TrialAction.PASS if len(lost) == len(missing) else TrialAction.WAIT
        if not probes:
            return TrialAction.SEND_FULL_SIZE
        # At least one short probe follows the full-size one, however soon the path has settled.
        if len(probes) == 1 or now < self.samples_from:
            return TrialAction.SEND_SHORT
        return TrialAction.SEND_SAMPLE

    def _without_response(self, samples: list[Probe]) -> list[Probe]:
        """Return the samples that count as unanswered.

        Each probe comes with an echo request, in case the peer's agent does not answer. But echoes are small, and get
        through a throttle that drops the samples. They therefore count only if the agent answers no probe at all.
        """
        if any(probe.is_answered for probe in self.history.probes):
            return [probe for probe in samples if not probe.is_answered]
        return [probe for probe in samples if not probe.is_echoed]


def probe_bytes(action: TrialAction, *, mtu: int) -> int:
    """Return the size to which the probe of a sending action is padded, or 0 for no padding."""
    if action is TrialAction.SEND_FULL_SIZE:
        return mtu
    if action is TrialAction.SEND_SAMPLE:
        return min(mtu, SAMPLE_BYTES)
    return 0
