"""What an idle host sends and receives in a day, as root: python -m tests.bench.idle_host [HOSTS] [SECONDS].

The hosts are those of `many_agents`, by default 25, and no program uses their tunnels. They are measured three times
for SECONDS, by default 240: without loss, while the router drops 12 % of the last host's packets in each direction, and
while it does so for a third of the hosts. The kinds of traffic are those of the last host. Bytes include Ethernet
headers. The benchmark fails if one host's loss more than doubles its traffic, or if the loss of a third of the hosts
more than quadruples the mean.

At last, tunnels between hosts that have had no loss break silently, and each gets one TCP connection. That needs at
least 18 hosts. With SECONDS 0, only these connections are measured.
"""

import json
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from math import inf
from statistics import mean, median

from tabulate import tabulate

from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.many_agents import READY_S_MAX, Scene
from tests.bench.nebula import DAY_S, SETTLE_S, daily_mb, uplink_bytes
from tests.bench.pair_pings import PairPings
from tests.toolkit.agent import addresses_of, log_lines
from tests.toolkit.bad_links import UDP, WIREGUARD, dropping, random_loss
from weavemesh.mesh.connectivity.datagrams.check_packet import MAGIC

LOSS_PERCENT = 12
GROWTH_MAX = 2
MEAN_GROWTH_MAX = 4
LOSS_SETTLE_S = 60
"""Time before a measurement with loss, in which the agents notice it."""
PORT = 6783
ETHERNET_HEADER_BYTES = 14
TOTAL, MEAN = "all, MB a day", "mean of all hosts, MB a day"
CONNECTION_S_MAX = 130
PAIRS = 6
"""Number of first connections for each fault. They are opened 0.17 s apart, which spreads them between two polls."""
FAULTS = {
    "UDP is dropped between two hosts": (
        "ip saddr {client} ip daddr {server} {udp} drop",
        "ip saddr {server} ip daddr {client} {udp} drop",
    ),
    "only towards the server": ("ip saddr {client} ip daddr {server} {udp} drop",),
    "only towards the client": ("ip saddr {server} ip daddr {client} {udp} drop",),
    "the server's firewall has forgotten the tunnel": ("ip daddr {server} {udp} ct state new drop",),
    "the server loses all UDP, and TCP takes over": ("ip daddr {server} {udp} drop", "ip saddr {server} {udp} drop"),
}
"""The router's rules for each fault. It tracks no connections before, so a new firewall knows no flow."""
EVENTS = ("link-closed", "stream-opened", "path-changed")


def kinds_of_packets(link_ports):
    """Return the nftables matches of each kind. A packet belongs to the first kind that it fits.

    Streams use the same port as control links, so the links are recognised by the ports from which they were dialled.
    """
    ports = ", ".join(link_ports)
    return {
        "control links": [f"tcp sport {{ {ports} }}", f"tcp dport {{ {ports} }}"],
        "streams, and links that were dialled later": ["meta l4proto tcp"],
        "checks": [f"{UDP} @th,64,32 0x{MAGIC.hex()}"],
        "probes": [f"{UDP} @th,64,32 0x04000000 udp length > 40"],
        "WireGuard's handshakes and keepalives": [WIREGUARD],
        "other": [""],
    }


def dialling_ports(machine):
    """Return the port of the dialling end of each of a host's control links."""
    ports = []
    for line in machine.run("ss", "-Htn", "state", "established").stdout.splitlines():
        ends = [end.rpartition(":")[2] for end in line.split()[2:4]]
        if str(PORT) in ends:
            ends.remove(str(PORT))
            ports += ends
    return ports


def start_counting(machine, kinds):
    rules = ""
    for kind, matches in kinds.items():
        for match in matches:
            rules += f'{match} counter accept comment "{kind}"; '
    machine.nft(f"""table inet wm-count {{
        chain kinds {{ {rules} }}
        chain in {{ type filter hook prerouting priority -450; iifname eth0 jump kinds; }}
        chain out {{ type filter hook postrouting priority 450; oifname eth0 jump kinds; }}
    }}""")


def counted_bytes(machine):
    listing = json.loads(machine.run("nft", "-j", "list", "chain", "inet", "wm-count", "kinds").stdout)
    counts = Counter()
    for rule in (entry["rule"] for entry in listing["nftables"] if "rule" in entry):
        counter = next(expression["counter"] for expression in rule["expr"] if "counter" in expression)
        counts[rule["comment"]] += counter["bytes"] + ETHERNET_HEADER_BYTES * counter["packets"]
    return counts


