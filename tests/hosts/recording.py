"""Records the networks of the table's hosts as members with one container, as root: python -m tests.hosts.recording.

Each file in `recorded` has a host's dumps, and the plans that the product made there from the real kernel.
"""

import argparse
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

from tests.hosts import plans
from tests.hosts.site import PEER_NAME, Site
from tests.hosts.table import HOSTS
from tests.hosts.visit import Visit
from tests.toolkit.lab import PROJECT, Lab

_ODD_INTERFACES = f"""
    own=$(ip -4 -o address show wm0 | awk '{{ sub("/.*", "", $4); print $4 }}')
    for name in cni0 cni-podman0 br-lan br-0123456789ab kube-ipvs0 br1; do ip link add $name up type bridge; done
    ip address add $own/24 dev cni0; ip address add {plans.CNI_GATEWAY}/24 dev cni-podman0
    ip address add 10.96.0.1/32 dev kube-ipvs0; ip address add 198.51.100.200/32 dev kube-ipvs0
    ip address add 172.20.0.1/24 dev br-0123456789ab; ip address add 10.46.0.1/24 dev br1
    ip netns add app; ip link add veth9 up master br-lan type veth peer name eth0 netns app
    ip address add 172.17.0.1/16 dev br-lan; ip -n app address add 172.17.0.9/16 dev eth0; ip -n app link set eth0 up
    ip link add dead0 up mtu 1400 type veth peer name dead1; ip address add 192.168.7.1/24 dev dead0
    ip tuntap add tun0 mode tun; ip link set tun0 up; ip address add 10.8.0.2 peer 10.8.0.1 dev tun0
    ip address add 2001:db8::10/64 dev eth0; ip address add 2001:db8::11/64 dev eth0 preferred_lft 0
    for number in 1 2 3 4 5; do ip address add 203.0.113.10$number/32 dev eth0; done
    ip route add 10.1.0.0/16 nexthop via 192.0.2.2 nexthop via 192.0.2.3
    ip route add 10.88.0.0/25 dev wm0; ip route add blackhole 10.44.0.0/16; ip route add 100.64.0.0/24 via 192.0.2.2
"""
"""What no row has: other CNI plugins, kube-proxy's interface, a link without a carrier, and unusual routes."""
_ODD = replace(HOSTS[0], name="odd-interfaces", trait=_ODD_INTERFACES)
ROWS = {row.name: row for row in (*HOSTS, _ODD) if row.install is None}
"""The row that installs a program differs from `ufw` only in its firewall, which no recording has."""


def record(row):
    with Lab() as lab, tempfile.TemporaryDirectory(prefix="wm-") as shared:
        visit = Visit(Site(lab, row, Path(shared)))
        host, is_late = visit.site.host, row.follows_agent or row.may_refuse or row is _ODD
        try:
            visit.site.start_network()
            if not is_late:
                visit.add_trait()
            visit.start_peer()
            visit.first_up("up", PEER_NAME)
            host.add_pod("pod")
            if is_late:
                visit.add_trait()
            script = f"cd {PROJECT}; {sys.executable} -m {plans.__name__}"
            (plans.RECORDED / f"{row.name}.yaml").write_text(host.run("sh", "-c", script, timeout_s=300).stdout)
        finally:
            visit.close()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", default=ROWS)
    for name in parser.parse_args().rows:
        record(ROWS[name])
