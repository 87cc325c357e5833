"""Pods of real agents: masquerading, exposed hosts, manual attachment, and clean-up."""

import json
import socket
from contextlib import contextmanager

import pytest

from tests.toolkit.lab import BIN, running, wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

OUTSIDE = "198.51.100.9"
SERVE_CALLER_ADDRESS = """
import socket, sys
listener = socket.create_server((sys.argv[1], 7000), family=socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET)
print("listening", flush=True)
while True:
    connection, caller = listener.accept()
    connection.sendall(caller[0].encode())
    connection.close()
"""
FETCH_OWN_ADDRESS = (
    "import socket, sys; print(socket.create_connection((sys.argv[1], 7000), timeout=4).recv(99).decode())"
)


@contextmanager
def serving(place, address):
    """During the block, port 7000 sends to each client the address from which it came."""
    with running(place.start(str(BIN / "python"), "-c", SERVE_CALLER_ADDRESS, address, stdout=-1)) as process:
        assert process.stdout is not None and process.stdout.readline() == "listening\n"
        try:
            yield
        finally:
            process.stdout.close()


def seen_address(place, address):
    """The source address that the server has seen; "" without an answer."""
    return place.run(str(BIN / "python"), "-c", FETCH_OWN_ADDRESS, address, check=False).stdout.strip()


@pytest.fixture
def outside(lab, pair):
    """A machine outside the mesh, 198.51.100.9, with `one` as its router."""
    machine = lab.machine("outside")
    lab.wire(machine, f"eth0={OUTSIDE}/24", pair[0], "eth1=198.51.100.1/24")
    machine.ip("route", "add", "10.32.0.0/12", "via", "198.51.100.1")
    return machine


def table_of(machine):
    return machine.run("nft", "list", "table", "inet", "weavemesh-pods", check=False).stdout


def test_packets_to_the_outside_are_masqueraded(pair, outside):
    one, other = pair
    one.weavemesh("up")
    other.weavemesh("up", "192.0.2.1")
    pod, near, far = one.add_pod("pod"), one.add_pod("near"), other.add_pod("far")
    for place, address in ((near, near.ipv4), (far, far.ipv4), (far, far.ipv6)):
        with serving(place, str(address)):
            assert seen_address(pod, str(address)) == str(pod.ipv4 if address.version == 4 else pod.ipv6)
    with serving(outside, OUTSIDE):
        assert seen_address(pod, OUTSIDE) == "198.51.100.1"
        before = table_of(one)
        one.run("nft", "flush", "ruleset")
        wait_until(lambda: table_of(one) == before, what="the table that was flushed")
        assert seen_address(near, OUTSIDE) == "198.51.100.1"
    with serving(one, "198.51.100.1"):
        assert seen_address(pod, "198.51.100.1") == str(pod.ipv4), "a pod keeps its address towards its own host"
    with serving(pod, str(pod.ipv4)):
        assert seen_address(pod, str(pod.ipv4)) == str(pod.ipv4)
        host = one.run("ip", "-4", "-o", "address", "show", "wm0").stdout.split()[3].partition("/")[0]
        assert seen_address(one, str(pod.ipv4)) in (host, "192.0.2.1", "198.51.100.1")
    one.weavemesh("down")
    assert table_of(one) == ""


def test_masquerading_can_be_switched_off(pair, outside):
    one, _ = pair
    one.weavemesh("up", "--no-masquerade")
    pod = one.add_pod("pod")
    with serving(outside, OUTSIDE):
        assert seen_address(pod, OUTSIDE) == str(pod.ipv4)
    assert "nat hook" not in table_of(one) and "maxseg size set rt mtu" in table_of(one)