def measure(scene, seconds, *, weak_hosts):
    """Return a column of the table, while the last `weak_hosts` hosts lose packets."""
    machines = [site.machine for site in scene.sites]
    last = machines[-1]
    loss = random_loss(LOSS_PERCENT)
    weak = scene.sites[len(machines) - weak_hosts :]
    rules = [f"ip {end} {site.address} {loss}" for site in weak for end in ("saddr", "daddr")]
    with dropping(scene.router, *rules):
        time.sleep(min(LOSS_SETTLE_S, seconds) if weak_hosts else SETTLE_S)
        kinds_before = counted_bytes(last)
        uplinks_before = [*map(uplink_bytes, machines)]
        cpu_before_s = sum(site.cpu_s() for site in scene.sites)
        lines_before = len(log_lines(last))
        time.sleep(seconds)
        cpu_s = sum(site.cpu_s() for site in scene.sites) - cpu_before_s
        kinds_after = counted_bytes(last)
        hosts_mb = daily_mb(uplinks_before, map(uplink_bytes, machines), seconds)
        log = "\n".join(log_lines(last)[lines_before:])

    column = {"control links at the end": len(dialling_ports(last))}
    for kind, count in kinds_after.items():
        column[f"{kind}, MB a day"] = (count - kinds_before[kind]) / seconds * DAY_S / 1e6
    column[TOTAL] = (kinds_after.total() - kinds_before.total()) / seconds * DAY_S / 1e6
    column |= {f"`{event}` in {seconds} s": log.count(f"event={event}") for event in EVENTS}
    column["CPU time of an agent, ms a minute"] = cpu_s / len(machines) / seconds * 60_000
    return column | {MEAN: mean(hosts_mb), "most of any host, MB a day": max(hosts_mb)}


def first_connection_s(client, address, *, after_s):
    """Return the time until the SYN is answered, which is infinite if the kernel gives up."""
    time.sleep(after_s)
    start = time.monotonic()
    if not client.machine.reaches(address, 9, seconds=CONNECTION_S_MAX):
        return inf
    return time.monotonic() - start


def measure_first_connections(scene):
    """Return a row for each fault. No tunnel is used twice, and the faults of whole hosts come last."""
    clients, servers = scene.sites[:PAIRS], scene.sites[PAIRS : 2 * PAIRS]
    addresses = {server: addresses_of(server.machine)[0] for server in servers}
    rows = []
    for shift, (fault, templates) in enumerate(FAULTS.items()):
        pairs = list(zip(clients, servers[shift:] + servers[:shift], strict=True))
        rules = "".join(
            template.format(client=client.address, server=server.address, udp=UDP) + "; "
            for client, server in pairs
            for template in templates
        )
        scene.router.nft(f"table ip wm-fault {{ chain forward {{ type filter hook forward priority 0; {rules}}}; }}")
        with ThreadPoolExecutor(PAIRS) as pool:
            connections = [
                pool.submit(first_connection_s, client, addresses[server], after_s=1 + index / PAIRS)
                for index, (client, server) in enumerate(pairs)
            ]
        scene.router.nft("delete table ip wm-fault")
        times_s = [connection.result() for connection in connections]
        rows.append((fault, median(times_s), max(times_s)))
    return rows


def print_traffic(columns, hosts):
    rows = [(name, *(column[name] for column in columns)) for name in columns[0]]
    headers = f"the last of {hosts} hosts", "no loss", f"{LOSS_PERCENT} % loss", f"the same on {hosts // 3} hosts"
    print(tabulate(rows, headers, tablefmt="github", floatfmt=".0f"), end="\n\n", flush=True)


def check_growth(usual, one_weak, many_weak):
    for column, name, growth_max in ((one_weak, TOTAL, GROWTH_MAX), (many_weak, MEAN, MEAN_GROWTH_MAX)):
        if (growth := column[name] / usual[name]) > growth_max:
            raise SystemExit(f"FAILED: the loss multiplies the traffic by {growth:.1f} ({name})")


def ping_all_pairs(scene):
    machines = [site.machine for site in scene.sites]
    with closing(PairPings(machines)) as pings:
        pings.expect_all(machines)
        scene.wait_until(pings.send_round, at_most_s=READY_S_MAX, what="all pairs have exchanged a ping", pause_s=0)


def main():
    hosts = int(sys.argv[1]) if sys.argv[1:] else 25
    seconds = int(sys.argv[2]) if sys.argv[2:] else 240
    with lab_keeping_logs() as lab:
        scene = Scene(lab, hosts)
        first = scene.sites[0]
        last = scene.sites[-1]
        first.start()
        for site in scene.sites[1:]:
            site.start(first.address)
        ping_all_pairs(scene)
        start_counting(last.machine, kinds_of_packets(dialling_ports(last.machine)))
        for site in scene.sites:
            site.find_pid()
        if seconds:
            columns = [measure(scene, seconds, weak_hosts=count) for count in (0, 1, hosts // 3)]
            print_traffic(columns, hosts)
        else:
            time.sleep(SETTLE_S)
        if hosts - hosts // 3 >= 2 * PAIRS:
            headers = "a first connection, s", "median", "slowest"
            print(tabulate(measure_first_connections(scene), headers, tablefmt="github", floatfmt=".1f"), flush=True)
        # A mesh that has died would look cheap.
        ping_all_pairs(scene)
    if seconds:
        check_growth(*columns)


if __name__ == "__main__":
    main()
