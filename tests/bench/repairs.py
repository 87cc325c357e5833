"""Measures how long the packets of pods stop after another program has changed the network of a host.

Usage: python tests/bench/repairs.py [ROUNDS], as root. A pod sends 100 pings a second to a pod on another host. The
interruption is the longest time without an answer. Goal: at most 2 s.
"""

import statistics
import sys
from pathlib import Path

from tabulate import tabulate

from tests.toolkit.agent import share_secret

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.bench.agent_logs import lab_keeping_logs
from tests.toolkit.agent import bring_up
from tests.toolkit.pings import Pings

ROUNDS = 5
"""Not more: changes that repeat within a minute are repaired less often."""
DROP = "iptables-{0} -P FORWARD DROP; ip6tables-{0} -P FORWARD DROP"
CHANGES = {
    "the chain FORWARD with policy DROP is flushed": (DROP.format("nft"), "iptables-nft -F FORWARD"),
    "the same with iptables-legacy": (DROP.format("legacy"), "iptables-legacy -F FORWARD"),
    "all routes are flushed": ("", "ip route flush table main; ip route add 192.0.2.0/24 dev eth0"),
    "the tunnel device is set down": ("", "ip link set wm0 down"),
    "the tunnel device is deleted": ("", "ip link delete wm0"),
    "the tunnel device is renamed": ("", "ip link set wm0 down; ip link set wm0 name x; ip link set x up"),
    "wireguard-go is killed": ("", "pkill -9 -x wireguard-go"),
    "forwarding is switched off": ("", "sysctl -qw net.ipv4.ip_forward=0"),
}
"""Commands for the host, before the agent starts and then."""


def measure_interruptions(before: str, change: str, *, rounds: int) -> list[float]:
    """The interruption after each repetition of one change."""
    with lab_keeping_logs() as lab:
        one, other = lab.machine("one"), lab.machine("other")
        lab.wire(one, "eth0=192.0.2.1/24", other, "eth0=192.0.2.2/24")
        share_secret(one, other)
        one.run("sh", "-c", before)
        near, far = bring_up(one, other)
        found = []
        for _ in range(rounds):
            with Pings(near, str(far.ipv4)) as flow:
                flow.wait_for_more()
                one.run("sh", "-c", change)
                flow.wait_for_more(100)
            found.append(flow.longest_gap_s())
        return found


def main() -> None:
    rounds = int(sys.argv[1]) if len(sys.argv) > 1 else ROUNDS
    rows = []
    for what, (before, change) in CHANGES.items():
        found = measure_interruptions(before, change, rounds=rounds)
        rows.append((what, f"{statistics.median(found):.2f}", f"{max(found):.2f}"))
        print(what, *(f"{stop:.2f}" for stop in found), file=sys.stderr, flush=True)
    print(tabulate(rows, headers=["change", "median interruption in s", "longest"], tablefmt="github"))


if __name__ == "__main__":
    main()
