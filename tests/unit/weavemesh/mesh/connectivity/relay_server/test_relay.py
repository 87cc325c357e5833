"""The relay forwards between two peers that name each other, and ignores replayed requests."""

from ipaddress import IPv4Address, IPv6Address

import pytest

from gossip import NO_ADDRESSES, PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.relay_server import relay as relaying
from weavemesh.mesh.connectivity.relay_server.relay import End, Relay

A, B, C = PeerName("a"), PeerName("b"), PeerName("c")
LOCAL = Endpoint(IPv4Address("192.0.2.1"), 26783)


def end(number, *, port=6783):
    return End(Endpoint(IPv4Address(f"198.51.100.{number}"), port), LOCAL)


def allocate(relay, peer, other, where, *, nonce, now=0.0, uses_relay=False):
    relay.receive(relaying.AllocationRequested(peer, other, where, nonce, uses_relay), now)
    return relay.outputs()


@pytest.fixture
def relay():
    return Relay(enabled=True, last_nonces={})


def forwarding_relay():
    """Return a relay that forwards between A at `end(1)` and B at `end(2)`. Both have used nonce 1."""
    relay = Relay(enabled=True, last_nonces={})
    allocate(relay, A, B, end(1), nonce=1)
    allocate(relay, B, A, end(2), nonce=1)
    return relay


def test_two_peers_that_name_each_other_are_forwarded(relay):
    assert allocate(relay, A, B, end(1), nonce=1) == [relaying.AllocationAnswer(A, B, end(1), 1, False, False, False)]
    assert relay.forwardings() == ()
    assert allocate(relay, B, A, end(2), nonce=1) == [
        relaying.ForwardingsChanged(),
        relaying.AllocationAnswer(B, A, end(2), 1, True, False, False),
    ]
    assert relay.forwardings() == (relaying.Forwarding(A, B, end(1), end(2)),)


def test_a_peer_that_names_another_one_is_not_forwarded(relay):
    allocate(relay, A, B, end(1), nonce=1)
    allocate(relay, C, A, end(3), nonce=1)
    assert relay.forwardings() == ()


def test_an_end_belongs_to_its_last_allocation():
    """A peer may reuse a relay port for a different peer before its earlier allocation has expired."""
    relay = forwarding_relay()
    allocate(relay, C, A, end(3), nonce=1)
    allocate(relay, A, C, end(1), nonce=2)
    assert relay.forwardings() == (relaying.Forwarding(A, C, end(1), end(3)),)


def test_each_end_learns_whether_the_other_uses_the_relay(relay):
    allocate(relay, A, B, end(1), nonce=1, uses_relay=True)
    *_, answer = allocate(relay, B, A, end(2), nonce=1)
    assert isinstance(answer, relaying.AllocationAnswer) and answer.both_allocated and answer.other_uses_relay
    (later,) = allocate(relay, B, A, end(2), nonce=2, now=relaying.USE_VALID_S)
    assert isinstance(later, relaying.AllocationAnswer) and later.both_allocated and not later.other_uses_relay, (
        "the peer may have switched to another relay"
    )


def test_an_old_allocation_that_was_never_used_starts_no_path(relay):
    """A stale allocation must not make a host leave a working direct path while the other end's agent restarts."""
    allocate(relay, A, B, end(1), nonce=1)
    *_, answer = allocate(relay, B, A, end(2), nonce=1, now=10.0)
    assert not answer.both_allocated
    allocate(relay, A, B, end(1), nonce=2, now=11.0)
    assert allocate(relay, B, A, end(2), nonce=2, now=11.1)[-1].both_allocated
    assert allocate(relay, B, A, end(2), nonce=3, now=20.0, uses_relay=True)[-1].both_allocated


