"""Packets to groups go on without the agent, and the agent restores what other programs remove."""

import socket
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from tests.toolkit.agent import codes_of, kill_agent, leftovers, share_secret, start_mesh
from tests.toolkit.lab import wait_until
from tests.toolkit.multicast import Member, every_datagram_once, listed, send, wait_until_served
from weavemesh.containers.multicast.own_members import QUERY_INTERVAL_S

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

GROUPS = "239.1.1.1", "ff05::1234"
POLICIES = """policies:
  far: {for: app=far, in: [{from: app=sender}]}
  sender: {for: app=sender, out: [{to: app=far, ports: [udp/5000]}, {to: app=near}]}
"""


@pytest.fixture(scope="module")
def mesh(module_lab):
    """`sender` and `near` run on one, `far` on two. The last two are members of both groups."""
    one, two = module_lab.lan("one", "two")
    share_secret(one, two)
    start_mesh(one, two)
    pods = {name: host.add_container(name)[0] for name, host in {"sender": one, "near": one, "far": two}.items()}
    with ExitStack() as stack:
        members = [stack.enter_context(Member(pods[name], group)) for name in ("near", "far") for group in GROUPS]
        wait_until_served(pods["sender"], *members)
        yield SimpleNamespace(one=one, two=two, members=members, **pods)


def traces(host):
    tables = [line for line in host.nft("list tables").splitlines() if "multicast" in line and "reports" not in line]
    return tables + [line for line in host.ip("-o", "link").splitlines() if "wmcast" in line]


def start(mesh, host):
    """Returns when the new agent has made its own rules."""
    host.weavemesh("up", *(["192.0.2.1"] if host is mesh.two else []))
    with Member(mesh.far if host is mesh.two else mesh.near, "239.0.0.1") as member:
        wait_until_served(mesh.sender, member)
    wait_until(lambda: "239.0.0.1" not in host.nft("list ruleset"), what="the leave")


def wait_until_found(mesh, *members):
    """Sooner than by the regular queries."""
    groups = {member.group for member in members}
    wait_until(lambda: groups <= listed(mesh.two).keys(), seconds=QUERY_INTERVAL_S - 10, what=f"members of {groups}")
    wait_until_served(mesh.sender, *members)


def test_no_datagram_is_lost_or_doubled_while_agents_restart(mesh):
    with every_datagram_once(mesh.sender, *mesh.members):
        for host in (mesh.one, mesh.two):
            host.weavemesh("stop")
            start(mesh, host)


def test_nor_while_other_pods_come_and_go(mesh):
    with every_datagram_once(mesh.sender, *mesh.members):
        for host in (mesh.one, mesh.two):
            pod = host.add_pod("other")
            with Member(pod, GROUPS[0]) as member:
                wait_until(lambda member=member: member.received(), what="a datagram for the new pod")
                pod.cni("DEL")


def test_nor_while_agents_are_dead_and_then_they_find_joins_and_leaves(mesh):
    for host in (mesh.one, mesh.two):
        host.apply_policy(POLICIES)
    with Member(mesh.far, "239.2.0.1") as leaves, Member(mesh.far, "239.2.0.2") as latest:
        wait_until_served(mesh.sender, leaves, latest)
        with every_datagram_once(mesh.sender, latest, *mesh.members):
            kill_agent(mesh.two)
            wait_until(lambda: mesh.one.status()["peers"][1]["agent_is_stopped"], what="host two to count as silent")
            kill_agent(mesh.one)
            leaves.leave()
            with Member(mesh.far, "239.2.0.3") as joins, Member(mesh.far, "ff05::2:3") as joins_too:
                start(mesh, mesh.one)
                mesh.two.weavemesh("up", "192.0.2.1")
                wait_until_found(mesh, joins, joins_too)
                wait_until(lambda: "239.2.0.1" not in mesh.one.nft("list ruleset"), seconds=50, what="the leave")


@pytest.mark.parametrize(
    "damage",
    [
        "nft flush ruleset",
        "ip link delete wmcast",
        "ip link set wmcast down",
        "bridge fdb show dev wmcast | while read mac _ to _; do bridge fdb del $mac dev wmcast dst $to; done",
    ],
)
def test_what_another_program_removes_is_restored(mesh, damage):
    for host in (mesh.one, mesh.two):
        host.run("sh", "-ec", damage)
    wait_until_served(mesh.sender, *mesh.members)
    datagrams = [(member, send(mesh.sender, member.group)) for member in mesh.members]
    wait_until_served(mesh.sender, *mesh.members)
    assert [member.received()[datagram] for member, datagram in datagrams] == [1] * len(datagrams)


def test_a_join_while_the_rule_for_reports_is_missing_is_found(mesh):
    pid = str(mesh.two.status()["agent"]["pid"])
    mesh.far.run("sysctl", "net.ipv4.igmp_qrv=1")  # it reports each join once
    mesh.two.run("kill", "-STOP", pid)
    try:
        mesh.two.nft("flush ruleset")
        mesh.two.nft(
            "table inet wm { chain in { type filter hook prerouting priority 0; ip protocol igmp counter; }; }"
        )
        member = Member(mesh.far, "239.3.0.1")
        wait_until(lambda: "packets 0" not in mesh.two.nft("list table inet wm"), what="the report")
    finally:
        mesh.two.run("kill", "-CONT", pid)
    with member:
        wait_until_found(mesh, member)


def test_down_leaves_nothing_and_up_serves_the_members_again(mesh):
    mesh.two.weavemesh("down")
    assert not traces(mesh.two) and "weavemesh" not in mesh.two.nft("list tables")
    with Member(mesh.far, "239.4.0.1") as meanwhile:
        mesh.two.weavemesh("up", "192.0.2.1")
        wait_until_found(mesh, meanwhile, *mesh.members)


def test_device_and_rules_go_with_the_last_member_and_a_taken_port_is_a_problem(mesh):
    for member in mesh.members:
        member.leave()
    wait_until(lambda: not traces(mesh.one) and not traces(mesh.two), what="no device and no rules")
    with mesh.two.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as owner:
        owner.bind(("", 6785))
        owner.settimeout(60)
        with Member(mesh.far, GROUPS[0]) as member:
            wait_until(lambda: "multicast-failed" in codes_of(mesh.two), what="the problem")
            owner.sendto(b"still mine", ("127.0.0.1", 6785))
            assert owner.recv(100) == b"still mine"
            owner.close()
            wait_until_served(mesh.sender, member)
            wait_until(lambda: "multicast-failed" not in codes_of(mesh.two), what="the end of the problem")


def test_reset_and_uninstall_leave_nothing(mesh):
    """The last test, because it ends the mesh."""
    with Member(mesh.far, GROUPS[0]) as far, Member(mesh.near, GROUPS[0]) as near:
        wait_until_served(mesh.sender, far, near)
        for host, command in ((mesh.one, "reset"), (mesh.two, "uninstall")):
            host.weavemesh(command)
            assert not leftovers(host) and "weavemesh" not in host.nft("list tables")
    assert mesh.one.run("test", "-e", "/var/lib/weavemesh", check=False).returncode
