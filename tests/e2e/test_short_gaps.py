"""The open connections of a running container survive a gap in its route. Those of a removed container are reset."""

import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from tests.toolkit.agent import share_secret, start_mesh
from tests.toolkit.lab import wait_until
from tests.toolkit.podman import podman_on
from tests.toolkit.port_servers import socket_in

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


@contextmanager
def connections(client_place, server_place, addresses):
    """Yield both ends of a connection to each address, once the server's host knows that the server runs."""
    for address in addresses:
        wait_until(lambda: client_place.answers(address), what="the tunnel")  # noqa: B023
    wait_until(
        lambda: addresses[0] in server_place.machine.nft("list set inet weavemesh-pods running4"), what="the set"
    )
    with ExitStack() as stack:
        pairs = []
        for address in addresses:
            listener = stack.enter_context(socket_in(server_place, address, "tcp"))
            client = stack.enter_context(socket_in(client_place, address, "tcp"))
            listener.bind((address, 90))
            listener.listen()
            client.settimeout(120)
            client.connect((address, 90))
            server = stack.enter_context(listener.accept()[0])
            server.settimeout(120)
            pairs.append((client, server))
        yield pairs


def has_outcome(client):
    """Return whether the client has been reset, or has had to send its data again."""
    state, _, retransmits = struct.unpack("3B", client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 3))
    return state != 1 or retransmits > 0


def test_a_deleted_route_resets_no_connection_and_a_removed_container_does(pair):
    host, other = pair
    share_secret(host, other)
    start_mesh(host, other)
    (client, _), (server, addresses) = other.add_container("client"), host.add_container("server")
    with connections(client, server, addresses) as pairs:
        # A running agent would restore the routes before a packet has missed them.
        host.weavemesh("stop")
        for address, (sender, _) in zip(addresses, pairs, strict=True):
            host.ip("route", "delete", address)
            sender.send(b"1")
            wait_until(lambda: has_outcome(sender), what="the packet in the gap")  # noqa: B023
        host.weavemesh("up")
        for sender, receiver in pairs:
            sender.send(b"2")
            assert receiver.recv(1) + receiver.recv(1) == b"12"

        host.weavemesh("detach", "server")
        for sender, _ in pairs:
            sender.send(b"3")
            with pytest.raises(ConnectionResetError):
                sender.recv(1)


@pytest.mark.long
@pytest.mark.parametrize("policy", [None, "policies: {db: {for: app=server, in: [{from: app=client}]}}"])
def test_podman_network_reload_resets_no_connection(pair, policy):
    host, other = pair
    share_secret(host, other)
    with podman_on(host) as podman:
        start_mesh(host, other)
        if policy:
            host.apply_policy(policy)
        client, _ = other.add_container("client")
        podman.start("server", "--label=app=server")
        server = podman.namespace("server")
        with connections(client, server, podman.addresses("server")) as pairs, ThreadPoolExecutor() as threads:
            reloads = threads.submit(lambda: [podman("network", "reload", "server") for _ in range(3)])
            while not reloads.done():
                for sender, receiver in pairs:
                    sender.send(b"?")
                    assert receiver.recv(1) == b"?"
            reloads.result()
