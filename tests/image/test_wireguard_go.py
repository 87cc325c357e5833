"""The image's wireguard-go lacks the bugs that deploy/image/wireguard-go.patch fixes, except one of older kernels."""

import pytest

from tests.toolkit.transfer import Transfer

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

PORT = 51820


@pytest.fixture
def program(images):
    return next(str(image.root / "usr/bin/wireguard-go") for image in images.values() if not image.emulator)


def inner_address(number):
    return f"10.99.0.{number}"


def start_devices(program, machines):
    """Give each machine a device without peers, and return the public keys."""
    public_keys = []
    for number, machine in enumerate(machines, start=1):
        machine.run("sh", "-c", '"$0" wm0 >/dev/null 2>&1', program)
        private_key = machine.run("wg", "genkey").stdout
        machine.write_file("/run/wm-key", private_key, mode=0o600)
        machine.run("wg", "set", "wm0", "private-key", "/run/wm-key", "listen-port", str(PORT))
        machine.ip("address", "add", f"{inner_address(number)}/24", "dev", "wm0")
        machine.ip("link", "set", "wm0", "up")
        public_keys.append(machine.run("wg", "show", "wm0", "public-key").stdout.strip())
    return public_keys


def connect(program, hub, endpoints):
    """Give the hub a tunnel to each machine, at the given address. The hub has number 1, and the others follow."""
    hub_key, *peer_keys = start_devices(program, [hub, *endpoints])
    for number, (peer, key) in enumerate(zip(endpoints, peer_keys, strict=True), start=2):
        endpoint = f"{endpoints[peer]}:{PORT}"
        hub.run("wg", "set", "wm0", "peer", key, "allowed-ips", inner_address(number), "endpoint", endpoint)
        peer.run("wg", "set", "wm0", "peer", hub_key, "allowed-ips", inner_address(1))


def ping(machine, number):
    machine.run("ping", "-n", "-c1", "-W20", inner_address(number))


def test_no_packet_is_lost_when_ipv4_and_ipv6_peers_alternate(lab, program):
    hub, four, first_six, second_six = machines = lab.lan("hub", "four", "six1", "six2")
    for number, machine in enumerate(machines, start=1):
        machine.ip("address", "add", f"2001:db8::{number}/64", "dev", "eth0", "nodad")
    connect(program, hub, {four: "192.0.2.2", first_six: "[2001:db8::3]", second_six: "[2001:db8::4]"})
    for number in (2, 3, 2, 4) * 5:
        ping(hub, number)


def test_replies_come_from_the_address_that_the_peer_has_used(lab, program):
    hub, other = lab.lan("hub", "other")
    other.ip("address", "add", "192.0.2.22/24", "dev", "eth0")
    connect(program, hub, {other: "192.0.2.22"})
    ping(hub, 2)
    assert hub.run("wg", "show", "wm0", "endpoints").stdout.split()[1] == f"192.0.2.22:{PORT}"


def test_batches_that_exceed_the_mtu_of_the_path_are_fragmented(lab, program):
    hub, other = lab.lan("hub", "other")
    hub.ip("link", "set", "eth0", "mtu", "1300")
    connect(program, hub, {other: "192.0.2.2"})
    with Transfer(hub, other, inner_address(2), total_bytes=5_000_000) as transfer:
        transfer.finish(seconds=60)
