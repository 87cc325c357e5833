"""The cleanup removes everything that weavemesh has made, without stored state, and nothing else."""

import os
import signal
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path

import pytest

from weavemesh.agent.cleanup import remove_everything
from weavemesh.containers.pods import exposed_address
from weavemesh.containers.pods.model import PodAddress
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.wireguard.userspace import SOCKET_DIR

pytestmark = pytest.mark.root


def network_state(host):
    """All links, addresses and routes of a host, without the link-local ones that IPv6 adds by itself."""
    commands = "-br link", "-br address", "route show table all", "-6 route show table all"
    lines = "".join(host.run("ip", *command.split()).stdout for command in commands).splitlines()
    return "\n".join(line for line in lines if "fe80:" not in line)


def remove(host):
    return host.call_async(lambda: remove_everything(host.interface))


def add_veth(host, name, peer):
    host.run("ip", "link", "add", name, "type", "veth", "peer", "name", peer)


def test_everything_of_weavemesh_is_removed_and_everything_else_stays(ends):
    one, two = ends
    add_veth(one, "wmv012345678", "a")  # one digit short
    add_veth(one, "wmv01234567890", "b")  # one too many
    add_veth(one, "wmv012345678z", "c")
    add_veth(one, "wm1", "d")
    one.run("ip", "tuntap", "add", "wmv0123456780", "mode", "tap")  # not a veth
    one.run("ip", "route", "add", "10.99.0.0/24", "dev", "eth0", "proto", "88")
    one.run("ip", "route", "add", "blackhole", "10.98.0.0/24", "table", "100")
    one.run("nft", "add", "table", "inet", "weavemeshers")
    before = network_state(one)
    one.join(two)
    one.run("nft", "add", "table", "inet", "weavemesh-pods")
    add_veth(one, "wmv0123456789", "e")
    one.run("ip", "link", "set", "wmv0123456789", "up")
    one.run("ip", "route", "add", "10.33.0.9/32", "dev", "wmv0123456789", "proto", "87")
    one.run("ip", "route", "add", "10.97.0.0/24", "dev", "eth0", "proto", "87", "table", "100")
    one.run("ip", "route", "add", "blackhole", "10.96.0.0/24", "proto", "87", "metric", "5", "table", "4000")
    one.run("ip", "-6", "route", "add", "unreachable", "2001:db8::/64", "proto", "87", "table", "100")
    assert remove(one) == [
        "removed the interface of wmv0123456789",
        f"removed the tunnel device {one.interface}",
        "removed 5 routes",
        "removed the nftables table weavemesh-pods",
    ]
    assert one.run("nft", "list", "tables").stdout == "table inet weavemeshers\n"
    assert network_state(one) == before
    assert not (SOCKET_DIR / f"{one.interface}.sock").exists()
    assert remove(one) == []


@pytest.mark.parametrize("datapath", ["userspace"], indirect=True)
def test_leftovers_of_a_killed_wireguard_go_are_removed(ends):
    one, two = ends
    one.join(two)
    for folder in Path("/proc").iterdir():
        try:
            if folder.name.isdigit() and one.interface.encode() in (folder / "cmdline").read_bytes().split(b"\0"):
                os.kill(int(folder.name), signal.SIGKILL)
        except OSError:
            continue
    removed = remove(one)
    assert f"removed the control socket of {one.interface}" in removed
    assert "removed 2 routes" in removed
    assert remove(one) == []


def test_a_renamed_device_is_removed(ends):
    one, two = ends
    one.join(two)
    one.run("ip", "link", "set", one.interface, "down")
    one.run("ip", "link", "set", one.interface, "name", "other0")
    assert f"removed the tunnel device {one.interface}" in remove(one)
    assert one.run("ip", "link", "show", "other0", check=False).returncode != 0


def test_an_interface_of_another_kind_with_the_name_stays(ends):
    one, _ = ends
    add_veth(one, one.interface, "p")
    assert remove(one) == []
    assert one.run("ip", "link", "show", one.interface).returncode == 0
    one.run("ip", "link", "del", one.interface)


def test_the_exposed_address_is_removed(ends):
    one = ends[0]
    address = PodAddress(IPv4Address("10.32.0.9"), IPv6Address("fd57::a20:9"))
    one.call(lambda: exposed_address.expose(HostKernel(), address))
    assert "10.32.0.9" in one.run("ip", "route", "show", "table", "local").stdout
    assert remove(one) == ["removed 2 routes"]
    assert "10.32.0.9" not in one.run("ip", "route", "show", "table", "local").stdout
