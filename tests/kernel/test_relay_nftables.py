"""The relay in a real kernel forwards the packets between two hosts, and no others."""

import asyncio
import socket
import threading
from ipaddress import ip_address

import pytest
from msgspec.structs import replace

from gossip import PeerName
from tests.toolkit.lab import wait_until
from tests.toolkit.nat import Internet
from weavemesh.base.host_port import RELAY_PORTS
from weavemesh.base.types import Endpoint
from weavemesh.linux import claims
from weavemesh.linux.nftables import ruleset
from weavemesh.mesh.connectivity.datagrams.check_packet import MAGIC
from weavemesh.mesh.connectivity.relay_server.relay import End, Forwarding
from weavemesh.mesh.connectivity.relay_server.relay_nftables import KernelRelay, Traffic

A, B, C = PeerName("a"), PeerName("b"), PeerName("c")
PORT = 6783
FIRST, SECOND = RELAY_PORTS[0], RELAY_PORTS[1]


class Scene:
    """Two hosts, a third one that does not use the relay, and the relay, each with an open UDP socket."""

    def __init__(self, lab):
        self.lab = lab
        self.internet = Internet(lab)
        machines = [self.internet.public(name) for name in ("one", "other", "stranger", "relay")]
        self.addresses = [self.internet.address(machine) for machine in machines]
        self.sockets = [machine.call(open_socket) for machine in machines]
        self.machines = machines
        machines[3].run("sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
        self.relay_machine = machines[3]
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=machines[3].call, args=[self._loop.run_forever])
        self._thread.start()
        self.run(self._start())

    def run(self, coroutine):
        """Run a coroutine on the relay, beside the guard of its table."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(60)

    async def _start(self):
        self.relay = KernelRelay()
        self._guarding = self._loop.create_task(self.relay.guard.run())

    async def _stop(self):
        self._guarding.cancel()
        await asyncio.wait([self._guarding])

    def restart(self):
        self.run(self._stop())
        self.run(self._start())

    def forward(self, *pairs):
        assert self.run(self.relay.forward(pairs))

    def traffic(self):
        return dict(self.run(self.relay.traffic()))

    def end(self, index, local_port):
        return End(
            Endpoint(ip_address(self.addresses[index]), PORT), Endpoint(ip_address(self.addresses[3]), local_port)
        )

    def say(self, index, content, port):
        self.sockets[index].sendto(content, (self.addresses[3], port))

    def heard(self, index):
        try:
            content, source = self.sockets[index].recvfrom(2000)
        except TimeoutError:
            return None
        return content, source

    def close(self):
        self.run(self._stop())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
        for one in self.sockets:
            one.close()


def open_socket(port=PORT, *, family=socket.AF_INET):
    one = socket.socket(family, socket.SOCK_DGRAM)
    one.bind(("", port))
    one.settimeout(0.5)
    return one


@pytest.fixture
def scene(lab):
    scene = Scene(lab)
    yield scene
    scene.close()


def test_two_hosts_reach_each_other_through_the_relay(scene):
    scene.forward(Forwarding(A, B, scene.end(0, FIRST), scene.end(1, SECOND)))
    scene.say(0, b"to the other", FIRST)
    assert scene.heard(1) == (b"to the other", (scene.addresses[3], SECOND))
    scene.say(1, b"to the one", SECOND)
    assert scene.heard(0) == (b"to the one", (scene.addresses[3], FIRST))
    traffic = scene.traffic()[A, B]
    assert traffic.packets == 2 and traffic.byte_count == 2 * 28 + len(b"to the other" + b"to the one")


def test_unknown_senders_and_connectivity_checks_are_not_forwarded(scene):
    scene.forward(Forwarding(A, B, scene.end(0, FIRST), scene.end(1, SECOND)))
    scene.say(2, b"from a stranger", FIRST)
    scene.say(0, b"at the other's port", SECOND)
    scene.say(0, MAGIC + b"anything", FIRST)
    assert scene.heard(1) is None


def test_packets_that_the_host_only_routes_are_not_relayed(scene):
    scene.forward(Forwarding(A, B, scene.end(0, FIRST), scene.end(1, SECOND)))
    one, _, stranger, relay = scene.machines
    scene.lab.wire(one, "side=203.0.113.1/30", relay, "near=203.0.113.2/30")
    scene.lab.wire(relay, "far=203.0.113.5/30", stranger, "side=203.0.113.6/30")
    one.ip("route", "add", "203.0.113.4/30", "via", "203.0.113.2", "src", scene.addresses[0])
    relay.ip("route", "add", scene.addresses[0], "via", "203.0.113.1")
    stranger.ip("route", "add", scene.addresses[0], "via", "203.0.113.5")
    with stranger.call(lambda: open_socket(FIRST)) as elsewhere:
        for content in (b"not for the relay", MAGIC + b"nor this"):
            scene.sockets[0].sendto(content, ("203.0.113.6", FIRST))
            assert elsewhere.recvfrom(2000) == (content, (scene.addresses[0], PORT))
    assert scene.heard(1) is None


def test_pairs_are_added_and_removed_independently(scene):
    first = Forwarding(A, B, scene.end(0, FIRST), scene.end(1, SECOND))
    second = Forwarding(A, C, scene.end(0, SECOND), scene.end(2, FIRST))
    scene.forward(first)
    scene.forward(first, second)
    scene.say(0, b"to c", SECOND)
    assert scene.heard(2) == (b"to c", (scene.addresses[3], FIRST))
    scene.forward(second)
    scene.say(0, b"to b", FIRST)
    assert scene.heard(1) is None
    moved = Forwarding(A, C, scene.end(0, SECOND), scene.end(1, FIRST))
    scene.forward(moved)
    scene.say(0, b"to c, who moved", SECOND)
    assert scene.heard(1) == (b"to c, who moved", (scene.addresses[3], FIRST))


def test_traffic_can_be_read_while_pairs_change(scene, monkeypatch):
    first = Forwarding(A, B, scene.end(0, FIRST), scene.end(1, SECOND))
    second = Forwarding(A, C, scene.end(0, SECOND), scene.end(2, FIRST))
    scene.forward(first)
    counters = ruleset.counters

    async def counters_then_new_pair(table, name):
        counted = await counters(table, name)
        await scene.relay.forward([first, second])
        return counted

    monkeypatch.setattr(ruleset, "counters", counters_then_new_pair)
    assert scene.traffic() == {(A, B): Traffic(0, 0)}
    assert scene.traffic().keys() == {(A, B), (A, C)}


def test_an_earlier_port_forwards_until_another_pair_has_it(scene):
    scene.forward(Forwarding(A, B, scene.end(0, FIRST), scene.end(1, SECOND)))
    moved = Forwarding(A, B, replace(scene.end(0, SECOND), earlier_port=FIRST), scene.end(1, SECOND))
    scene.forward(moved)
    for port in (FIRST, SECOND):
        scene.say(0, b"to b", port)
        assert scene.heard(1) == (b"to b", (scene.addresses[3], SECOND))
    scene.say(1, b"to a", SECOND)
    assert scene.heard(0) == (b"to a", (scene.addresses[3], SECOND))
    scene.forward(moved, Forwarding(A, C, scene.end(0, FIRST), scene.end(2, FIRST)))
    scene.say(0, b"to c", FIRST)
    assert scene.heard(2) == (b"to c", (scene.addresses[3], FIRST))
    assert scene.heard(1) is None


def test_relayed_packets_are_not_tracked(scene):
    scene.forward(Forwarding(A, B, scene.end(0, FIRST), scene.end(1, SECOND)))
    # This table makes the kernel track connections, like those of Docker and kube-proxy.
    tracking = "table ip wm_test { chain pre { type filter hook prerouting priority filter; ct state new counter; }; }"
    scene.relay_machine.run("nft", tracking)
    scene.say(0, b"to the other", FIRST)
    assert scene.heard(1) is not None
    count = scene.relay_machine.run("cat", "/proc/sys/net/netfilter/nf_conntrack_count").stdout
    assert int(count) == 0


def test_relayed_packets_match_no_routing_rule_for_the_marks_of_the_host(scene):
    for mark in ("1/0xff", "2/0xff"):
        scene.relay_machine.ip("rule", "add", "fwmark", mark, "blackhole")
    scene.forward(Forwarding(A, B, scene.end(0, FIRST), scene.end(1, SECOND)))
    for sender, receiver, port in ((0, 1, FIRST), (1, 0, SECOND)):
        scene.say(sender, b"relayed", port)
        assert scene.heard(receiver) is not None


def test_ipv6_is_forwarded(scene):
    one, other, _, relay = scene.machines
    scene.lab.wire(one, "six=fd99:1::1/64", relay, "near=fd99:1::2/64")
    scene.lab.wire(other, "six=fd99:2::1/64", relay, "far=fd99:2::2/64")
    relay.run("sh", "-c", "echo 1 >/proc/sys/net/ipv6/conf/all/forwarding")
    sockets = [machine.call(lambda: open_socket(PORT + 1, family=socket.AF_INET6)) for machine in (one, other)]
    ends = [
        End(Endpoint(ip_address(f"fd99:{side}::1"), PORT + 1), Endpoint(ip_address(f"fd99:{side}::2"), port))
        for side, port in ((1, FIRST), (2, SECOND))
    ]
    scene.forward(Forwarding(A, B, *ends))
    for side in (1, 2):  # fills the relay's neighbour table: it cannot ask for neighbours while its own address is new
        relay.run("ping", "-c1", "-W10", f"fd99:{side}::1")
    with sockets[0], sockets[1]:
        sockets[0].sendto(b"to the other", ("fd99:1::2", FIRST))
        assert sockets[1].recvfrom(2000)[:2] == (b"to the other", ("fd99:2::2", SECOND, 0, 0))
    assert scene.traffic() == {(A, B): Traffic(1, 48 + len(b"to the other"))}


def test_a_flushed_table_is_restored(scene):
    scene.forward(Forwarding(A, B, scene.end(0, FIRST), scene.end(1, SECOND)))
    scene.relay_machine.run("nft", "flush ruleset")
    wait_until(lambda: scene.relay_machine.nft("list tables"), what="the repair")
    scene.say(0, b"to b", FIRST)
    assert scene.heard(1) is not None


def test_rules_of_a_relay(machine):
    ends = [
        End(Endpoint(ip_address(f"192.0.2.{number}"), PORT), Endpoint(ip_address("192.0.2.9"), port))
        for number, port in ((1, FIRST), (2, SECOND))
    ]

    async def forward():
        relay = KernelRelay()
        async with asyncio.TaskGroup() as group:
            guarding = group.create_task(relay.guard.run())
            assert await relay.forward([Forwarding(A, B, *ends)])
            guarding.cancel()

    machine.call_async(forward)
    machine.assert_nft_shows(
        """
        table inet weavemesh-relay {
        map to_port { type mark : inet_service; elements = { 0x67000001 : 6783, 0x67000002 : 6783 }; }
        map as_port { type mark : inet_service; elements = { 0x67000001 : 26784, 0x67000002 : 26783 }; }
        map from4 {
            type ipv4_addr . inet_service . inet_service : mark; counter
            elements = { 192.0.2.1 . 6783 . 26783 : 0x67000001, 192.0.2.2 . 6783 . 26784 : 0x67000002 }
        }
        map to4 { type mark : ipv4_addr; elements = { 0x67000001 : 192.0.2.2, 0x67000002 : 192.0.2.1 }; }
        map source4 {
            type ipv4_addr . inet_service . inet_service : ipv4_addr
            elements = { 192.0.2.1 . 6783 . 26783 : 192.0.2.9, 192.0.2.2 . 6783 . 26784 : 192.0.2.9 }
        }
        map from6 { type ipv6_addr . inet_service . inet_service : mark; counter; }
        map to6 { type mark : ipv6_addr; }
        map source6 { type ipv6_addr . inet_service . inet_service : ipv6_addr; }
        chain arriving {
            @th,64,32 0x574d4b31 notrack accept
            meta mark set ip saddr . udp sport . udp dport map @from4 notrack \
                ip daddr set meta mark map @to4 udp dport set meta mark map @to_port \
                udp sport set meta mark map @as_port meta mark set meta mark & 0xffffc000 accept
            meta mark set ip6 saddr . udp sport . udp dport map @from6 notrack \
                ip6 daddr set meta mark map @to6 udp dport set meta mark map @to_port \
                udp sport set meta mark map @as_port meta mark set meta mark & 0xffffc000 accept
        }
        chain prerouting {
            type filter hook prerouting priority raw - 10;
            udp dport 26783-26910 fib daddr type local goto arriving
        }
        chain postrouting {
            type filter hook postrouting priority srcnat + 10;
            meta mark & 0xff000000 == 0x67000000 ip saddr set ip daddr . udp dport . udp sport map @source4
            meta mark & 0xff000000 == 0x67000000 ip6 saddr set ip6 daddr . udp dport . udp sport map @source6
        }
        chain output { type filter hook output priority raw - 10; udp sport 26783-26910 notrack; }
        }
        """
    )


def test_the_ports_of_the_relay_are_reserved(scene):
    scene.forward(Forwarding(A, B, scene.end(0, FIRST), scene.end(1, SECOND)))
    reserved = scene.relay_machine.run("cat", "/proc/sys/net/ipv4/ip_local_reserved_ports").stdout.strip()
    assert reserved == f"{RELAY_PORTS[0]}-{RELAY_PORTS[-1]}"


def test_a_restarted_agent_keeps_the_present_pairs_at_first(scene):
    scene.forward(Forwarding(A, B, scene.end(0, FIRST), scene.end(1, SECOND)))
    listing = scene.relay_machine.run("nft", "list", "table", "inet", claims.RELAY.name).stdout
    scene.restart()
    assert scene.traffic() == {}
    scene.forward()
    assert (
        scene.relay_machine.run("nft", "list", "table", "inet", claims.RELAY.name).stdout.split("chain")[0]
        == listing.split("chain")[0]
    )


def test_a_pair_that_is_not_renewed_after_a_restart_is_removed(scene, monkeypatch):
    monkeypatch.setattr("weavemesh.mesh.connectivity.relay_server.relay_nftables.ALLOCATIONS_REFRESHED_S", 0.1)
    scene.forward(Forwarding(A, B, scene.end(0, FIRST), scene.end(1, SECOND)))
    scene.say(0, b"before", FIRST)
    assert scene.heard(1) is not None
    scene.restart()
    rounds = []
    scene.run(scene.relay.adopt(lambda: rounds.append("asked") or ()))
    assert len(rounds) == 3, "a late refresh would still count"
    rounds.clear()
    scene.run(scene.relay.adopt(lambda: rounds.append("asked") or ["the pair"]))
    assert len(rounds) == 1
    scene.say(0, b"until then", FIRST)
    assert scene.heard(1) is not None
    scene.forward()
    wait_until(lambda: not scene.relay_machine.nft("list tables"), what="the end of the table")
    scene.say(0, b"after", FIRST)
    assert scene.heard(1) is None