def test_an_exposed_host_forwards_between_pods_and_the_outside(pair, outside):
    one, other = pair
    one.weavemesh("up")
    other.weavemesh("up", "192.0.2.1")
    far = other.add_pod("far")
    assert seen_address(outside, str(far.ipv4)) == "", "hosts accept nothing from outside the mesh"
    addresses = one.weavemesh("expose").stdout.split()
    assert one.weavemesh("expose").stdout.split() == addresses, "a second call returns the same addresses"
    with serving(one, "0.0.0.0"):
        assert seen_address(far, addresses[0]) == str(far.ipv4)
    assert far.answers(addresses[1])
    with serving(far, str(far.ipv4)):
        assert seen_address(outside, str(far.ipv4)) == addresses[0]
        one.weavemesh("stop")
        one.weavemesh("up")
        wait_until(lambda: seen_address(outside, str(far.ipv4)) == addresses[0], what="the exposed host again")
    near = one.add_pod("near")
    with (
        near.call(lambda: socket.create_server(("", 8000))) as server,
        outside.call(lambda: socket.create_connection((str(near.ipv4), 8000), timeout=60)) as client,
        server.accept()[0],
    ):
        assert one.weavemesh("hide").stdout.startswith(f"this host no longer has {addresses[0]}")
        # The packet filter answers with an ICMP error, which TCP reports only when it gives up.
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 1000)
        client.sendall(b"?")
        with pytest.raises(OSError, match="No route to host"):
            client.recv(1)
    assert not far.answers(addresses[0], seconds=1)
    assert one.weavemesh("hide").stdout == "this host was not exposed\n"
    named = one.weavemesh("expose", "10.32.0.77").stdout.split()
    assert named[0] == "10.32.0.77" and far.answers("10.32.0.77")
    one.weavemesh("down")
    assert "10.32.0.77" not in one.ip("route", "show", "table", "all")


def test_a_network_namespace_can_be_attached_by_a_command(pair):
    one, _ = pair
    one.weavemesh("up")
    pod = one.add_pod("pod")
    one.ip("netns", "add", "byhand")
    one.run("ip", "-n", "byhand", "link", "add", "uplink", "type", "veth", "peer", "name", "up2")
    one.run("ip", "-n", "byhand", "link", "set", "uplink", "up")
    one.run("ip", "-n", "byhand", "route", "add", "default", "dev", "uplink")
    addresses = one.weavemesh("attach", "byhand", "--address", "10.32.0.55").stdout.split()
    assert addresses[0] == "10.32.0.55"
    assert all(pod.answers(address) for address in addresses)
    routes = one.run("ip", "-n", "byhand", "route").stdout
    assert "default dev uplink" in routes and "10.32.0.0/12 via 169.254.1.1 dev mesh0" in routes
    again = one.weavemesh("attach", "/run/netns/byhand", check=False)
    assert again.returncode == 1 and "already has an interface mesh0" in again.stderr
    listed = json.loads(one.weavemesh("ps", "--json").stdout)
    assert {entry["pod"] for entry in listed} == {"demo/pod", "byhand"}
    assert (
        "10.32.0.55" in one.weavemesh("ps", "byhand").stdout and "demo/pod" not in one.weavemesh("ps", "byhand").stdout
    )
    sleeper = one.start("nsenter", "--net=/run/netns/byhand", "sleep", "60")
    with running(sleeper):
        pid = wait_until(lambda: one.processes("^sleep 60"), what="the sleeper")[0]
        one.weavemesh("detach", str(pid))  # another name of the same namespace
    assert not pod.answers("10.32.0.55", seconds=1)
    assert one.weavemesh("detach", "byhand").returncode == 0
    refused = one.weavemesh("attach", "1", check=False)
    assert refused.returncode == 1 and "own network namespace" in refused.stderr


def test_the_address_of_a_pod_that_ended_without_del_is_freed(pair):
    one, _ = pair
    one.weavemesh("up")
    pod = one.add_pod("pod")
    assert str(pod.ipv4) in one.weavemesh("ps").stdout
    one.ip("netns", "del", "pod")
    wait_until(lambda: str(pod.ipv4) not in one.weavemesh("ps").stdout, what="the address given back")


def test_cni_install_writes_plugins_and_configuration(pair):
    one, _ = pair
    one.run("sh", "-c", "rm -rf /etc/cni && mkdir -p /etc/cni")
    words = ("--bin-dir", "/run/bin", "--conf-dir", "/etc/cni/net.d")
    one.weavemesh("cni", "install", *words)
    conflist = json.loads(one.run("cat", "/etc/cni/net.d/10-weavemesh.conflist").stdout)
    assert conflist["plugins"][0]["type"] == "weavemesh"
    for name in ("weavemesh", "weavemesh-ipam"):
        told = one.run(f"/run/bin/{name}", env={"CNI_COMMAND": "VERSION"})
        assert "1.1.0" in json.loads(told.stdout)["supportedVersions"]
    one.weavemesh("cni", "uninstall", *words)
    assert one.run("ls", "/run/bin", "/etc/cni/net.d").stdout.split() == ["/etc/cni/net.d:", "/run/bin:"]
