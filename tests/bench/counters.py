"""What the counters of the metrics cost a packet, a scrape and a change: python -m tests.bench.counters [ROUNDS]

Two real agents write all their rules, and stop. Each host then gets the counters of 110 pods in 100 namespaces and of
1,000 peers in 16 places, which are switched on and off in turns. In the second half, VXLAN takes WireGuard's place, so
that no encryption hides the cost, and the sender's thread does the work of both hosts.
"""

import asyncio
import os
import statistics
import sys
import time
from functools import partial
from ipaddress import ip_network
from pathlib import Path

from msgspec.structs import replace
from pyroute2.netlink.nfnetlink import nftsocket

from scripts.reference import full_report
from tests.bench.packet_cost import PACKETS, established, replace_tunnel, sender_s
from tests.bench.throughput import ratio
from tests.toolkit.agent import bring_up, share_secret, wait_until_connected
from tests.toolkit.lab import Lab
from weavemesh.linux import claims
from weavemesh.linux.nftables import messages, ruleset
from weavemesh.linux.nftables.counters import CounterNames, labels_of
from weavemesh.mesh.directory.places import LABELS_MAX
from weavemesh.operations.metrics.counts import Counts
from weavemesh.operations.metrics.exposition import exposition
from weavemesh.operations.metrics.traffic_table import FarSide, table

ROUNDS, BURST = 100, 50
PODS, NAMESPACES, PEERS = 110, 100, 1000


def far_side(pod, far):
    """Return the maps for a range that is split among all peers, down to the smallest block."""
    blocks = {}
    for number, block in enumerate(ip_network("10.32.0.0/12").subnets(new_prefix=22)):
        for start, length in ((block[0], 22),) if number else ((block[0] + 256 * part, 24) for part in range(4)):
            for address in (start, far.ipv6 - int(far.ipv4) + int(start)):
                network = ip_network((address, address.max_prefixlen - 32 + length))
                if not any(own in network for own in addresses(pod)):
                    blocks[network] = f"zone-{number % LABELS_MAX}"
    return FarSide(blocks, outside={})


def counting_table(far, pod, *, pods=PODS):
    namespaces = {
        address + number: f"team-{number % NAMESPACES}" for number in range(pods) for address in addresses(pod)
    }
    return table(far, namespaces, tunnel="wm0", names=CounterNames())


def addresses(pod):
    return pod.ipv4, pod.ipv6


def switch(machine, *, is_on):
    """The kernel unhooks the chains of a dormant table."""
    flags = int(not is_on).to_bytes(4)
    message = messages._message(
        nftsocket.nft_table_msg, nftsocket.NFT_MSG_NEWTABLE, NAME=claims.TRAFFIC.name, FLAGS=flags
    )
    machine.call(lambda: ruleset._commit([message], "inet"))


def total_s(sender, receiver, *, processes):
    """Return the CPU time for a packet in this thread and in these processes."""

    def used_s():
        tasks = (path for process in processes for path in process.glob("task/*/schedstat"))
        return sum(int(path.read_text().split()[0]) for path in tasks) / 1e9

    content, others_s, began = bytes(64), used_s(), time.thread_time()
    for _ in range(PACKETS // BURST):
        for _ in range(BURST):
            sender.send(content)
        for _ in range(BURST):
            receiver.recv(100)
    return (time.thread_time() - began + used_s() - others_s) / PACKETS


def wireguard_go(machines):
    """Yield the directories in /proc of these machines' tunnel processes."""
    for machine in machines:
        yield from (Path(f"/proc/{machine.init_pid}/root/proc/{pid}") for pid in machine.processes("wireguard-go"))


def measure_packets(machines, flows, packet_s, rounds):
    times = {(name, is_on): [] for name in flows for is_on in (True, False)}
    for number in range(rounds):
        for is_on in (True, False) if number % 2 else (False, True):
            for machine in machines:
                switch(machine, is_on=is_on)
            for name, sockets in flows.items():
                times[name, is_on].append(min(packet_s(*sockets) for _ in range(3)))
    for name in flows:
        without = statistics.median(times[name, False]) * 1e6
        print(f"{name}: {without:.1f} µs without counters, ratio {ratio(times[name, True], times[name, False])}")


def timed(what, work):
    began = time.process_time()
    result = work()
    print(f"{what}: {(time.process_time() - began) * 1000:.0f} ms of CPU time")
    return result


def measure_agent(pod, far_pod):
    """This runs in the network namespace of the pod's host, and leaves the table there."""
    far = timed("planning for all peers", lambda: far_side(pod, far_pod))
    before = counting_table(far, pod, pods=PODS - 1)
    timed("writing the whole table", lambda: asyncio.run(ruleset.apply(before)))
    timed("adding a pod", lambda: asyncio.run(ruleset.apply(counting_table(far, pod), before)))
    report = full_report()
    report = replace(report, peers=[replace(report.peers[1], name=f"{number:016x}") for number in range(PEERS)])

    def scrape():
        counted = ruleset.named_counters(claims.TRAFFIC.name, "inet").items()
        traffic = [(labels_of(name), count) for name, count in counted]
        return exposition(report, Counts(own_place="zone-0", traffic=traffic, denied=()))

    timed("rendering a scrape without counters", lambda: exposition(report))
    series = timed("reading and rendering with them", scrape).count(b"\nweavemesh_traffic")
    print(f"series of traffic: {series}")


def main():
    with Lab() as lab:
        machines = one, other = lab.lan("one", "other")
        share_secret(one, other)
        mine, theirs = bring_up(one, other)
        neighbour = one.add_pod("neighbour")
        wait_until_connected(mine, theirs)
        for machine in machines:
            machine.weavemesh("stop")
        one.call(lambda: measure_agent(mine, theirs))
        other.call_async(lambda: ruleset.apply(counting_table(far_side(theirs, mine), theirs)))
        rounds = int(sys.argv[1]) if len(sys.argv) > 1 else ROUNDS
        far = {f"IPv{address.version}": established(mine, theirs, address) for address in addresses(theirs)}
        flows = {f"wireguard-go, {family}": sockets for family, sockets in far.items()}
        measure_packets(machines, flows, partial(total_s, processes=[*wireguard_go(machines)]), rounds)
        replace_tunnel(one, own=1, other=2, far=addresses(theirs))
        replace_tunnel(other, own=2, other=1, far=addresses(mine))
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
        flows = {f"VXLAN, {family}": sockets for family, sockets in far.items()}
        measure_packets(machines, flows | {"one host": established(mine, neighbour, neighbour.ipv4)}, sender_s, rounds)
        for machine in machines:
            counted = machine.call(lambda: ruleset.named_counters(claims.TRAFFIC.name, "inet"))
            busiest = max(counted, key=counted.get)
            assert "team-0/zone" in busiest and counted[busiest].packets >= 3 * rounds * PACKETS


if __name__ == "__main__":
    main()
