"""The states of a tunnel, and the transitions that `tunnel_state` lists."""

from ipaddress import IPv4Address

from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.probing.probe_history import Probe
from weavemesh.mesh.connectivity.probing.trial_probes import TrialProbes
from weavemesh.mesh.connectivity.probing.tunnel_state import SILENT_AFTER_PROBES, Tunnel, TunnelState, Verdict

ENDPOINT = Endpoint.parse("192.0.2.1:6783")
OTHER_ENDPOINT = Endpoint.parse("192.0.2.2:6783")


def send(tunnel, now, *, count=1):
    for nonce in range(count):
        probe = Probe(nonce=nonce, sent_at=now, packet_bytes=0, has_echo=True, is_sample=True)
        tunnel.note_probe(probe)
    return probe


def answering():
    tunnel = Tunnel("peer", IPv4Address("10.32.0.1"))
    tunnel.set_path(ENDPOINT, 0.0, handshake_due=7.0)
    tunnel.mark_alive(0.0, rtt_s=0.01)
    return tunnel


def silent():
    tunnel = answering()
    send(tunnel, 1.0, count=SILENT_AFTER_PROBES)
    tunnel.mark_silent()
    tunnel.mark_silence_reported()
    return tunnel


def test_a_new_tunnel_gets_time_for_a_handshake_before_it_is_blocked():
    tunnel = Tunnel("peer", IPv4Address("10.32.0.1"))
    tunnel.set_path(ENDPOINT, 0.0, handshake_due=7.0)
    send(tunnel, 0.0, count=SILENT_AFTER_PROBES)
    assert (tunnel.state(2.0), tunnel.verdict(2.0)) == (TunnelState.NEW, Verdict.SILENT)
    tunnel.mark_silent()
    assert (tunnel.state(6.9), tunnel.verdict(6.9)) == (TunnelState.SILENT, Verdict.SILENT)
    assert (tunnel.state(7.0), tunnel.verdict(7.0)) == (TunnelState.BLOCKED, Verdict.REPORT_SILENCE)
    tunnel.mark_alive(8.0, rtt_s=0.01)
    assert tunnel.state(8.0) is TunnelState.ANSWERING


def test_a_working_tunnel_is_retried_until_its_silence_is_reported():
    tunnel = answering()
    send(tunnel, 1.0, count=SILENT_AFTER_PROBES - 1)
    assert (tunnel.state(2.0), tunnel.verdict(2.0)) == (TunnelState.AWAITING, Verdict.TOO_EARLY)
    send(tunnel, 2.0)
    assert tunnel.verdict(3.0) is Verdict.REPORT_SILENCE


def test_silence_without_a_further_path_is_neither_reported_again_nor_a_block():
    tunnel = silent()
    assert (tunnel.state(100.0), tunnel.verdict(100.0)) == (TunnelState.SILENT, Verdict.SILENT)


def test_a_silent_tunnel_is_retried_at_once_on_another_path_but_awaits_a_handshake_on_the_same():
    for endpoint, state in ((OTHER_ENDPOINT, TunnelState.AWAITING), (ENDPOINT, TunnelState.SILENT)):
        tunnel = silent()
        tunnel.set_path(endpoint, 2.0, handshake_due=9.0)
        send(tunnel, 2.0)
        assert tunnel.state(2.0) is state


def test_further_paths_do_not_postpone_the_block():
    tunnel = silent()
    tunnel.set_path(OTHER_ENDPOINT, 2.0, handshake_due=9.0)
    tunnel.set_path(ENDPOINT, 8.0, handshake_due=15.0)
    assert tunnel.state(9.0) is TunnelState.BLOCKED


def test_a_test_keeps_its_own_probes_and_leaves_the_tunnel_as_it_was():
    tunnel = silent()
    tunnel.start_test(TrialProbes(loss_max=0.1, rtt_s=0.01, samples_from=2.0))
    assert tunnel.state(2.0) is TunnelState.ON_TEST
    assert not tunnel.active_history.probes
    tunnel.end_test()
    assert tunnel.state(3.0) is TunnelState.SILENT


def test_a_late_response_to_an_old_probe_is_no_evidence():
    tunnel = answering()
    old = send(tunnel, 1.0)
    assert tunnel.is_fresh_evidence(old)
    tunnel.mark_alive(2.0, rtt_s=0.01)
    assert not tunnel.is_fresh_evidence(old)
