"""Tracked connections are listed, and their events arrive."""

import socket
from contextlib import closing
from ipaddress import ip_address

import pytest

from tests.toolkit.lab import wait_until
from weavemesh.linux.netlink.conntrack import ConnectionEvents, connections

pytestmark = pytest.mark.root

RULES = """
add table inet nat
add chain inet nat output { type nat hook output priority -100; }
add rule inet nat output ct state invalid drop
add rule inet nat output ip daddr 127.0.0.10 udp dport 80 dnat ip to 127.0.0.1:5000
"""


@pytest.fixture
def tracking_machine(machine):
    """It counts packets, and forwards 127.0.0.10:80 to 127.0.0.1:5000."""
    machine.run("nft", "-f", "-", stdin=RULES)
    machine.run("sysctl", "-w", "net.netfilter.nf_conntrack_acct=1", "net.netfilter.nf_conntrack_udp_timeout=600")
    return machine


def send(address, *ports):
    """Send a packet with 100 bytes to each port."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as sender:
        for port in ports:
            sender.sendto(bytes(100), (address, port))


def ends(connection):
    client, target, server = (str(ip_address(one)) for one in (connection.client, connection.target, connection.server))
    return client, target, connection.target_port, server, connection.port, connection.protocol


def traffic(connection):
    counters = connection.counters()
    return counters.packets, counters.bytes_


def test_a_connection_has_its_addresses_before_and_after_nat(tracking_machine):
    def main():
        send("127.0.0.10", 80)
        send("::1", 5000)
        found = connections(lambda one: one.port == 5000)
        assert {ends(one) for one in found} == {
            ("127.0.0.1", "127.0.0.10", 80, "127.0.0.1", 5000, 17),
            ("::1", "::1", 5000, "::1", 5000, 17),
        }
        assert {traffic(one) for one in found} == {(1, 128), (1, 148)}
        assert connections(lambda _: False) == []

    tracking_machine.call(main)


@pytest.mark.parametrize(("family", "address"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_a_protocol_without_ports_is_tracked(tracking_machine, family, address):
    def main():
        with closing(ConnectionEvents()) as events, socket.socket(family, socket.SOCK_RAW, 253) as sender:
            sender.sendto(bytes(100), (address, 0))
            event = events.receive()
        assert event is not None
        for found in (event, *connections(lambda one: one.protocol == 253)):
            assert (ends(found)[0], ends(found)[3], found.protocol) == (address, address, 253)

    tracking_machine.call(main)


def test_begin_and_end_of_a_connection_are_events(tracking_machine):
    tracking_machine.run("sysctl", "-w", "net.netfilter.nf_conntrack_udp_timeout=1")

    def main():
        with closing(ConnectionEvents()) as events:
            assert events.receive() is None
            send("127.0.0.10", 80)
            begin = events.receive()
            assert begin is not None
            assert ends(begin) == ("127.0.0.1", "127.0.0.10", 80, "127.0.0.1", 5000, 17)
            assert (begin.has_ended, begin.counters()) == (False, None)

            def next_event():
                connections(lambda _: False)  # so the kernel notices at once that the time of an entry is over
                return events.receive()

            end = wait_until(next_event, what="the end of the connection")
            assert end is not None
            assert (ends(end), end.has_ended, traffic(end)) == (ends(begin), True, (1, 128))

    tracking_machine.call(main)


def test_events_that_the_kernel_drops_are_counted(tracking_machine):
    def main():
        with closing(ConnectionEvents()) as events:
            sent, received = 20_000, 0
            send("127.0.0.1", *range(10_000, 10_000 + sent))  # nobody reads meanwhile, so the buffer overflows
            while events.receive():
                received += 1
            assert received > 1000
            assert events.lost() == sent - received > 0

    tracking_machine.call(main)