def test_an_end_that_takes_another_port_of_the_relay_keeps_the_earlier_one():
    """WireGuard goes on sending to the earlier port until its endpoint has been changed."""
    relay = forwarding_relay()
    next_port = Endpoint(LOCAL.address, LOCAL.port + 1)
    for nonce in (2, 3):
        allocate(relay, A, B, End(end(1).source, next_port), nonce=nonce)
        assert relay.forwardings() == (relaying.Forwarding(A, B, End(end(1).source, next_port, LOCAL.port), end(2)),)
    assert relay.forwardings()[0].has(End(end(1).source, next_port))
    assert not relaying.Forwarding(A, B, end(1), end(2)).has(End(end(1).source, next_port))
    allocate(relay, A, B, end(9), nonce=4)
    assert relay.forwardings() == (relaying.Forwarding(A, B, end(9), end(2)),), "nothing stays of another source"


def test_a_moved_end_is_followed_and_a_replay_is_ignored():
    relay = forwarding_relay()
    allocate(relay, A, B, end(1, port=7), nonce=2)
    assert relay.forwardings() == (relaying.Forwarding(A, B, end(1, port=7), end(2)),)
    assert allocate(relay, A, B, end(9), nonce=2) == []
    assert relay.forwardings() == (relaying.Forwarding(A, B, end(1, port=7), end(2)),)


def test_allocations_expire(relay):
    allocate(relay, A, B, end(1), nonce=1)
    allocate(relay, B, A, end(2), nonce=1, now=10.0)
    assert relay.deadline() == relaying.ALLOCATION_LIFETIME_S
    relay.tick(relaying.ALLOCATION_LIFETIME_S)
    assert relay.outputs() == [relaying.ForwardingsChanged()]
    assert relay.forwardings() == ()
    relay.tick(relaying.ALLOCATION_LIFETIME_S + 10.0)
    assert relay.deadline() is None


def test_a_disabled_relay_refuses():
    relay = Relay(enabled=False, last_nonces={})
    assert allocate(relay, A, B, end(1), nonce=1) == [relaying.AllocationAnswer(A, B, end(1), 1, False, False, True)]
    assert relay.deadline() is None


def is_refused(outputs):
    assert isinstance(outputs[-1], relaying.AllocationAnswer)
    return outputs[-1].refused


def with_ghosts():
    return Relay(
        enabled=True, last_nonces={}, lineage_of=lambda peer: ("mallory", peer) if peer.startswith("ghost") else (peer,)
    )


def test_a_full_relay_ends_allocations_of_the_largest_group():
    relay = with_ghosts()
    for number in range(2 * relaying.PAIRS_MAX):
        assert not is_refused(allocate(relay, PeerName(f"ghost{number}"), A, end(9, port=1000 + number), nonce=1))
    outputs = allocate(relay, PeerName("ghost"), A, end(9), nonce=1)
    assert is_refused(outputs) and relaying.RelayFull(("mallory",)) in outputs
    assert not is_refused(allocate(relay, A, B, end(1), nonce=1)), "the allocations that name it do not count for it"
    assert not is_refused(allocate(relay, B, A, end(2), nonce=1))
    assert is_refused(allocate(relay, PeerName("ghost"), A, end(9), nonce=2))
    assert relay.forwardings() == (relaying.Forwarding(A, B, end(1), end(2)),)


def test_the_end_of_another_peer_is_refused_while_that_peer_uses_it():
    relay = forwarding_relay()
    other_address = End(end(1).source, Endpoint(IPv4Address("192.0.2.2"), LOCAL.port))
    assert is_refused(allocate(relay, C, B, end(1), nonce=1))
    assert is_refused(allocate(relay, C, B, other_address, nonce=2))
    assert relay.forwardings() == (relaying.Forwarding(A, B, end(1), end(2)),)
    assert not is_refused(allocate(relay, C, B, end(1), nonce=3, now=relaying.END_HELD_S))


def test_an_end_belongs_to_the_peer_that_receives_packets_there():
    for checked in (end(1).source, end(1, port=7).source):
        relay = Relay(enabled=True, last_nonces={})
        assert not is_refused(allocate(relay, C, B, end(1), nonce=1))
        relay.receive(relaying.AllocationRequested(A, B, end(1), 1, False, (checked,)), 0.0)
        assert not is_refused(relay.outputs())
        assert is_refused(allocate(relay, C, B, end(1), nonce=2, now=relaying.END_HELD_S))


