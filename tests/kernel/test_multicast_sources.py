"""Pods and hosts send to groups only as themselves, and only at their rate."""

import socket
from contextlib import ExitStack
from itertools import product

import pytest
from msgspec.structs import replace

from tests.toolkit.multicast_packets import BLOCKS, GroupLab, Packet, frame, ipv6_of, new_tag
from weavemesh.containers.multicast import admission, device
from weavemesh.linux import claims
from weavemesh.linux.firewalls.iptables import MULTICAST_PORT
from weavemesh.policy.model import Policies

pytestmark = pytest.mark.root

SENDER, NEAR, FAR = "10.32.0.2", "10.32.0.3", "10.32.64.2"
GROUP, GROUP_6 = "239.1.1.1", "ff02::fb"
MEMBERS = {NEAR: (0, (GROUP, GROUP_6)), FAR: (0, (GROUP, GROUP_6))}
ONE, TWO = (str(block[1]) for block in BLOCKS)
VXLAN = bytes.fromhex("08000000 00000100")
NOT_CARRIED = {
    **{f"ICMPv6 {kind}": (GROUP_6, 58, bytes([kind, *bytes(15)])) for kind in (130, 131, 134, 135, 136, 137, 143)},
    "a router advertisement after options": (GROUP_6, 60, bytes([58, 0, 1, 4, 0, 0, 0, 0, 134, *bytes(15)])),
    "a router advertisement in a fragment": (GROUP_6, 44, bytes([58, *bytes(7), 134, *bytes(15)])),
    "IGMP": (GROUP, 2, bytes([0x11, *bytes(7)])),
    "TCP": (GROUP, 6, bytes(20)),
    "SCTP": (GROUP_6, 132, bytes(20)),
}
"""A group, a protocol and a header."""


@pytest.fixture(scope="module")
def made(module_lab):
    with ExitStack() as stack:
        yield GroupLab(module_lab, stack, [SENDER, NEAR, FAR])


@pytest.fixture
def groups(made):
    made.restart()
    made.enforce(Policies(), {}, MEMBERS)
    return made


def _from_pod(groups, source, group, **more):
    """The members that get a frame of SENDER."""
    tag = new_tag()
    with groups.in_order():
        groups.captures[SENDER].socket.send(frame(source, group, tag, **more))
    return {*groups.reached(tag)}


def _in_vxlan(groups, place, source, group, *, to=TWO, port=device.SOURCE_PORTS[0], ttl=device.TTL, **more):
    """The members that get a frame which this pod or host sends to the port of a host."""
    tag = new_tag()
    with place.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as sender, groups.in_order():
        sender.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, ttl)
        sender.bind(("", port))
        sender.sendto(VXLAN + frame(source, group, tag, **more), (to, MULTICAST_PORT))
    return {*groups.reached(tag)}


def _own(group):
    return ipv6_of(SENDER) if ":" in group else SENDER


def test_a_pod_sends_only_from_its_own_addresses(groups):
    assert _from_pod(groups, SENDER, GROUP) == _from_pod(groups, ipv6_of(SENDER), GROUP_6) == {NEAR, FAR}
    before = groups.counted(groups.hosts[0], "foreign-source")
    others = ["10.32.0.4", ONE, "10.32.64.9", "192.0.2.1", "0.0.0.0", ipv6_of("10.32.0.4"), "fe80::2", "::"]
    for source in others:
        assert not _from_pod(groups, source, GROUP_6 if ":" in source else GROUP), source
    assert groups.counted(groups.hosts[0], "foreign-source") == before + len(others)


def test_a_pod_without_ipv6_sends_from_no_such_address(groups, monkeypatch):
    pod = groups.pods[SENDER]
    monkeypatch.setitem(groups.pods, SENDER, replace(pod, address=replace(pod.address, ipv6=None)))
    groups.enforce(Policies(), {}, MEMBERS)
    assert _from_pod(groups, SENDER, GROUP) == {NEAR, FAR}
    assert not _from_pod(groups, ipv6_of("10.32.0.4"), GROUP_6)


