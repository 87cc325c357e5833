"""Packets to a group reach its members on all hosts, and no other host. Members that have gone are forgotten."""

import json
import re
import socket
import subprocess
import sys
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from tests.toolkit.agent import addresses_of, codes_of, path_of, share_secret
from tests.toolkit.lab import running, wait_until
from tests.toolkit.multicast import Member, join, listed, send, wait_until_served
from weavemesh.containers.multicast.model import GROUPS_MAX

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

COUNTER = "table inet wm { chain in { type filter hook prerouting priority 0; udp dport 6785 counter; }; }"
NO_DIRECT_PATH = """table inet wm {
    chain in { type filter hook input priority 0; ip saddr 192.0.2.1 meta l4proto udp drop; }
    chain out { type filter hook output priority 0; ip daddr 192.0.2.1 meta l4proto udp drop; }
}"""
JOIN_AND_WAIT = """
import signal, socket
member = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
member.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, bytes([239, 4, 0, 1, 0, 0, 0, 0]))
signal.pause()
"""


@pytest.fixture(scope="module")
def mesh(module_lab):
    """`sender` and `near` run on one, `far` on two. `relayed` runs on three, which has a smaller MTU."""
    one, two, three = module_lab.lan("one", "two", "three")
    share_secret(one, two, three)
    two.nft(COUNTER)
    three.nft(NO_DIRECT_PATH)
    two.weavemesh("up")
    one.weavemesh("up", "192.0.2.2")
    three.weavemesh("up", "--mtu", "1300", "192.0.2.2")
    hosts = {"sender": one, "near": one, "far": two, "relayed": three}
    pods = {name: host.add_pod(name) for name, host in hosts.items()}
    with Member(pods["far"], "239.0.0.1") as witness:
        wait_until_served(pods["sender"], witness)
        yield SimpleNamespace(one=one, two=two, three=three, witness=witness, **pods)


def copies_for_two(mesh, group):
    """How many packets arrive on host two for one datagram to the group."""

    def arrived():
        assert mesh.witness.gets(send(mesh.sender, mesh.witness.group))
        return int(re.search(r"packets (\d+)", mesh.two.nft("list table inet wm"))[1])

    before = arrived()
    send(mesh.sender, group)
    return arrived() - before - 1


def wait_until_forgotten(mesh, group):
    wait_until(lambda: copies_for_two(mesh, group) == 0, seconds=50, what=f"no more packets to {group}")
    assert group not in listed(mesh.one)


@pytest.mark.parametrize("group", ["239.1.1.1", "224.0.0.251", "ff05::1234", "ff02::fb"])
def test_members_on_all_hosts_get_each_datagram_once(mesh, group):
    with ExitStack() as stack:
        pods = mesh.sender, mesh.near, mesh.far, mesh.relayed
        members = [stack.enter_context(Member(pod, group)) for pod in pods]
        wait_until_served(mesh.sender, *members)
        # The sender's host limits its packets to the smallest MTU a moment after the join.
        wait_until_served(mesh.sender, *members, size=1350)
        datagrams = []
        for size in (16, 1252, 1316, 1350, 1472, 9000):
            datagrams.append(send(mesh.sender, group, size=size))
            assert all(member.gets(datagrams[-1]) for member in members), size
        wait_until_served(mesh.sender, *members, size=65_000)
        assert {member.received()[datagram] for member in members for datagram in datagrams} == {1}
        wait_until_served(mesh.relayed, *members, size=4000)
    assert path_of(mesh.one, mesh.three)[0] == "two"


def test_a_host_gets_one_copy_for_all_its_members_and_none_without(mesh):
    second = mesh.two.add_pod("second")
    with Member(mesh.near, "239.2.0.1") as near:
        wait_until_served(mesh.sender, near)
        assert copies_for_two(mesh, "239.2.0.1") == 0
        with Member(mesh.far, "239.2.0.1") as stays:
            with Member(second, "239.2.0.1") as leaves:
                wait_until_served(mesh.sender, stays, leaves)
                assert copies_for_two(mesh, "239.2.0.1") == 1
                assert copies_for_two(mesh, "238.2.0.1") == 0, "the same MAC address"
            wait_until(lambda: listed(mesh.one)["239.2.0.1"] == ["demo/far", "demo/near"], what="the leave")
            assert stays.gets(send(mesh.sender, "239.2.0.1"))
    # The copies for host two say nothing about a member on host one.
    wait_until(lambda: "demo/near" not in listed(mesh.one).get("239.2.0.1", ()), what="the leave on host one")
    wait_until_forgotten(mesh, "239.2.0.1")


