"""What a program meets inside a container: the order of addresses, NAT, the segment size, and servers that are gone."""

import socket
import time

import pytest

from tests.toolkit.agent import start_mesh, wait_until_connected
from tests.toolkit.lab import BIN, running, wait_until
from tests.toolkit.peer_address import seen_source

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

PORT = 7000
NESTING = """
ip link set wire netns nested
sysctl -qw net.ipv6.conf.all.forwarding=1
nft 'table ip6 wm-nat { chain out { type nat hook postrouting priority 100; ip6 saddr fd09::3 masquerade; }; }'
"""
NESTED = "ip link set wire up; ip address add fd09::3/64 dev wire nodad; ip route add default via fd09::2"


def connected(client, server, address):
    """Return both ends of a new TCP connection."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with server.call(lambda: socket.create_server((address, PORT), family=family)) as listener:
        near = client.call(lambda: socket.create_connection((address, PORT), timeout=60))
        near.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return near, listener.accept()[0]


def wait_for_resets(host):
    wait_until(lambda: "reject" in host.nft("list chain inet weavemesh-pods gone"), what="the rules that reset")


def test_only_the_connections_to_a_container_that_is_gone_are_reset(pair):
    one, other = pair
    start_mesh(one, other)
    near, far, lasting = one.add_pod("near"), other.add_pod("far"), one.add_pod("lasting")
    server, addresses = one.add_container("server")
    wait_until_connected(far, lasting)
    doomed = [connected(client, server, address) for client in (near, far) for address in addresses]
    kept = [
        connected(client, lasting, str(address)) for client in (near, far) for address in (lasting.ipv4, lasting.ipv6)
    ]

    one.weavemesh("detach", "server")
    wait_for_resets(one)
    for client, accepted in doomed:
        with client, accepted, pytest.raises(ConnectionResetError):
            client.send(b"anybody?")
            client.recv(1)

    # The clients send while the routes to all pods go, and retransmit while they are missing and while they return.
    with running(one.start(str(BIN / "weavemesh"), "down")) as down:
        while down.poll() is None:
            for client, _ in kept:
                client.send(b"x")
            time.sleep(0.002)
    assert down.returncode == 0
    for client, _ in kept:
        client.send(b"!")
    one.weavemesh("up")
    wait_for_resets(one)
    for client, accepted in kept:
        with client, accepted:
            accepted.settimeout(120)
            while not (received := accepted.recv(65536)).endswith(b"!"):
                assert received
            client.send(b"still open")

    # A tunnel may return, so an unroutable address in another host's block is no reason for a reset.
    one.ip("route", "add", "unreachable", f"{far.ipv4}/32")
    with pytest.raises(OSError) as raised:
        near.call(lambda: socket.create_connection((str(far.ipv4), PORT), timeout=2))
    assert not isinstance(raised.value, ConnectionError)


def test_udp_keeps_its_port_and_tcp_fits_the_pods_interface(lab, pair):
    one, _ = pair
    outside = lab.machine("outside")
    lab.wire(one, "eth1=198.51.100.1/24", outside, "eth0=198.51.100.9/24")
    one.weavemesh("up")
    pod = one.add_pod("pod")

    def seen_ports(source_port, ports):
        with pod.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as client:
            client.bind(("", source_port))
            for port in ports:
                with outside.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as server:
                    server.bind(("", port))
                    server.settimeout(60)
                    client.sendto(b"?", ("198.51.100.9", port))
                    yield server.recvfrom(1)[1][1]

    assert set(seen_ports(10000, (3478, 3479, 5060))) == {10000}
    assert set(seen_ports(6783, (3478, 3479, 5060))) != {6783}, "that is the port of the host's tunnels"
    assert any(list(seen_ports(port, [53])) != [port] for port in (20000, 20001, 20002))

    # A nested container announces the segment size of its own interface.
    pod.run("ip", "route", "add", "198.51.100.9", "via", "169.254.1.1", "advmss", "1460")
    client, accepted = connected(pod, outside, "198.51.100.9")
    with client, accepted:
        assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= 1420 - 40


def test_an_attached_container_sorts_ipv4_first_and_still_uses_its_mesh_address_for_ipv6(pair):
    one, _ = pair
    one.weavemesh("up")
    (client, own), (server, addresses) = one.add_container("client"), one.add_container("server")
    client.run("sh", "-ec", "ip link add eth9 up type veth peer name wire; ip address add fd09::2/64 dev eth9 nodad")
    one.run("sh", "-c", f"printf '%s server\\n' {' '.join(reversed(addresses))} >>/etc/hosts")
    listed = client.run("getent", "ahosts", "server").stdout.splitlines()
    assert list(dict.fromkeys(line.split()[0] for line in listed)) == list(addresses)
    assert seen_source(client, server, addresses[1], PORT) == own[1]

    # Docker in Docker masquerades.
    nested = one.add_netns("nested")
    client.run("sh", "-ec", NESTING)
    nested.run("sh", "-ec", NESTED)
    assert seen_source(nested, server, addresses[1], PORT) == own[1]
