"""Detection of the tunnels that are in use, or whose traffic gets no answer."""

import pytest

from gossip import PeerName
from weavemesh.mesh.connectivity.events import TrafficUnanswered
from weavemesh.mesh.connectivity.probing.tunnel_usage import (
    TRICKLE_WINDOW_S,
    USED_FOR_S,
    ByteCounts,
    ProbeBytes,
    TunnelUsage,
    counted_bytes,
)

A, B = PeerName("a"), PeerName("b")
SYN, PROBE, ECHO, DATAGRAM = counted_bytes(60), counted_bytes(41), counted_bytes(36), counted_bytes(28)
INITIATION, RESPONSE, KEEPALIVE = 148, 92, 32


class Totals:
    """Tells which tunnels are in use, for which the direction of the bytes does not matter."""

    def __init__(self):
        self._usage = TunnelUsage()

    def update(self, packet_bytes, probe_bytes, now, **options):
        counts = {name: ByteCounts(0, total) for name, total in packet_bytes.items()}
        return self._usage.update(counts, lambda name: ProbeBytes(received=probe_bytes(name)), now, **options).used


def test_our_own_probes_do_not_count_as_use():
    usage = Totals()
    usage.update({A: 0, B: 0}, lambda _: 0, 0.0)
    probe_bytes = 5 * (counted_bytes(1420) + counted_bytes(41))
    assert usage.update({A: probe_bytes, B: 260}, lambda name: probe_bytes if name == A else 0, 1.0) == set()


def test_a_tunnel_with_traffic_is_in_use_for_a_while():
    usage = Totals()
    usage.update({A: 0}, lambda _: 0, 0.0)
    assert usage.update({A: 2000}, lambda _: 0, 1.0) == {A}
    assert usage.update({A: 2000}, lambda _: 0, USED_FOR_S) == {A}
    assert usage.update({A: 2000}, lambda _: 0, 1.0 + USED_FOR_S) == set()


@pytest.mark.parametrize("poll_s", [1, 15])
@pytest.mark.parametrize(
    ("bytes_per_second", "has_loss", "is_used"),
    [(counted_bytes(84), True, True), (2 * counted_bytes(84), False, False), ((148 + 92) // 5, True, False)],
    ids=["unanswered pings with loss", "pings without loss", "handshakes with loss"],
)
def test_a_trickle_counts_as_use_only_while_probes_are_lost(bytes_per_second, has_loss, is_used, poll_s):
    usage = Totals()
    for now in range(0, 100, poll_s):
        used = usage.update({A: bytes_per_second * now}, lambda _: 0, now, has_recent_loss=lambda _: has_loss)
        assert (A in used) == (is_used and now >= TRICKLE_WINDOW_S)
    assert usage.update({A: bytes_per_second * now}, lambda _: 0, 200, has_recent_loss=lambda _: has_loss) == set()


def test_probes_that_have_waited_for_a_handshake_are_no_trickle():
    usage = Totals()
    for now, packet_bytes, probe_bytes in ((0, 0, 0), (15, 444, 1200), (30, 3964, 3280), (45, 3964, 3280)):
        counted = {A: probe_bytes}
        assert usage.update({A: packet_bytes}, counted.get, now, has_recent_loss=lambda _: True) == set()


def test_reset_counters_and_new_peers_do_not_count_as_use():
    usage = Totals()
    usage.update({A: 5000}, lambda _: 0, 0.0)
    assert usage.update({A: 100}, lambda _: 0, 1.0) == set()
    assert usage.update({}, lambda _: 0, 2.0) == set()
    assert usage.update({A: 9000}, lambda _: 0, 3.0) == set()


@pytest.mark.parametrize(
    ("counts", "probes", "expected"),
    [
        pytest.param(ByteCounts(SYN, 0), ProbeBytes(), TrafficUnanswered(A), id="a SYN"),
        pytest.param(ByteCounts(DATAGRAM, KEEPALIVE), ProbeBytes(), TrafficUnanswered(A), id="an empty datagram"),
        pytest.param(ByteCounts(SYN + INITIATION, 0), ProbeBytes(), TrafficUnanswered(A), id="an old session"),
        pytest.param(ByteCounts(INITIATION, 0), ProbeBytes(), TrafficUnanswered(A, True), id="no session"),
        pytest.param(
            ByteCounts(PROBE + INITIATION, 0), ProbeBytes(PROBE), TrafficUnanswered(A, True), id="a probe's handshake"
        ),
        pytest.param(
            ByteCounts(SYN + PROBE, PROBE),
            ProbeBytes(PROBE, PROBE, 2 * ECHO),
            TrafficUnanswered(A),
            id="beside a probe",
        ),
        pytest.param(ByteCounts(SYN, SYN), ProbeBytes(), None, id="an answered SYN"),
        pytest.param(ByteCounts(KEEPALIVE, 0), ProbeBytes(), None, id="a keepalive"),
        pytest.param(ByteCounts(INITIATION + KEEPALIVE, RESPONSE), ProbeBytes(), None, id="a handshake"),
        pytest.param(ByteCounts(PROBE + ECHO, 0), ProbeBytes(sent=PROBE + ECHO), None, id="lost probes"),
        pytest.param(ByteCounts(ECHO, ECHO), ProbeBytes(), None, id="the peer's echo request"),
        pytest.param(ByteCounts(50_000, 0), ProbeBytes(), None, id="a tunnel in use"),
    ],
)
def test_only_traffic_that_gets_nothing_back_is_unanswered(counts, probes, expected):
    usage = TunnelUsage()
    usage.update({A: ByteCounts(0, 0)}, lambda _: ProbeBytes(), 0.0)
    assert list(usage.update({A: counts}, lambda _: probes, 1.0).unanswered) == ([expected] if expected else [])
    assert not usage.update({A: counts}, lambda _: probes, 2.0).unanswered
