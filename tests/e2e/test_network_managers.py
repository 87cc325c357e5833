"""A network manager whose configuration also matches the interfaces of the mesh: systemd-networkd with `Name=*`."""

from pathlib import Path

import pytest

from tests.toolkit.agent import bring_up, file_of, wait_until_connected, wait_until_well
from tests.toolkit.lab import running, wait_until

NETWORKD = Path("/lib/systemd/systemd-networkd")

pytestmark = [
    pytest.mark.long,
    pytest.mark.root,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not NETWORKD.exists(), reason="needs systemd-networkd: apt-get install systemd"),
]

NETWORKS = {
    "10-eth0": "[Match]\nName=eth0\n[Network]\nKeepConfiguration=yes\n",
    "99-all": "[Match]\nName=*\n[Network]\nDHCP=yes\n",
}
LINKS = "/run/systemd/netif/links"
PREPARE = f"""
mount -t tmpfs wm /etc/systemd
mkdir /etc/systemd/network
install -d -o systemd-network /run/systemd/netif {LINKS} /run/systemd/netif/leases
mount -o remount,bind,ro /sys
"""
"""With a read-only /sys, networkd does not wait for udev."""


def start_networkd(machine):
    machine.run("sh", "-ec", PREPARE)
    for name, text in NETWORKS.items():
        machine.write_file(f"/etc/systemd/network/{name}.network", text, mode=0o644)
    return machine.start(str(NETWORKD))


def wait_until_all_are_taken(machine):
    """Wait until networkd manages the tunnel device and the interfaces of all pods."""
    for line in machine.ip("-o", "link").splitlines():
        index, name, *_ = line.split(": ")
        if name.startswith("wm"):
            grep = ("grep", "-q", "99-all", f"{LINKS}/{index}")
            wait_until(lambda: machine.run(*grep, check=False).returncode == 0, what=f"networkd to take {name}")  # noqa: B023


def test_pods_stay_connected_when_networkd_takes_all_interfaces(pair):
    one, _ = pair
    mine, theirs = bring_up(*pair)
    wait_until_connected(mine, theirs)
    routes = one.ip("route", "show", "proto", "87").splitlines()
    log = file_of(one, "/run/weavemesh/agent.log")
    added = log.read_text().count("adding the route")
    with running(start_networkd(one)):
        wait_until_all_are_taken(one)
        later = one.add_pod("later")
        wait_until_all_are_taken(one)
        wait_until(lambda: log.read_text().count("adding the route") > added, what="a route that networkd has removed")
        wait_until_connected(mine, theirs, later)
        wait_until(lambda: set(routes) <= set(one.ip("route", "show", "proto", "87").splitlines()), what="all routes")
        wait_until_well(one)
