"""The list of flows tells how fast they transfer bytes, without any setting by the user."""

import socket
import time
from functools import partial

import pytest

from tests.toolkit.lab import wait_until
from weavemesh.linux.netlink.conntrack import connections
from weavemesh.operations.flows.rates import SPAN_S_MIN
from weavemesh.operations.flows.requests import FLOWS

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

PORT = 5432
CHUNK = bytes(10_000)


class Listing:
    """The only flow to `PORT`. The agent has read it at some time between `began` and `ended`."""

    def __init__(self, machine):
        agent = machine.agent
        self.began = time.monotonic()
        (self.flow,) = (flow for flow in agent.ask(FLOWS).flows if flow.port == PORT)
        self.ended = time.monotonic()

    def assert_rate(self, *, since, payload_bytes, counted_bytes):
        assert payload_bytes <= counted_bytes < 1.5 * payload_bytes
        fastest, slowest = counted_bytes / (self.began - since.ended), counted_bytes / (self.ended - since.began)
        assert slowest <= self.flow.bytes_per_s <= fastest


@pytest.fixture
def machine(pair):
    pair[0].weavemesh("up")
    return pair[0]


@pytest.fixture
def connect(machine):
    """Opens a connection between two pods from a port, and returns its two sockets."""
    web, db = machine.add_pod("web"), machine.add_pod("db")

    def connect(port):
        client = web.call(socket.socket)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        client.bind(("", port))
        client.connect((str(db.ipv4), PORT))
        return client, server.accept()[0]

    with db.call(partial(socket.create_server, ("", PORT))) as server:
        yield connect


def transfer(client, server):
    """Send a chunk, and wait for the answer."""
    client.sendall(CHUNK)
    server.recv(len(CHUNK), socket.MSG_WAITALL)
    server.sendall(b"!")
    client.recv(1)


def test_a_long_connection_has_the_rate_of_its_new_bytes(machine, connect):
    client, server = connect(20_000)
    with client, server:
        for _ in range(300):
            transfer(client, server)
        first = Listing(machine)
        for _ in range(100):
            transfer(client, server)
        time.sleep(SPAN_S_MIN)
        second = Listing(machine)
    assert first.flow.bytes_per_s is None
    counted_bytes = second.flow.bytes_ - first.flow.bytes_
    second.assert_rate(since=first, payload_bytes=100 * len(CHUNK), counted_bytes=counted_bytes)


@pytest.mark.parametrize("first_port", [20_000, 21_000], ids=["same-ports", "other-ports"])
def test_short_connections_count_whole(machine, connect, first_port):
    def connect_often(first_port, *, held_s):
        machine.run("sysctl", "-w", f"net.netfilter.nf_conntrack_tcp_timeout_time_wait={held_s}")
        for port in range(first_port, first_port + 100):
            client, server = connect(port)
            with client:
                with server:
                    transfer(client, server)
                assert client.recv(1) == b""
        held = partial(connections, lambda connection: connection.port == PORT)
        wait_until(lambda: all(one.counters().is_closed for one in machine.call(held)), what="their end")

    connect_often(20_000, held_s=600)
    first = Listing(machine)
    # The later ones have more time left at the second list, however slow this machine is.
    connect_often(first_port, held_s=1200)
    time.sleep(SPAN_S_MIN)
    second = Listing(machine)
    assert second.flow.connections == (100 if first_port == 20_000 else 200)
    counted_bytes = second.flow.bytes_ - (0 if first_port == 20_000 else first.flow.bytes_)
    second.assert_rate(since=first, payload_bytes=100 * len(CHUNK), counted_bytes=counted_bytes)
