"""Lists the candidates of a trial, and computes their loss from the checks of its screening. These are pure functions.

A test moves the real traffic, and loses some of it if the candidate is bad. The screening costs no traffic, so it
first rules out the candidates that lose even checks.
"""

from msgspec import Struct

from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.events import Loss
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath, Trial

SOUND_LOSS_MAX = 0.08
"""Loss up to which a candidate always passes. It is half of the loss at which a path is left."""
LOSS_REDUCTION = 4
"""A candidate with more loss passes if the current path loses this many times as much."""
FULL_LINK_LOSS_MAX = 0.5
"""Loss up to which the cause may be a full link. Senders that adapt their rate never lose more there."""
CHECKS_MIN = timing.SCREENING_ROUNDS // 2
"""A candidate that has appeared late counts as having been sent this many checks, so it cannot pass on a few."""


class Screened(Struct, frozen=True):
    """The result of the screening for a candidate that has answered."""

    candidate: Candidate
    loss: float
    rtt_s: float
    """The shortest round-trip time."""


def candidates(path: PeerPath) -> list[Candidate]:
    """Return the direct endpoints that have answered checks, the relays with an allocation, and any open stream."""
    known = [Candidate(PathKind.DIRECT, endpoint) for endpoint in path.checked]
    known += [allocation.candidate(relay) for relay, allocation in path.relays.allocations.items()]
    if path.stream is not None:
        known.append(Candidate(PathKind.STREAM, path.stream.endpoint))
    return known


def named_candidate(path: PeerPath) -> Candidate | None:
    """Return the candidate that the peer's last signal names as its path, or None if this end does not know it."""
    return next((candidate for candidate in candidates(path) if candidate.label() == path.signal.path_label), None)


def results(path: PeerPath, trial: Trial) -> list[Screened]:
    """Return the result of each candidate that has answered a check of the screening."""
    screened = []
    for candidate in candidates(path):
        nonces = trial.checks.get(candidate.endpoint, [])
        rtts = [trial.rtts[nonce] for nonce in nonces if nonce in trial.rtts]
        if rtts:
            loss = 1 - len(rtts) / max(len(nonces), CHECKS_MIN)
            screened.append(Screened(candidate, loss, min(rtts)))
    return screened


def loss_max(current_loss: Loss | None) -> float:
    """Return the most that a candidate may lose, in the screening and in the test, given the current path's loss."""
    if current_loss is None:
        return SOUND_LOSS_MAX
    return max(SOUND_LOSS_MAX, current_loss.share / LOSS_REDUCTION)
