"""A member starts on a host that has changed, reports what fails, and recovers without another restart."""

import socket
import subprocess
from contextlib import contextmanager

import pytest

from tests.toolkit.agent import (
    bring_up,
    codes_of,
    share_secret,
    start_mesh,
    wait_for_code,
    wait_for_only,
    wait_until_connected,
    wait_until_well,
)
from tests.toolkit.lab import BIN, running, wait_until
from tests.toolkit.remedies import follow_remedy

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

STATE = "/var/lib/weavemesh"
EQUAL_ROUTE = ("blackhole", "10.32.0.0/12", "metric", "4278198272")
"""Has the destination and the metric of the agent's `unreachable` route."""
DB_POLICY = "policies: {db: {for: app=db, in: [{from: app=web}]}}"


@contextmanager
def owned_table(machine, name):
    """Let another process own an nftables table of this name, so that the kernel refuses the agent's."""
    command = machine.command("nft", "-i")
    owner = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True)
    with running(owner), owner.stdin:
        print(f"add table inet {name} {{ flags owner; }}", file=owner.stdin, flush=True)
        wait_until(lambda: name in machine.nft("list tables"), what="the other process's table")
        yield


def test_a_member_starts_without_its_guard_but_attaches_no_container(pair):
    one, _ = pair
    one.weavemesh("up")
    one.weavemesh("down")
    one.ip("route", "add", *EQUAL_ROUTE)
    pod = one.add_netns("web")
    with owned_table(one, "weavemesh-guard"):
        started = one.weavemesh("up", "--metrics-addr", "192.0.2.77:6782")
        assert started.stderr.count("warning: ") == 3, started.stderr
        assert sorted(codes_of(one)) == ["metrics-port-taken", "nftables-failed", "route-failed"]
        assert "weavemesh-guard" in pod.cni("ADD", check=False).stdout
        assert "weavemesh-guard" in one.weavemesh("attach", "web", check=False).stderr
        assert "wmv" not in one.ip("-o", "link")
    one.ip("route", "del", *EQUAL_ROUTE)
    one.ip("address", "add", "192.0.2.77/32", "dev", "eth0")
    wait_until_well(one)
    pod.add()
    assert one.run("ss", "-Hltn", "sport = :6782").stdout


def test_a_container_that_a_policy_selects_stays_disconnected_while_the_kernel_refuses_the_rules(pair):
    one, _ = pair
    one.weavemesh("up")
    (_, (address, _)), (web, _) = one.add_container("db"), one.add_container("web")
    one.apply_policy(DB_POLICY)
    one.weavemesh("down")
    one.add_netns("db2")
    with owned_table(one, "weavemesh-policy-a"):
        one.weavemesh("up", "--wait=120", timeout_s=180)
        wait_for_code(one, "nftables-failed")
        assert "not enforced" in one.weavemesh("attach", "db2", "--label=app=db", check=False).stderr
        assert not web.answers(address.partition("/")[0], seconds=1)
    wait_until(lambda: web.answers(address.partition("/")[0], seconds=1), what="db to be connected again")
    wait_until_well(one)


@pytest.mark.long
@pytest.mark.parametrize("mount", ["--bind -o ro /proc/sys", "-t tmpfs wm"], ids=["read-only", "missing"])
def test_a_member_starts_without_proc_sys(pair, mount):
    one, other = pair
    pods = bring_up(one, other)
    other.weavemesh("down")
    other.run("sh", "-ec", f"sysctl -w net.ipv4.ip_forward=0; mount {mount} /proc/sys")
    assert "warning: " in other.weavemesh("up").stderr
    assert "sysctl-failed" in codes_of(other) and "no-ipv6" not in codes_of(other)
    other.run("umount", "/proc/sys")
    wait_until_connected(*pods)
    wait_until_well(other)
    other.weavemesh("stop")


@pytest.mark.long
def test_a_member_starts_while_its_probe_port_is_taken(pair):
    one, other = pair
    start_mesh(one, other)
    other.weavemesh("stop")
    with other.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as taken:
        taken.bind(("", 6784))
        other.weavemesh("up")
        assert "udp-port-taken" in codes_of(other)
    wait_until_well(one, other)


