"""Bursts of lookups wait for their answers, and a flood hurts only its sender."""

import json
import socket
import sys
from contextlib import suppress
from functools import partial

import pytest
import yaml
from dns.message import make_query

from tests.toolkit.agent import addresses_of, resolve, wait_for_code
from tests.toolkit.device import bring_up_device
from tests.toolkit.lab import running, wait_until
from tests.toolkit.login import install
from tests.toolkit.mesh_file import apply

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

SERVER, RESOLVER, LOOKUPS = "169.254.1.1", "192.0.2.2", 1000
SO_RCVBUFFORCE = 33
NAMES = [
    "web.mesh.internal",
    "n{}.mesh.internal",
    "n{}.example.com",
    "same.example.com",
    "n{}.office.lan",
    "n{}",
    "git.example.org",
]
SLOW_RESOLVER = f"""
import asyncio, socket
async def main():
    loop, server = asyncio.get_running_loop(), socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    server.setsockopt(socket.SOL_SOCKET, {SO_RCVBUFFORCE}, 2**23)
    server.bind(("{RESOLVER}", 53))
    while True:
        query, client = await loop.sock_recvfrom(server, 512)
        record = bytes.fromhex("c00c 0001 0001 0000003c 0004 c0a80001") * (query[-3] == 1)
        header = query[:2] + bytes((0x81, 0x80, 0, 1, 0, bool(record), 0, 0, 0, 0))
        loop.call_later(1, server.sendto, header + query[12:] + record, client)
asyncio.run(main())
"""
FLOOD = f"""
import itertools, socket
client = socket.socket(type=socket.SOCK_DGRAM)
for number in itertools.count():
    name = b"\\x09%09d\\x04mesh\\x08internal" % number
    client.sendto(bytes.fromhex("0000 0100 0001 0000 0000 0000") + name + bytes((0, 0, 1, 0, 1)), ("{SERVER}", 53))
"""


@pytest.fixture(scope="module")
def site(module_lab):
    host, router, laptop = module_lab.lan("host", "router", "laptop")
    install({host: "192.0.2.1"}, resolver=RESOLVER)
    with running(router.start(sys.executable, "-c", SLOW_RESOLVER)):
        host.weavemesh("up", "--init")
        policies = {"pay": {"for": "app=pay", "out": [{"to": "domain:*.example.com"}]}}
        apply(
            host,
            yaml.safe_dump(
                {"resolvers": {"office.lan": [RESOLVER]}, "names": {"git.example.org": "web"}, "policies": policies}
            ),
        )
        yield host, host.add_container("web")[0], laptop


def burst(name, server=SERVER, *, attempts=1):
    """Send the A and AAAA queries of all lookups at once. Each must be answered, by default without a retry."""
    wires = {n: make_query(name.format(n // 2), ("A", "AAAA")[n % 2], id=n).to_wire() for n in range(2 * LOOKUPS)}
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 2**23)
        client.settimeout(60 / attempts)
        for _ in range(attempts):
            for wire in wires.values():
                client.sendto(wire, (server, 53))
            with suppress(TimeoutError):
                while wires:
                    response = client.recv(512)
                    assert response[3] & 15 in (0, 3)
                    wires.pop(int.from_bytes(response[:2]), None)
    assert len(wires) == 0


@pytest.mark.parametrize("name", NAMES)
def test_a_thousand_lookups_of_a_container_are_answered(site, name):
    site[1].call(partial(burst, name))


@pytest.mark.long
def test_a_thousand_lookups_under_a_domain_policy_are_answered(site):
    site[0].add_container("pay")[0].call(partial(burst, "pay{}.example.com"))


@pytest.mark.long
def test_a_thousand_lookups_of_a_device_are_answered(site):
    host, _, laptop = site
    bring_up_device(
        laptop, json.loads(host.weavemesh("device", "add", "laptop", "--no-dns", "--json").stdout)["config"]
    )
    server = addresses_of(host)[0]
    wait_until(lambda: laptop.run("dig", f"@{server}", "web", check=False).returncode == 0, what="the tunnel")
    # The buffers of wireguard-go drop part of such a burst before it reaches the server.
    laptop.call(partial(burst, "laptop{}.example.com", server, attempts=20))
    assert host.status()["dns"]["dropped"] == 0


def test_a_stored_answer_follows_a_change_at_once(site):
    host, web, _ = site
    assert not resolve(web, "late")
    late = host.add_pod("late")
    assert resolve(web, "late") == [str(late.ipv4)]
    late.cni("DEL")
    assert not resolve(web, "late")


def test_a_flooding_container_is_named_and_its_neighbour_is_answered(site):
    host, web, _ = site
    with running(host.add_container("noisy")[0].start(sys.executable, "-c", FLOOD)):
        assert "queued queries, of which noisy (" in wait_for_code(host, "dns-overload")["sentence"]
        wait_until(lambda: resolve(web, "web"), what="the neighbour's answer")
