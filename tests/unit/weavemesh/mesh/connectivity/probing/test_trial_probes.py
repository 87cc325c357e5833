"""The probes that test the path of a trial, and the result that follows from their responses."""

import pytest

from weavemesh.mesh.connectivity.probing.probe_history import Probe
from weavemesh.mesh.connectivity.probing.trial_probes import SAMPLES, TrialAction, TrialProbes


def add(test, count, *, is_sample=True, **responses):
    for nonce in range(count):
        probe = Probe(nonce=nonce, sent_at=1.0, packet_bytes=0, has_echo=True, is_sample=is_sample, **responses)
        test.history.probes.append(probe)


@pytest.fixture
def test():
    """A test that may lose four samples."""
    return TrialProbes(loss_max=4 / SAMPLES, rtt_s=0.01, samples_from=1.0)


def test_samples_follow_a_full_size_probe_and_a_short_one_once_the_path_has_settled(test):
    assert test.next_action(2.0, overdue_before=0.0) is TrialAction.SEND_FULL_SIZE
    add(test, 1, is_sample=False)
    assert test.next_action(2.0, overdue_before=0.0) is TrialAction.SEND_SHORT
    add(test, 1, is_sample=False)
    assert test.next_action(0.9, overdue_before=0.0) is TrialAction.SEND_SHORT
    assert test.next_action(1.0, overdue_before=0.0) is TrialAction.SEND_SAMPLE


def test_a_path_passes_only_when_no_response_is_outstanding(test):
    add(test, SAMPLES - 4, is_answered=True)
    add(test, 4)
    assert test.next_action(1.1, overdue_before=0.8) is TrialAction.WAIT
    assert test.next_action(2.0, overdue_before=1.7) is TrialAction.PASS


def test_a_path_fails_as_soon_as_it_has_lost_too_much(test):
    add(test, 5)
    assert test.next_action(2.0, overdue_before=1.7) is TrialAction.FAIL


def test_echoes_count_only_if_the_agent_answers_nothing(test):
    add(test, SAMPLES, is_echoed=True)
    assert test.next_action(2.0, overdue_before=1.7) is TrialAction.PASS
    add(test, 1, is_sample=False, is_answered=True)
    assert test.next_action(2.0, overdue_before=1.7) is TrialAction.FAIL
