"""Hosts after a power cut, restored from an old backup, renamed, with few programs or thousands of addresses."""

import json

import pytest

from tests.toolkit.agent import (
    bring_up,
    leftovers,
    resolve,
    start_mesh,
    undisturbed,
    wait_until_connected,
    wait_until_well,
)
from tests.toolkit.lab import BIN, wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

NAME = "ip-10-0-0-7.eu-central-1.compute.internal.a-name-that-is-as-long"
"""A host name can have 64 characters."""
STATE = "/var/lib/weavemesh"
HIDE_PROGRAMS = """
mkdir -p /run/usr/upper/bin /run/usr/upper/sbin /run/usr/work
cd /usr
for program in bin/ip sbin/ip bin/wg sbin/nft sbin/sysctl sbin/conntrack sbin/ip*tables* sbin/xtables*; do
    mknod /run/usr/upper/$program c 0 0
done
mount -t overlay wm -o lowerdir=/usr,upperdir=/run/usr/upper,workdir=/run/usr/work /usr
"""
"""A device with the number 0 in the upper layer of an overlay hides the file below it."""


def cut_power(machine):
    """Only the disk keeps its content."""
    machine.run("kill", "-9", *map(str, machine.processes("weavemesh|wireguard-go")), check=False)
    machine.run("ip", "link", "delete", "wm0", check=False)  # wireguard-go has already removed it
    machine.run("sh", "-c", "ip -all netns delete; rm -r /run/weavemesh; ip route flush proto 87; nft flush ruleset")


def test_after_a_power_cut_a_host_works_without_the_others(pair):
    one, other = pair
    bring_up(*pair)
    before = {machine: machine.status()["peers"][0]["owned"] for machine in pair}
    for machine in pair:
        cut_power(machine)
    other.weavemesh("up", "--wait", "0")
    near, neighbour = other.add_pod("pod2"), other.add_pod("pod3")
    assert near.answers(str(neighbour.ipv4)) and near.answers(str(neighbour.ipv6))
    one.weavemesh("up")
    wait_until_well(*pair)
    assert one.add_pod("pod2").answers(str(near.ipv4))
    assert before == {machine: machine.status()["peers"][0]["owned"] for machine in pair}


def test_a_host_restored_from_a_backup_learns_its_present_blocks(pair):
    one, other = pair
    one.weavemesh("up")
    one.run("cp", "-a", STATE, "/var/lib/backup")
    near = one.add_pod("pod1")
    other.weavemesh("up", "192.0.2.1")
    far = other.add_pod("pod1")
    one.weavemesh("stop")
    one.run("sh", "-c", f"rm -r {STATE}; mv /var/lib/backup {STATE}")
    one.weavemesh("up", "192.0.2.2")
    wait_until_well(*pair)
    wait_until(lambda: far.answers(str(near.ipv4), seconds=1), what="the pod that the backup does not know")
    assert one.add_pod("pod2").answers(str(far.ipv4))


@pytest.mark.long
def test_a_renamed_host_is_the_same_peer_under_its_new_name(pair):
    def peers():
        return {peer["nickname"]: (peer["name"], peer["owned"]) for peer in other.status()["peers"]}

    one, other = pair
    near, far = bring_up(*pair)
    wait_until(lambda: resolve(far, "pod1.one"), what="the old name")
    before = peers()
    one.run("sh", "-c", "echo web3.example.com >/proc/sys/kernel/hostname")
    wait_until_well(one)
    with undisturbed(far, near):
        one.restart_agent()
        wait_until(lambda: resolve(far, "pod1.web3") == [str(near.ipv4)], what="the new name")
    assert not resolve(far, "pod1.one")
    assert peers() == {"web3.example.com": before["one"], "other": before["other"]}
    wait_until_well(*pair)


@pytest.mark.long
def test_a_host_needs_neither_ip_nor_nft_nor_iptables(pair):
    one, other = pair
    db = one.add_netns("db")
    one.add_netns("guest")
    one.run("sh", "-ec", HIDE_PROGRAMS)
    assert not one.run("sh", "-c", "command -v ip || command -v nft || command -v iptables", check=False).stdout
    start_mesh(one, other)
    db.add()
    far = other.add_pod("far")
    wait_until_connected(db, far)
    assert db.answers("192.0.2.2"), "the outside"
    (address, _) = json.loads(one.weavemesh("attach", "guest", "--label=app=guest", "--json").stdout)["addresses"]
    assert far.answers(address)
    one.apply_policy("policies: {closed: {for: app=guest, in: none}}")
    assert not far.answers(address, seconds=1)
    one.weavemesh("check")
    wait_until_well(*pair)
    one.weavemesh("reset")
    one.run("umount", "--lazy", "/usr")
    assert not leftovers(one) and not one.nft("list ruleset")


@pytest.mark.long
def test_hosts_with_many_addresses_equal_names_and_no_ipv6(pair):
    one, other = pair
    addresses = [f"10.96.{high}.{low}/32 dev services" for high in range(20) for low in range(250)]
    one.ip("link", "add", "services", "type", "bridge")
    one.run("ip", "-batch", "-", stdin="".join(f"address add {address}\n" for address in addresses))
    off = ("net.ipv6.conf.all.disable_ipv6=1", "net.ipv6.conf.default.disable_ipv6=1", "net.ipv4.conf.all.rp_filter=1")
    other.run("sysctl", "-qw", *off)
    for machine in pair:
        machine.run("sh", "-c", f"echo {NAME} >/proc/sys/kernel/hostname")

    commands = [one.start(str(BIN / "weavemesh"), "up") for _ in range(2)]  # two at the same time
    assert 0 in [command.wait() for command in commands]
    other.weavemesh("up", "192.0.2.1")
    near, far = one.add_pod("pod1"), other.add_pod("pod1")
    assert near.answers(str(far.ipv4)) and far.answers(str(near.ipv4))
    wait_until_well(*pair)
    assert f"{NAME} is the name of " in one.weavemesh("rmpeer", NAME, check=False).stderr

    changed = [f"address {verb} {address}\n" for verb in ("delete", "add") for address in addresses[:1000]]
    one.run("ip", "-batch", "-", stdin="".join(changed))
    assert near.answers(str(far.ipv4))
    wait_until_well(*pair)
