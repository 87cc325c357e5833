"""Pods of real agents: masquerading, exposed hosts, manual attachment, and clean-up."""

import json
import socket
from contextlib import suppress

import pytest

from tests.toolkit.agent import addresses_of, start_mesh
from tests.toolkit.lab import running, wait_until
from tests.toolkit.peer_address import seen_source

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

OUTSIDE, PORT = "198.51.100.9", 7000
OTHER_NAT = "table inet wm_other { chain nat { type nat hook postrouting priority 100; oifname lo masquerade; }; }"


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
    start_mesh(one, other)
    pod, near, far = one.add_pod("pod"), one.add_pod("near"), other.add_pod("far")
    for place, address in ((near, near.ipv4), (far, far.ipv4), (far, far.ipv6)):
        assert seen_source(pod, place, str(address), PORT) == str(pod.ipv4 if address.version == 4 else pod.ipv6)
    assert seen_source(pod, outside, OUTSIDE, PORT) == "198.51.100.1"
    before = table_of(one)
    one.run("nft", "flush", "ruleset")
    wait_until(lambda: table_of(one) == before, what="the table that was flushed")
    assert seen_source(near, outside, OUTSIDE, PORT) == "198.51.100.1"
    assert seen_source(pod, one, "198.51.100.1", PORT) == str(pod.ipv4), "a pod keeps its address towards its own host"
    assert seen_source(pod, pod, str(pod.ipv4), PORT) == str(pod.ipv4)
    host = addresses_of(one)[0]
    assert seen_source(one, pod, str(pod.ipv4), PORT) in (host, "192.0.2.1", "198.51.100.1")
    one.weavemesh("down")
    assert table_of(one) == ""


def test_masquerading_can_be_switched_off(pair, outside):
    one, _ = pair
    one.weavemesh("up", "--no-masquerade")
    pod = one.add_pod("pod")
    assert seen_source(pod, outside, OUTSIDE, PORT) == str(pod.ipv4)
    assert "masquerade" not in table_of(one) and "maxseg size set rt mtu" in table_of(one)


def test_an_exposed_host_forwards_between_pods_and_the_outside(pair, outside):
    one, other = pair
    start_mesh(one, other)
    far = other.add_pod("far")
    assert seen_source(outside, far, far.ipv4, PORT, timeout_s=1) is None, "hosts accept nothing from outside the mesh"
    addresses = one.weavemesh("expose").stdout.split()
    assert one.weavemesh("expose").stdout.split() == addresses, "a second call returns the same addresses"
    assert "run `weavemesh hide`" in one.weavemesh("ipam", "release", "weavemesh:exposed", check=False).stderr
    assert seen_source(far, one, addresses[0], PORT) == str(far.ipv4)
    assert far.answers(addresses[1])
    assert seen_source(outside, far, str(far.ipv4), PORT) == addresses[0]
    one.restart_agent()
    wait_until(lambda: seen_source(outside, far, str(far.ipv4), PORT) == addresses[0], what="the exposed host again")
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


@pytest.mark.parametrize("version", [4, 6])
def test_a_flush_after_hide_revives_no_flow_from_outside(pair, outside, version):
    one, other = pair
    one.ip("address", "add", "2001:db8:9::1/64", "dev", "eth1", "nodad")
    outside.ip("address", "add", "2001:db8:9::9/64", "dev", "eth0", "nodad")
    outside.ip("route", "add", "default", "via", "2001:db8:9::1")
    start_mesh(one, other)
    far = other.add_pod("far")
    family, address = (socket.AF_INET, far.ipv4) if version == 4 else (socket.AF_INET6, far.ipv6)
    one.weavemesh("expose")
    with (
        far.call(lambda: socket.socket(family, socket.SOCK_DGRAM)) as server,
        outside.call(lambda: socket.socket(family, socket.SOCK_DGRAM)) as client,
    ):
        server.bind(("", PORT))
        server.settimeout(1)

        def arrives(text):
            client.sendto(text, (str(address), PORT))
            with suppress(TimeoutError):
                while server.recv(100) != text:
                    pass
                return True
            return False

        wait_until(lambda: arrives(b"exposed"), what="the outsider's flow")
        one.weavemesh("hide")
        one.weavemesh("stop")
        # Any NAT rule, such as Docker's, makes the kernel translate the flows that it remembers.
        one.nft(f"flush ruleset; {OTHER_NAT}")
        assert not arrives(b"hidden")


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
