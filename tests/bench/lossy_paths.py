"""How soon a bad path is left, and what retrying it costs: python -m tests.bench.lossy_paths [SECONDS], by default 600.

Each fault gets its own three hosts, two of which exchange 50 pings of 1,000 bytes a second. All cases run at once.
"""

import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

from tests.toolkit import bad_links
from tests.toolkit.agent import addresses_of, log_lines, path_of, peer_of, share_secret, start_mesh, wait_until_well
from tests.toolkit.bad_links import dropping, random_loss
from tests.toolkit.lab import Lab, running

LEAVE_S_MAX = 60
FAULTS = {
    "2 % loss": f"ip saddr 192.0.2.2 {random_loss(2)}",
    "30 % loss": f"ip saddr 192.0.2.2 {random_loss(30)}",
    "60 % loss": f"ip saddr 192.0.2.2 {random_loss(60)}",
    "WireGuard dropped on one path": f"ip saddr 192.0.2.2 {bad_links.WIREGUARD}",
    "WireGuard dropped on all paths": f"iifname eth0 {bad_links.WIREGUARD}",
    "UDP throttled on all paths": f"iifname eth0 {bad_links.THROTTLED}",
    "30 % loss on the uplink": f"iifname eth0 {random_loss(30)}",
    "saturated uplink": None,
}


def measure(seconds, fault, machines):
    relay, one, other = machines
    ping = ("ping", "-qn", "-i0.02", "-s1000", addresses_of(other)[0])

    def path():
        return f"{path_of(one, other)[0]} over {peer_of(one, other)['transport']}"

    with ExitStack() as stack:
        with running(one.start(*ping)):
            time.sleep(30)
            if FAULTS[fault]:
                stack.enter_context(dropping(other, FAULTS[fault]))
            else:
                one.run("sh", "-c", "tc qdisc add dev eth0 root tbf rate 2mbit burst 8kb latency 50ms")
                stack.enter_context(running(relay.start("iperf3", "-s")))
                time.sleep(1)
                flood = one.start("iperf3", "-c192.0.2.1", "-u", "-b3M", "-t0")
                stack.enter_context(running(flood))
            began, left = time.monotonic(), "kept"
            while left == "kept" and time.monotonic() < began + LEAVE_S_MAX:
                time.sleep(0.5)
                if (found := path()) != "direct over udp" and "None" not in found:
                    left = f"left after {time.monotonic() - began:.0f} s"
        name = peer_of(one, other)["name"]
        lost = re.search(r"([\d.]+)% packet loss", one.run(*ping, f"-w{seconds}", timeout_s=seconds + 60).stdout)[1]
        logged = [line for line in log_lines(one) if f"peer={name}" in line]
        paths = re.findall(r"via=\S+ transport=(?:udp|tcp)", "\n".join(logged))
        changes = sum(map(str.__ne__, paths, paths[1:]))
        return f"{fault:<32}{left:<18}{float(lost):6.2f} % lost, {changes} path changes, finally {path()}"


def main():
    seconds = int(sys.argv[1]) if sys.argv[1:] else 600
    with ExitStack() as stack, ThreadPoolExecutor(len(FAULTS)) as pool:
        meshes = [stack.enter_context(Lab()).lan("relay", "one", "other") for _ in FAULTS]
        for machines in meshes:
            share_secret(*machines)
            start_mesh(*machines)
            wait_until_well(*machines)
        print(*pool.map(partial(measure, seconds), FAULTS, meshes), sep="\n")


if __name__ == "__main__":
    main()
