"""Runs one real agent against many light peers: python -m tests.bench.light_peers [PEERS], by default 1,000.

It measures the agent's CPU time without wireguard-go: while idle, for one more host, and with 100 busy tunnels. The
peers (`tests/toolkit/light_peers.py`) own addresses and have real tunnels. But they share one control link, have no
pods and no NAT, and send no checks, probes or signals of their own, so the figures are lower bounds.
"""

import socket
import sys
import time
from contextlib import suppress
from statistics import median

from tests.bench.agent_logs import lab_keeping_logs
from tests.toolkit.agent import logged_internal_errors, share_secret
from tests.toolkit.inventor import inventor
from tests.toolkit.lab import resident_mib, wait_until
from tests.toolkit.light_peers import UNDERLAY
from tests.toolkit.slow_agent import agent_pid

SETTLE_S = 30
IDLE_S = 100
"""Long enough to include the refresh of each path."""
JOINS, JOIN_TAIL_S = 7, 3
BUSY_TUNNELS, BUSY_S, DATAGRAM_INTERVAL_S = 100, 30, 0.2
ECHO_PORT = 7


class CpuTimer:
    """Measures the CPU time of a process from now on."""

    def __init__(self, pid):
        # This is the result of clock_getcpuclockid(3). The times in /proc are too coarse.
        self._clock = ~pid << 3 | 2
        self._began, self._before_s = time.monotonic(), time.clock_gettime(self._clock)

    def spent_s(self):
        return time.clock_gettime(self._clock) - self._before_s

    def elapsed_s(self):
        return time.monotonic() - self._began

    def share(self):
        return self.spent_s() / self.elapsed_s()


def live_addresses(host):
    return [peer["addresses"][0] for peer in host.status()["peers"][1:] if peer["tunnel"] == "live"]


def measure_idle(pid, seconds):
    timer = CpuTimer(pid)
    time.sleep(seconds)
    return timer.share()


def measure_join(peers, pid):
    """Return the CPU seconds that one more host costs. The idle load varies, so it is measured again each time."""
    idle_share = measure_idle(pid, JOIN_TAIL_S)
    timer = CpuTimer(pid)
    peers.say("hosts 1")
    peers.say("tunnels")
    time.sleep(JOIN_TAIL_S)
    return timer.spent_s() - idle_share * timer.elapsed_s()


def keep_busy(host, addresses, seconds):
    """Exchange datagrams with these peers. Return the fraction that was lost."""
    rounds, received = round(seconds / DATAGRAM_INTERVAL_S), 0
    with host.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as udp:
        for _ in range(rounds):
            for address in addresses:
                udp.sendto(bytes(500), (address, ECHO_PORT))
            time.sleep(DATAGRAM_INTERVAL_S)
            with suppress(BlockingIOError):
                while udp.recv(1, socket.MSG_DONTWAIT):
                    received += 1
    return 1 - received / (rounds * len(addresses))


def measure(host, peers, count):
    pid = agent_pid(host)
    timer = CpuTimer(pid)
    # The peer that holds the control link has a tunnel too.
    peers.say(f"hosts {count - 1}")
    peers.say("tunnels")
    show(f"tunnels to {count} peers", f"{timer.spent_s():.1f} s of CPU time, in {timer.elapsed_s():.0f} s")
    wait_until(lambda: len(live_addresses(host)) == count, what="all tunnels", interval_s=5)
    busy = live_addresses(host)[:BUSY_TUNNELS]
    time.sleep(SETTLE_S)

    show("idle", f"{100 * measure_idle(pid, IDLE_S):.2f} % of a core")

    costs = [1000 * measure_join(peers, pid) for _ in range(JOINS)]
    show("one more host", f"{median(costs):.0f} ms median, {min(costs):.0f} to {max(costs):.0f} ms")

    # The agent needs some seconds to notice the traffic.
    keep_busy(host, busy, BUSY_S / 2)
    timer = CpuTimer(pid)
    loss = keep_busy(host, busy, BUSY_S)
    show(f"{len(busy)} busy tunnels", f"{100 * timer.share():.2f} % of a core in all, {100 * loss:.1f} % loss")
    show("memory", f"{resident_mib(host, [host.status()['agent']['pid']]):.0f} MiB")
    if len(live_addresses(host)) != count + JOINS or logged_internal_errors(host):
        raise SystemExit("failed: the agent has lost tunnels or logged internal errors")


def show(label, value):
    print(f"  {label:<26}{value}", flush=True)


def main():
    with lab_keeping_logs() as lab:
        host, crowd = lab.lan("host", "crowd")
        share_secret(host, crowd)
        host.ip("route", "add", str(UNDERLAY), "via", "192.0.2.2")
        crowd.ip("route", "add", "local", str(UNDERLAY), "dev", "lo")
        # The light peers accept no control links.
        host.weavemesh("up", "--no-discovery")
        with inventor(crowd, "192.0.2.1", program="tests.toolkit.light_peers") as peers:
            measure(host, peers, int(sys.argv[1]) if sys.argv[1:] else 1000)


if __name__ == "__main__":
    main()
