"""Forwarding between IPv4 and IPv6 by the agent, over real sockets."""

import socket
from contextlib import ExitStack, contextmanager
from ipaddress import ip_address

from gossip import PeerName
from tests.toolkit.waiting import let_tasks_run, until
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.datagrams.check_packet import MAGIC
from weavemesh.mesh.connectivity.relay_server import relay_userspace
from weavemesh.mesh.connectivity.relay_server.relay import End, Forwarding
from weavemesh.mesh.connectivity.relay_server.relay_userspace import Pair, UserspaceRelay

ONE, OTHER = PeerName("a" * 16), PeerName("b" * 16)


class Peer:
    """One end of a relayed path."""

    def __init__(self, address):
        self.socket = bound(address)
        self.socket.setblocking(False)
        self.endpoint = Endpoint(ip_address(address), self.socket.getsockname()[1])
        self.local = Endpoint(ip_address(address), free_port(address))

    @property
    def end(self):
        return End(self.endpoint, self.local)

    def send(self, packet):
        self.socket.sendto(packet, (str(self.local.address), self.local.port))

    def received(self):
        packets = []
        while True:
            try:
                packets.append(self.socket.recv(65535))
            except BlockingIOError:
                return packets


USED_PORTS = set()


def bound(address):
    """Return a socket on a port not used before. The kernel could otherwise pick a free port meant for the relay."""
    while True:
        sock = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
        sock.bind((address, 0))
        if (port := sock.getsockname()[1]) not in USED_PORTS:
            USED_PORTS.add(port)
            return sock
        sock.close()


def free_port(address):
    with bound(address) as sock:
        return int(sock.getsockname()[1])


@contextmanager
def peers():
    with ExitStack() as stack:
        four, six = Peer("127.0.0.1"), Peer("::1")
        stack.enter_context(four.socket)
        stack.enter_context(six.socket)
        yield four, six


def pair_of(four, six):
    return Forwarding(ONE, OTHER, four.end, six.end)


NAMES: Pair = (ONE, OTHER)


async def arrived(peer):
    packets = []

    def has_received():
        packets.extend(peer.received())
        return bool(packets)

    await until(has_received)
    return packets


async def test_packets_are_forwarded_both_ways_and_counted():
    with peers() as (four, six):
        relay = UserspaceRelay()
        assert relay.forward([pair_of(four, six)]) == {NAMES}
        four.send(b"there")
        assert await arrived(six) == [b"there"]
        six.send(bytes(1400))
        assert await arrived(four) == [bytes(1400)]
        assert relay.traffic() == {NAMES: (2, 1405)}
        relay.close()


async def test_checks_and_packets_of_strangers_are_not_forwarded():
    with peers() as (four, six), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
        relay = UserspaceRelay()
        relay.forward([pair_of(four, six)])
        stranger.sendto(b"stranger", (str(four.local.address), four.local.port))
        four.send(MAGIC + b"a check")
        four.send(b"ours")
        assert await arrived(six) == [b"ours"]
        relay.close()


async def test_a_moved_end_is_followed_and_a_removed_pair_ends():
    with peers() as (four, six), peers() as (moved, _):
        relay = UserspaceRelay()
        relay.forward([pair_of(four, six)])
        moved.local = four.local
        relay.forward([pair_of(moved, six)])
        four.send(b"from the old endpoint")
        moved.send(b"from the new endpoint")
        assert await arrived(six) == [b"from the new endpoint"]
        assert relay.forward([]) == frozenset()
        moved.send(b"late")
        await let_tasks_run()
        assert six.received() == []
        assert relay.traffic() == {}


async def test_a_pair_whose_port_is_taken_is_left_out():
    with peers() as (four, six), socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as other:
        other.bind((str(six.local.address), six.local.port))
        relay = UserspaceRelay()
        assert relay.forward([pair_of(four, six)]) == frozenset()
        other.close()
        assert relay.forward([pair_of(four, six)]) == {NAMES}
        relay.close()


async def test_pairs_are_limited_and_existing_ones_stay(monkeypatch):
    monkeypatch.setattr(relay_userspace, "PAIRS_MAX", 1)
    late = PeerName("A" * 16)
    with peers() as (four, six), peers() as (third, fourth):
        relay = UserspaceRelay()
        assert relay.forward([pair_of(four, six)]) == {NAMES}
        more = Forwarding(late, OTHER, third.end, fourth.end)
        assert relay.forward([more, pair_of(four, six)]) == {NAMES}
        assert relay.forward([more]) == {(late, OTHER)}
        relay.close()


async def test_packets_beyond_the_rate_are_dropped(monkeypatch):
    monkeypatch.setattr(relay_userspace, "PACKETS_BURST", 3.0)
    monkeypatch.setattr(relay_userspace, "PACKETS_PER_SECOND", 0.001)
    with peers() as (four, six):
        relay = UserspaceRelay()
        relay.forward([pair_of(four, six)])
        for number in range(10):
            four.send(b"%d" % number)
        await until(lambda: relay.traffic()[NAMES][0] == 3)
        await let_tasks_run()
        assert six.received() == [b"0", b"1", b"2"]
        relay.close()


async def test_a_pair_of_the_largest_group_makes_room(monkeypatch):
    monkeypatch.setattr(relay_userspace, "PAIRS_MAX", 2)
    with peers() as (four, six), peers() as first, peers() as second:
        relay = UserspaceRelay(lambda peer: ("mallory", peer) if peer.startswith("ghost") else (peer,))
        invented = [
            Forwarding(PeerName(f"ghost{number}"), PeerName(f"ghost{number + 2}"), near.end, other.end)
            for number, (near, other) in enumerate((first, second))
        ]
        assert len(relay.forward(invented)) == 2
        forwarded = relay.forward([*invented, pair_of(four, six)])
        assert NAMES in forwarded and len(forwarded) == 2
        relay.close()