def test_hosts_that_are_gone_do_not_displace_the_nonce_of_an_owner():
    relay = Relay(enabled=False, last_nonces={A: 5}, lineage_of=lambda peer: (peer,) if peer == A else (NO_ADDRESSES,))
    for number in range(relaying.NONCES_MAX + 10):
        allocate(relay, PeerName(f"p{number}"), B, end(1), nonce=1)
    assert relay.last_nonces()[A] == 5


def test_pairs_of_ipv4_and_ipv6_are_recognised(relay):
    allocate(relay, A, B, end(1), nonce=1)
    six = End(Endpoint(IPv6Address("2001:db8::2"), 6783), Endpoint(IPv6Address("2001:db8::1"), 26783))
    allocate(relay, B, A, six, nonce=1)
    allocate(relay, A, C, end(2), nonce=2)
    allocate(relay, C, A, end(3), nonce=1)
    assert [(pair.second_name, pair.is_for_kernel) for pair in relay.forwardings()] == [(B, False), (C, True)]


def test_an_allocation_for_oneself_is_refused():
    (answer,) = allocate(Relay(enabled=True, last_nonces={}), A, A, end(1), nonce=1)
    assert isinstance(answer, relaying.AllocationAnswer) and answer.refused


def test_replays_are_ignored_after_an_allocation_has_expired(relay):
    allocate(relay, A, B, end(1), nonce=5)
    allocate(relay, B, A, end(2), nonce=7)
    relay.tick(relaying.ALLOCATION_LIFETIME_S)
    relay.outputs()
    assert allocate(relay, A, B, end(9), nonce=5, now=relaying.ALLOCATION_LIFETIME_S) == []
    assert allocate(relay, B, A, end(9), nonce=7, now=relaying.ALLOCATION_LIFETIME_S) == []
    assert relay.deadline() is None
    allocate(relay, A, B, end(1), nonce=6, now=relaying.ALLOCATION_LIFETIME_S)
    assert relay.deadline() == 2 * relaying.ALLOCATION_LIFETIME_S, "a new request counts"


def test_replays_are_ignored_after_a_restart():
    former = Relay(enabled=True, last_nonces={C: 3})
    allocate(former, A, B, end(1), nonce=5)
    allocate(former, A, C, end(1, port=7), nonce=6)
    assert former.last_nonces() == {A: 6, C: 3}
    relay = Relay(enabled=True, last_nonces=former.last_nonces())
    assert allocate(relay, A, B, end(9), nonce=6) == []
    assert allocate(relay, C, A, end(9), nonce=3) == []
    assert len(allocate(relay, A, B, end(1), nonce=7)) == 1


def test_a_replay_does_not_restore_a_replaced_allocation(relay):
    allocate(relay, A, C, end(1), nonce=1)
    allocate(relay, A, B, end(1), nonce=2)
    allocate(relay, B, A, end(2), nonce=1)
    assert allocate(relay, A, C, end(1), nonce=1) == []
    assert relay.forwardings() == (relaying.Forwarding(A, B, end(1), end(2)),)


def test_a_replay_of_a_refused_request_is_ignored():
    former = Relay(enabled=False, last_nonces={})
    allocate(former, A, B, end(1), nonce=5)
    assert allocate(Relay(enabled=True, last_nonces=former.last_nonces()), A, B, end(1), nonce=5) == []


def test_remembered_nonces_are_limited():
    relay = Relay(enabled=False, last_nonces={})
    for number in range(relaying.NONCES_MAX + 10):
        allocate(relay, PeerName(f"p{number}"), B, end(1), nonce=1)
    assert len(relay.last_nonces()) == relaying.NONCES_MAX
    assert PeerName("p0") not in relay.last_nonces()


@pytest.mark.parametrize("now", [1.0, 1000.0])
def test_a_forged_nonce_ends_with_the_key(now):
    relay = forwarding_relay()
    allocate(relay, A, B, end(3), nonce=2**64 - 1)
    relay.tick(now)
    relay.outputs()
    assert allocate(relay, A, B, end(1), nonce=2, now=now) == []
    relay.reset_nonces(A)
    assert allocate(relay, A, B, end(1), nonce=2, now=now) and relay.last_nonces() == {A: 2, B: 1}
