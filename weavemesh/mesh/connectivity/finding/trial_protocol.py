"""Decides each end's next action in a trial. These are pure functions: `trials` carries out what they decide.

Checks cannot show whether a path carries the tunnel, so a candidate has to be tried with the tunnel itself. But
WireGuard has only one endpoint for each peer, and roams. If one end moved alone, the other end's packets would move it
back. So both ends go through the same steps together:

    step        the controlling end                          the other end
    SCREENING   sends checks to all candidates               sends checks to the candidate relays
    SCREENED    waits for the other end, then picks one      drops the relays that lost checks, and waits
    TESTING     moves the tunnel there, and probes it        does the same, when the signal names the candidate
    PASSED      waits for the other end, then keeps it       keeps it once the controlling end does

Any signal may be lost. So a signal is no command, but states its sender's step and path, and each end derives its next
action from that. A signal without a step says that the sender is in no trial. Each step after the screening has a
timeout, and any failure restores the old path.
"""

from enum import Enum, auto

from weavemesh.mesh.connectivity.events import SignalMessage, TrialStep
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath, Trial


class Action(Enum):
    """What one end does next."""

    WAIT = auto()
    START = auto()
    PICK = auto()
    """Choose among the candidates that have passed the screening, and test that one."""
    TEST_NAMED = auto()
    """Test the candidate that the controlling end names."""
    KEEP = auto()
    """Make the tested candidate the current path."""
    END = auto()
    """Return to the current path. The candidate is not to blame."""
    FAIL = auto()
    """Return to the current path, and avoid the tested candidate."""
    OFFER_NAMED = auto()
    """No trial is running, so let `choice` compare the path that the controlling end names with the current one."""


def at_controlling_end(path: PeerPath, now: float) -> Action:
    """Decide what the controlling end does after a signal."""
    if path.signal.has_no_path:
        # A peer without a path takes the first one that answers, and cannot wait for a trial.
        return Action.END
    if path.trial is not None:
        return compare_steps(path.trial, path.signal)
    # A peer that is still in the last trial must leave it first.
    is_peer_ready = path.signal.step is None
    if path.works and is_peer_ready and path.worst_loss(now) is not None and not path.is_trial_postponed(now):
        return Action.START
    return Action.WAIT


def compare_steps(trial: Trial, signal: SignalMessage) -> Action:
    """Decide what the controlling end does in a trial, after either end has reached a new step."""
    if trial.tested is not None and signal.step is None:
        # The test has failed at the other end.
        return Action.FAIL
    if trial.step is not signal.step:
        return Action.WAIT
    if trial.step is TrialStep.SCREENED:
        return Action.PICK
    if trial.step is TrialStep.PASSED:
        return Action.KEEP
    return Action.WAIT


def at_other_end(trial: Trial | None, signal: SignalMessage) -> Action:
    """Decide what the other end does after a signal, while its path works."""
    if trial is None:
        if signal.step is None:
            return Action.OFFER_NAMED
        return Action.START if signal.step is TrialStep.SCREENING else Action.WAIT
    if signal.step is None:
        # The controlling end has finished, and the path that it names shows the result.
        has_kept_candidate = trial.tested is not None and trial.tested.label() == signal.path_label
        return Action.KEEP if has_kept_candidate else Action.END
    if signal.step is TrialStep.TESTING and trial.tested is None:
        return Action.TEST_NAMED
    return Action.WAIT
