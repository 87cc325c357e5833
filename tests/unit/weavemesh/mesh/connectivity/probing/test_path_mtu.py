"""Step-by-step tests of path MTU discovery. `tests/simulation/test_mtu.py` tests it in whole meshes."""

from ipaddress import IPv4Address, IPv4Network
from random import Random

from gossip import PeerName
from weavemesh.mesh.connectivity.probing import path_mtu

PEER, THERE, NETWORK = PeerName("peer"), IPv4Address("10.33.0.1"), IPv4Network("10.33.0.0/24")


def path_mtus(*, device_mtu=1420, adopted=None, used=True):
    found = {} if adopted is None else {NETWORK: adopted}
    mtus = path_mtu.PathMtus(
        device_mtu=device_mtu,
        unproven=min(device_mtu, 1408 if device_mtu > 1420 else 1420),
        adopted=found,
        rng=Random(1),
    )
    mtus.add(PEER, THERE)
    mtus.used = frozenset({PEER} if used else ())
    return mtus


def confirm(mtus, now):
    """Simulate a regular probe that is answered, and return its size."""
    mtus.probe_passed(PEER, packet_bytes := mtus.next_probe_bytes(PEER), now)
    return packet_bytes


def run_rounds(mtus, now, *, passes):
    """Answer all probes that fit until no more are sent. Return the sizes of each round, and the MTUs in their
    order.
    """
    rounds, changes = [], []
    while outputs := mtus.outputs():
        asked = [output for output in outputs if isinstance(output, path_mtu.SendProbe)]
        changes += [output.packet_bytes for output in outputs if isinstance(output, path_mtu.MtuChanged)]
        if asked:
            rounds.append(list(dict.fromkeys(output.packet_bytes for output in asked)))
            assert len(asked) >= path_mtu.COPIES * len(rounds[-1])
        for output in asked:
            if output.packet_bytes <= passes:
                mtus.answered(PEER, output.nonce, now + 0.01)
        if (deadline := mtus.deadline()) is not None:
            now = deadline
            mtus.tick(now)
    return rounds, changes


def lose_a_probe(mtus, now):
    mtus.probe_lost(PEER, mtus.next_probe_bytes(PEER), now)


def test_an_answered_probe_proves_its_size():
    mtus = path_mtus()
    assert (mtus.mtu(PEER), mtus.proven(PEER)) == (1420, None)
    assert confirm(mtus, 1.0) == 1420
    assert (mtus.proven(PEER), mtus.deadline(), mtus.outputs()) == (1420, None, [])


def test_after_a_lost_probe_all_common_sizes_are_probed():
    mtus = path_mtus()
    lose_a_probe(mtus, 1.0)
    rounds, changes = run_rounds(mtus, 1.3, passes=1239)
    assert rounds == [
        list(path_mtu.common_sizes(1420)),
        *[[size for size in path_mtu.common_sizes(1420) if size >= 1216]] * path_mtu.RAISES_MAX,
    ]
    assert changes == [1216] and mtus.proven(PEER) == 1216


def test_larger_sizes_are_probed_again_after_the_raise_interval():
    mtus = path_mtus()
    lose_a_probe(mtus, 1.0)
    run_rounds(mtus, 1.3, passes=1239)
    for now in (100.0, 0.8 * path_mtu.RAISE_INTERVAL_S):
        confirm(mtus, now)
        assert mtus.outputs() == []
    confirm(mtus, 1.2 * path_mtu.RAISE_INTERVAL_S)
    assert run_rounds(mtus, 1.2 * path_mtu.RAISE_INTERVAL_S, passes=1420)[1] == [1420]


def test_a_probe_lost_by_chance_changes_nothing():
    mtus = path_mtus()
    lose_a_probe(mtus, 1.0)
    assert run_rounds(mtus, 1.3, passes=1420) == ([list(path_mtu.common_sizes(1420))], [])
    assert mtus.proven(PEER) == 1420


def test_a_failed_path_keeps_its_mtu():
    mtus = path_mtus()
    lose_a_probe(mtus, 1.0)
    assert len(run_rounds(mtus, 1.3, passes=0)[0]) == 1
    assert mtus.mtu(PEER) == 1420
    lose_a_probe(mtus, 2.0)
    assert mtus.outputs() == []
    lose_a_probe(mtus, 20.0)
    assert run_rounds(mtus, 20.3, passes=1239)[1] == [1216]


def test_a_path_of_700_bytes_works():
    mtus = path_mtus()
    lose_a_probe(mtus, 1.0)
    run_rounds(mtus, 1.3, passes=700 - 60)
    assert mtus.mtu(PEER) == 512


def test_jumbo_frames_are_found_after_the_first_confirmation():
    mtus = path_mtus(device_mtu=8921)
    assert confirm(mtus, 1.0) == 1408
    assert run_rounds(mtus, 1.01, passes=8921) == ([[8921, 8880, 1440, 1424, 1408]], [8921])


def test_larger_sizes_are_probed_on_a_new_path():
    mtus = path_mtus(adopted=1216)
    mtus.path_changed(PEER)
    assert mtus.proven(PEER) is None
    assert confirm(mtus, 20.0) == 1216
    assert run_rounds(mtus, 20.01, passes=1420)[1] == [1420]


def test_mtus_from_before_a_restart_are_adopted():
    mtus = path_mtus(adopted=1216)
    assert mtus.mtu(PEER) == 1216
    assert mtus.mtu(PeerName("unknown"), (NETWORK,)) == 1216
    assert mtus.mtu(PeerName("unknown"), (IPv4Network("10.34.0.0/24"),)) == 1420
    assert path_mtus(device_mtu=1200, adopted=1216).mtu(PEER) == 1200, "the MTU of the device is the limit"


def test_a_rate_limit_that_passes_one_small_probe_does_not_lower_the_mtu():
    mtus = path_mtus()
    lose_a_probe(mtus, 1.0)
    mtus.answered(PEER, next(probe.nonce for probe in mtus.outputs() if probe.packet_bytes == 512), 1.1)
    mtus.tick(mtus.deadline())
    assert mtus.mtu(PEER) == 1420


def test_probes_through_idle_tunnels_are_limited():
    peers = {PeerName(f"p{number:03}"): IPv4Address(f"10.33.{number}.1") for number in range(200)}
    mtus = path_mtu.PathMtus(device_mtu=8921, unproven=1408, adopted={}, rng=Random(1))
    for name, address in peers.items():
        mtus.add(name, address)

    def confirm_all(now):
        for name in peers:
            mtus.probe_passed(name, 1408, now)
        return {output.address for output in mtus.outputs() if isinstance(output, path_mtu.SendProbe)}

    assert 1 <= len(confirm_all(1.0)) <= 10
    last = list(peers)[-1]
    mtus.used = frozenset({last})
    assert confirm_all(2.0) == {peers[last]}


def test_removed_peers_are_forgotten():
    mtus = path_mtus()
    lose_a_probe(mtus, 1.0)
    run_rounds(mtus, 1.3, passes=1239)
    mtus.remove(PEER)
    assert mtus.mtu(PEER) == 1420


def test_most_probes_through_an_idle_tunnel_are_short():
    mtus = path_mtus(used=False)
    lengths = [confirm(mtus, now) for now in range(2 * (path_mtu.SHORT_PROBES_BETWEEN + 1))]
    assert lengths == [1420, *[0] * path_mtu.SHORT_PROBES_BETWEEN] * 2
    mtus.used = frozenset({PEER})
    assert mtus.next_probe_bytes(PEER) == 1420