@pytest.mark.parametrize("name", NOT_CARRIED)
def test_neither_a_pod_nor_a_host_configures_other_pods(groups, name):
    group, protocol, header = NOT_CARRIED[name]
    assert _in_vxlan(groups, groups.hosts[0], _own(group), group) == {FAR}
    assert not _from_pod(groups, _own(group), group, protocol=protocol, header=header)
    assert not _in_vxlan(groups, groups.hosts[0], _own(group), group, protocol=protocol, header=header)


def test_a_host_sends_only_from_its_blocks(groups):
    one, two = groups.hosts
    before = groups.counted(two, admission.FOREIGN_SOURCE, claims.ADMISSION.name)
    for source, reached in (("10.32.63.255", {FAR}), ("10.32.64.0", set()), ("10.31.255.255", set())):
        assert _in_vxlan(groups, one, source, GROUP) == _in_vxlan(groups, one, ipv6_of(source), GROUP_6) == reached
    # The second one has an address of the host where the source of IPv4 is.
    for source in ("fe80::1", "0:0:a20:2::1", "fd33::a20:2"):
        assert not _in_vxlan(groups, one, source, GROUP_6)
    assert groups.counted(two, admission.FOREIGN_SOURCE, claims.ADMISSION.name) == before + 7


def test_a_host_reaches_no_pod_by_its_own_address(groups):
    assert not _in_vxlan(groups, groups.hosts[0], SENDER, FAR)
    assert not _in_vxlan(groups, groups.hosts[0], ipv6_of(SENDER), "ff02::1")


def test_only_root_on_a_host_may_use_the_port(groups):
    one, pod = groups.hosts[0], groups.places[SENDER]
    assert not _in_vxlan(groups, one, SENDER, GROUP, port=1024)
    # With source NAT, as for a Service, a pod's packet has the address of its host.
    one.ip("route", "add", SENDER, "dev", groups.pods[SENDER].link)
    groups.hosts[1].ip("route", "add", SENDER, "via", ONE)
    one.run("sysctl", "-qw", f"net.ipv4.conf.{groups.pods[SENDER].link}.proxy_arp=1")
    for is_masqueraded, host in product((False, True), (ONE, TWO)):
        if is_masqueraded:
            one.nft("table ip nat { chain out { type nat hook postrouting priority srcnat; masquerade; }; }")
        assert pod.answers(host)
        assert not _in_vxlan(groups, pod, SENDER, GROUP, to=host, port=device.SOURCE_PORTS[is_masqueraded])
    one.nft("delete table ip nat")


def test_nothing_comes_from_the_underlay(groups, module_lab):
    one, two = groups.hosts
    module_lab.wire(one, "eth0=192.0.2.1/24", two, "eth0=192.0.2.2/24")
    two.run("sysctl", "-qw", "net.ipv4.conf.all.rp_filter=0", "net.ipv4.conf.eth0.rp_filter=0")
    assert one.answers("192.0.2.2")
    assert not _in_vxlan(groups, one, SENDER, GROUP, to="192.0.2.2")
    one.ip("route", "replace", "192.0.2.2", "dev", "eth0", "src", ONE)
    assert one.answers("192.0.2.2")
    assert not _in_vxlan(groups, one, SENDER, GROUP, to="192.0.2.2")


def test_each_host_has_a_rate(groups, monkeypatch):
    monkeypatch.setattr(admission, "PACKETS_PER_SECOND_MAX", 5)
    groups.restart()
    groups.enforce(Policies(), {}, MEMBERS)
    two, tags = groups.hosts[1], []
    with groups.in_order():
        while not groups.counted(two, admission.TOO_FAST, claims.ADMISSION.name):
            tags += (groups.send(Packet(SENDER, GROUP)) for _ in range(50))
            assert len(tags) < 10_000
        back = groups.send(Packet(FAR, GROUP))
    lost = [tag for tag in tags if FAR not in groups.reached(tag)]
    assert len(lost) == groups.counted(two, admission.TOO_FAST, claims.ADMISSION.name) <= len(tags) - 5
    assert all(NEAR in groups.reached(tag) for tag in (*tags, back))