@pytest.mark.long
def test_only_a_new_host_refuses_to_start_without_raw_sockets(pair):
    one, _ = pair
    restricted = "setpriv", "--bounding-set=-net_raw", str(BIN / "weavemesh"), "up"
    assert "CAP_NET_RAW" in one.run(*restricted, check=False).stderr
    assert "weavemesh" not in one.nft("list tables")
    one.weavemesh("up")
    one.weavemesh("stop")
    one.run(*restricted)
    wait_for_only("no-permission", one)


@pytest.mark.long
def test_a_member_starts_after_unrelated_changes_of_its_host(pair):
    one, other = pair
    start_mesh(one, other)
    other.weavemesh("connect", "nowhere.invalid")
    other.weavemesh("down")
    script = r"""
        printf 'Ann s\377 laptop' >/proc/sys/kernel/hostname
        umount /etc/resolv.conf || true; rm -f /etc/resolv.conf; mkdir /etc/resolv.conf
        rm -rf /run/docker /var/lib/cni; touch /run/docker /var/lib/cni
        ip link add wmcast type bridge
        sysctl -w net.ipv6.conf.all.disable_ipv6=1 net.ipv6.conf.default.disable_ipv6=1
        ip link set eth0 down mtu 576
    """
    other.run("sh", "-ec", script)
    with other.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as taken:
        taken.bind(("", 53))
        assert "ready: Ann-s-laptop has" in other.weavemesh("up").stdout
        other.ip("link", "set", "eth0", "up")
        near, far = other.add_pod("near"), one.add_pod("far")
        wait_until(lambda: near.answers(str(far.ipv4), seconds=1), what="the tunnel")


@pytest.mark.long
def test_a_new_key_is_published_while_a_route_fails(pair):
    one, other = pair
    pods = bring_up(one, other)
    other.ip("route", "replace", *EQUAL_ROUTE)
    wait_for_code(other, "route-failed")
    other.weavemesh("rotate-key")
    wait_until_connected(*pods)


@pytest.mark.long
def test_a_member_without_its_ring_outlasts_a_target_with_another_secret(trio):
    one, two, three = trio
    start_mesh(one, two, three)
    for machine in trio:
        machine.weavemesh("stop")
    one.weavemesh("reset")
    share_secret(one)
    one.weavemesh("up")
    two.run("rm", f"{STATE}/ring", f"{STATE}/ring.copy")
    two.weavemesh("up", "--wait=0")
    wait_until(lambda: "different cluster secret" in wait_for_code(two, "ring-lost")["sentence"], what="the reason")
    three.weavemesh("up")
    follow_remedy(two, "ring-lost", HOST="192.0.2.3")
    wait_until(lambda: two.status()["agent"]["ready"], what="the ring from the third host")


@pytest.mark.long
def test_what_would_stop_the_next_start_is_a_problem_now(pair):
    one, _ = pair
    one.weavemesh("up")
    for damage in (f"chmod 644 {STATE}/ring", f"chown 7 {STATE}", f"chown 7 {STATE}/wireguard.key"):
        one.run("sh", "-ec", damage)
        follow_remedy(one, "next-start-fails")
    one.run("sh", "-ec", f"cd {STATE}; cp -p identity.key /run; chmod 644 mesh || true; : >identity.key")
    assert codes_of(one) == [], "the key has a copy, and a start does without its cache"
    for damage in ("rm identity.key.copy", "rm identity.key"):
        one.run("sh", "-ec", f"cd {STATE}; {damage}")
        assert codes_of(one) == ["next-start-fails"]
    one.run("cp", "-p", "/run/identity.key", STATE)
    assert codes_of(one) == []
    one.run("mount", "--bind", "-o", "ro", STATE, STATE)
    assert set(codes_of(one)) == {"disk-unwritable"}


@pytest.mark.long
def test_a_removed_wireguard_go_is_a_problem_but_a_restart_adopts_its_device(pair):
    one, _ = pair
    one.weavemesh("up", "--datapath", "userspace")
    one.run("sh", "-c", "mount --bind /dev/null $(command -v wireguard-go)")
    wait_for_only("next-start-fails", one)
    one.restart_agent("--datapath", "userspace")
    wait_for_only("next-start-fails", one)
