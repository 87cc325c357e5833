"""What an idle host sends and receives in a day, as root: python -m tests.bench.idle_host [HOSTS] [SECONDS].

The hosts are those of `many_agents`, by default 25, and no program uses their tunnels. The last host's uplink is
measured for SECONDS, by default 240: first without loss, and then while its router drops 12 % of the packets in each
direction. Bytes include Ethernet headers. The benchmark fails if the loss more than doubles the traffic.
"""

import json
import sys
import time
from collections import Counter
from contextlib import closing

from tabulate import tabulate

from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.many_agents import READY_S_MAX, Scene
from tests.bench.pair_pings import PairPings
from tests.toolkit.agent import log_lines
from tests.toolkit.bad_links import UDP, WIREGUARD, dropping, random_loss
from weavemesh.mesh.connectivity.check_packet import MAGIC

LOSS_PERCENT = 12
GROWTH_MAX = 2
SETTLE_S = 60
"""Time before each measurement, in which the searches end, or the agents notice the loss."""
PORT = 6783
ETHERNET_HEADER_BYTES = 14
DAY_S = 86_400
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


def measure(machine, seconds):
    """Return the megabytes a day of each kind, and the number of each of the `EVENTS` in the agent's log."""
    time.sleep(min(SETTLE_S, seconds))
    bytes_before = counted_bytes(machine)
    lines_before = len(log_lines(machine))
    time.sleep(seconds)
    daily_mb = {}
    for kind, count in counted_bytes(machine).items():
        daily_mb[kind] = (count - bytes_before[kind]) / seconds * DAY_S / 1e6
    log = "\n".join(log_lines(machine)[lines_before:])
    return daily_mb, {event: log.count(f"event={event}") for event in EVENTS}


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
        weak = scene.sites[-1]
        first.start()
        for site in scene.sites[1:]:
            site.start(first.address)
        ping_all_pairs(scene)
        link_ports = dialling_ports(weak.machine)
        start_counting(weak.machine, kinds_of_packets(link_ports))

        usual_mb, usual_events = measure(weak.machine, seconds)
        links = len(dialling_ports(weak.machine))
        loss = random_loss(LOSS_PERCENT)
        with dropping(scene.router, f"ip saddr {weak.address} {loss}", f"ip daddr {weak.address} {loss}"):
            lossy_mb, lossy_events = measure(weak.machine, seconds)
        # A mesh that has died would look cheap.
        ping_all_pairs(scene)

    usual_total_mb = sum(usual_mb.values())
    lossy_total_mb = sum(lossy_mb.values())
    rows = [(f"{kind}, MB a day", usual_mb[kind], lossy_mb[kind]) for kind in usual_mb]
    rows.append(("all, MB a day", usual_total_mb, lossy_total_mb))
    rows += [(f"`{event}` in {seconds} s", usual_events[event], lossy_events[event]) for event in EVENTS]
    headers = f"one of {hosts} hosts, with {links} control links", "no loss", f"{LOSS_PERCENT} % loss"
    print(tabulate(rows, headers, tablefmt="github", floatfmt=".0f"))
    if lossy_total_mb > GROWTH_MAX * usual_total_mb:
        raise SystemExit(f"FAILED: the loss multiplies the traffic by {lossy_total_mb / usual_total_mb:.1f}")


if __name__ == "__main__":
    main()