@pytest.mark.parametrize("group", ["232.3.0.1", "ff35::8000:1"])
def test_a_member_can_choose_the_source(mesh, group):
    with Member(mesh.far, group, source=str(mesh.sender.ipv6 if ":" in group else mesh.sender.ipv4)) as member:
        wait_until_served(mesh.sender, member)
        unwanted = send(mesh.near, group)
        wait_until_served(mesh.sender, member)
        assert unwanted not in member.received()
    wait_until_forgotten(mesh, group)


@pytest.mark.parametrize(
    ("group", "setting"),
    [
        ("239.3.0.1", "ipv4.conf.eth0.force_igmp_version=1"),
        ("239.3.0.2", "ipv4.conf.eth0.force_igmp_version=2"),
        ("ff05::3:1", "ipv6.conf.eth0.force_mld_version=1"),
    ],
)
def test_older_versions_of_the_protocols_work(mesh, group, setting):
    pod = mesh.two.add_pod(f"old{group[-1]}{group[0]}")
    pod.run("sysctl", f"net.{setting}")
    with Member(pod, group) as member:
        wait_until_served(mesh.sender, member)
    if group != "239.3.0.1":  # version 1 of IGMP has no leaves, so only the next regular query would tell
        wait_until_forgotten(mesh, group)
    pod.cni("DEL")


def test_a_killed_program_and_a_deleted_pod_are_forgotten(mesh):
    pod = mesh.two.add_pod("short")
    with running(pod.start(sys.executable, "-c", JOIN_AND_WAIT), stop=9):
        wait_until(lambda: copies_for_two(mesh, "239.4.0.1"), what="the join")
    wait_until_forgotten(mesh, "239.4.0.1")
    with Member(pod, "239.4.0.2") as member:
        wait_until_served(mesh.sender, member)
        pod.cni("DEL")
        wait_until_forgotten(mesh, "239.4.0.2")
    pod.add()  # the host's end has the same name again
    with Member(pod, "239.4.0.3") as member:
        wait_until_served(mesh.sender, member)
        wait_until_served(pod, mesh.witness)
    assert copies_for_two(mesh, "239.4.0.2") == 0


def test_a_pod_does_not_get_the_groups_of_the_last_one_with_its_address(mesh):
    before, after = mesh.two.add_netns("before"), mesh.two.add_netns("after")
    before.add()
    with Member(before, "239.4.1.1") as member:
        wait_until_served(mesh.sender, member)
        before.cni("DEL")
        after.cni("ADD", config={"runtimeConfig": {"ips": [str(before.ipv4)]}})
        assert f" {before.ipv4}/" in after.run("ip", "address").stdout
        wait_until_forgotten(mesh, "239.4.1.1")
    with Member(after, "239.4.1.1") as member:
        wait_until_served(mesh.sender, member)


@pytest.mark.parametrize("group", ["239.5.0.1", "ff05::5:1"])
def test_members_answer_a_ping_to_the_group(mesh, group):
    mesh.far.run("sysctl", "net.ipv4.icmp_echo_ignore_broadcasts=0")
    with Member(mesh.far, group) as member:
        wait_until_served(mesh.sender, member)
        answer = mesh.sender.run("ping", "-n", "-c1", "-W60", group).stdout
    assert f"from {mesh.far.ipv6 if ':' in group else mesh.far.ipv4}" in answer


@pytest.mark.parametrize("group", ["224.0.0.1", "ff02::1", "ff02::1:ff00:1234"])
def test_groups_that_the_kernel_joins_by_itself_are_not_forwarded(mesh, group):
    with Member(mesh.near, group) as near, Member(mesh.far, group) as far, ExitStack() as stack:
        later = [stack.enter_context(Member(pod, "ff05::6:1", 5001)) for pod in (mesh.near, mesh.far)]
        wait_until_served(mesh.sender, *later)
        assert copies_for_two(mesh, group) == 0
        wait_until_served(mesh.sender, *later)
        assert not near.received() and not far.received()
        assert group not in listed(mesh.one)


