"""Routes through gateways, as root: python -m tests.bench.routes traffic|failover|throughput

- `traffic`: what a host and a gateway send and receive in a day. Two meshes of three hosts idle side by side, and one
  of them has a route with two gateways, which nothing uses.
- `failover`: from the death of the gateway in use until a new connection works, five times on an idle route, and five
  times on one that carries 20 kB a second.
- `throughput`: from a pod to the network, in turns with the same path set up by hand (see `throughput`).
"""

import sys
import time
from statistics import median

from tabulate import tabulate

from tests.bench import throughput as bench
from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.nebula import DAY_S, link_value
from tests.toolkit import office
from tests.toolkit.agent import share_secret, wait_until_well
from tests.toolkit.lab import running, wait_until
from weavemesh.mesh.connectivity.probing.tunnel_usage import USED_FOR_S

ROUTE = f"--route={office.NETWORK}=two,three"
SETTLE_S, COUNTED_S = 45, 120
FAILOVERS = 5


def start_mesh(lab, *options):
    one, *gateways = machines = lab.lan("one", "two", "three")
    office.office_behind(lab, *gateways)
    share_secret(*machines)
    for machine in machines:
        machine.weavemesh("up", *options, *(() if machine is one else ("192.0.2.1",)))
    wait_until_well(*machines)
    return machines


def traffic(lab):
    without_route, with_route = start_mesh(lab), start_mesh(lab, ROUTE)
    machines = *without_route, *with_route

    def uplink_bytes(machine):
        return sum(link_value(machine, f"eth0/statistics/{name}") for name in ("tx_bytes", "rx_bytes"))

    time.sleep(SETTLE_S)
    before = {machine: uplink_bytes(machine) for machine in machines}
    time.sleep(COUNTED_S)
    daily_mb = {machine: (uplink_bytes(machine) - before[machine]) / COUNTED_S * DAY_S / 1e6 for machine in machines}
    office.wait_for_answer(with_route[0])
    roles = "a host", "the first gateway", "the second gateway"
    rows = zip(roles, map(daily_mb.get, without_route), map(daily_mb.get, with_route), strict=True)
    print(tabulate(rows, ("MB a day", "no route", "an unused route"), tablefmt="github", floatfmt=".0f"))


def failover(lab):
    one, *gateways = start_mesh(lab, ROUTE)
    pod = one.add_pod("web")

    def fail_over(*, after_s):
        wait_until_well(one)
        office.wait_for_route(one, state="active", reason="")
        active = gateways[office.route_of(one)["gateway"] == "three"]
        time.sleep(after_s)
        office.cut(active)
        began = time.monotonic()
        # These attempts are too few to make the route busy.
        wait_until(lambda: pod.reaches(office.PRINTER, 631, seconds=0.2), what="the failover", interval_s=0)
        took_s = time.monotonic() - began
        office.restore(active)
        return took_s

    idle = [fail_over(after_s=USED_FOR_S + 5) for _ in range(FAILOVERS)]
    with running(pod.start("ping", "-i0.1", "-s1000", office.PRINTER)):
        busy = [fail_over(after_s=5) for _ in range(FAILOVERS)]
    for name, times in (("an idle", idle), ("a busy", busy)):
        print(f"failover of {name} route: {median(times):.1f} s, at most {max(times):.1f} s")


def throughput(lab):
    one, other = machines = lab.lan("one", "other")
    lan = office.office_behind(lab, other)
    ours = bench.set_up_weavemesh(machines)
    for machine in (other, one):
        machine.weavemesh("route", "add", office.PRINTER, "--via=other")
    # The manual path leads to another address of the same machine, one that its tunnel already allows.
    _, hand = bench.set_up_by_hand(machines)
    lan.ip("address", "add", "172.30.1.9/32", "dev", "br0")
    other.ip("route", "add", "172.30.1.9", "dev", "lan0")
    other.nft("table ip wm_nat { chain out { type nat hook postrouting priority 100; iifname wmh0 masquerade; }; }")
    for connection, address in ((ours, office.PRINTER), (hand, "172.30.1.9")):
        connection.destination, connection.address = bench.namespace_of(lan), address
    print("throughput, of that by hand:", bench.compare(ours, hand))


if __name__ == "__main__":
    with lab_keeping_logs() as own_lab:
        {"traffic": traffic, "failover": failover, "throughput": throughput}[sys.argv[1]](own_lab)