def test_status_shows_members_and_packets(mesh):
    def shown(host):
        groups = json.loads(host.weavemesh("status", "multicast", "--json", check=False).stdout)["groups"]
        return next(group for group in groups if group["group"] == "239.7.0.1")

    with Member(mesh.far, "239.7.0.1") as member:
        wait_until_served(mesh.sender, member)
        assert member.gets(send(mesh.sender, "239.7.0.1"))
        before = shown(mesh.one)
        for _ in range(3):
            assert member.gets(send(mesh.sender, "239.7.0.1"))
        # The sender's host counts after it has made the copies.
        wait_until(lambda: shown(mesh.one)["sent"] == before["sent"] + 3, what="three more packets")
        assert shown(mesh.two)["received"] == member.received().total()
        (far,) = before["members"]
        assert (far["name"], far["address"], far["host"]) == ("demo/far", str(mesh.far.ipv4), "two")
        assert re.search(r"239\.7\.0\.1 .* demo/far on two", mesh.one.weavemesh("status", "multicast").stdout)
        assert mesh.one.status()["multicast"]["groups"] >= 2


def test_a_mirror_copies_packets_to_groups_in_both_directions(mesh):
    collector = mesh.two.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
    with collector, Member(mesh.near, "239.8.0.1") as member:
        collector.bind((addresses_of(mesh.two)[0], 4789))
        collector.settimeout(60)
        wait_until_served(mesh.far, member)
        mesh.one.weavemesh("mirror", str(mesh.near.ipv4), "--to", addresses_of(mesh.two)[0], "--port", "udp/5000")
        for sender, receiver in ((mesh.far, member), (mesh.sender, member), (mesh.near, mesh.witness)):
            datagram = send(sender, receiver.group)
            assert receiver.gets(datagram)
            assert collector.recv(2000).endswith(datagram)
        mesh.one.weavemesh("mirror", str(mesh.near.ipv4), "--stop")


def test_a_pod_with_too_many_groups_takes_none_from_others(mesh):
    greedy = mesh.two.add_pod("greedy")
    greedy.run("sysctl", "net.ipv4.igmp_max_memberships=100")
    with Member(greedy, "239.9.255.1") as first, ExitStack() as stack:
        wait_until_served(mesh.sender, first)
        for high in range(GROUPS_MAX // 100 + 2):
            many = stack.enter_context(greedy.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)))
            for low in range(100):
                join(many, f"239.9.{high}.{low}")
        wait_until(lambda: "too-many-groups" in codes_of(mesh.two), what="the problem")
        assert "demo/greedy" in mesh.two.weavemesh("status", check=False).stdout
        with Member(mesh.far, "239.10.0.1") as modest:
            wait_until_served(mesh.sender, modest, mesh.witness, first)
    wait_until(lambda: "too-many-groups" not in codes_of(mesh.two), what="the end of the problem")
    wait_until_forgotten(mesh, "239.9.0.0")


def test_a_pod_that_floods_reports_keeps_no_other_from_joining(mesh):
    noisy = mesh.two.add_pod("noisy")
    flood = """
import errno, socket, time
sender = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_IGMP)
for count in range(10**9):
    record = bytes([3 + count % 2, 0, 0, 0, 239, 11, 0, 1])
    try:
        sender.sendto(bytes([0x22, 0, 0, 0, 0, 0, 3, 232]) + 1000 * record, ("224.0.0.22", 0))
    except OSError as error:
        # A raw socket does not wait while its buffer is full.
        if error.errno != errno.ENOBUFS:
            raise
    if count >= 1000:
        print(flush=True)
        time.sleep(0.002)
"""
    with running(noisy.start(sys.executable, "-c", flood, stdout=subprocess.PIPE)) as flooding, flooding.stdout:
        assert flooding.stdout.readline() == "\n", flooding.stdout.read()
        with Member(mesh.far, "239.11.0.2") as member:
            wait_until_served(mesh.sender, member, mesh.witness)
        wait_until_forgotten(mesh, "239.11.0.2")


def test_a_host_that_has_left_the_mesh_is_forgotten(mesh):
    """The last test, because the mesh lacks host three afterwards."""

    def has_rules():
        return "239.12.0.1" in mesh.one.nft("list table netdev weavemesh-multicast-copies")

    with Member(mesh.relayed, "239.12.0.1") as member:
        wait_until_served(mesh.sender, member)
        wait_until(has_rules, what="the copies for the host")
        mesh.three.weavemesh("down", "--leave")
        wait_until(lambda: not has_rules(), what="no copies for the host")
        assert "239.12.0.1" not in listed(mesh.one)
