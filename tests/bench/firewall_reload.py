"""Measures what a firewall reload does to a container that a policy selects, and what the gate costs for each packet.

Usage: python -m tests.bench.firewall_reload [RELOADS], as root.

An allowed and a denied container each send a datagram with the time every 0.5 ms. The pause of a reload is the longest
interval between the allowed ones that arrive. The second file flushes only its own table, as the manual advises.

The cost is the CPU time of sending a small datagram to a selected container on the same host, which includes all of the
kernel's work. Rounds with the gate alternate with rounds without its entries and its rules, and the fastest one counts.
"""

import socket
import statistics
import struct
import sys
import threading
import time
from contextlib import suppress
from itertools import pairwise

from tabulate import tabulate

from tests.toolkit.agent import share_secret
from tests.toolkit.lab import Lab
from tests.toolkit.policy_stream import PORT, PolicyStream

TABLE = "table inet filter { chain input { type filter hook input priority filter; }; }"
FILES = {
    "flush ruleset": f"flush ruleset; {TABLE}",
    "delete table": f"table inet filter; delete table inet filter; {TABLE}",
}
INTERVAL_S = 0.0005
SETTLE_S = 1
DATAGRAM = struct.Struct("?d")
SELECTED = (1, 110)
ROUNDS, BATCHES, BATCH_PACKETS = 3, 200, 100


def reload(host, server, text):
    """Return the number of denied datagrams that arrive, and the pause of the allowed ones in milliseconds."""
    began = time.monotonic()
    host.nft(text)
    arrived = []
    deadline = time.monotonic() + SETTLE_S
    while time.monotonic() < deadline:
        with suppress(TimeoutError):
            arrived.append(DATAGRAM.unpack(server.recv(DATAGRAM.size)))
    times = [began, *(sent for is_allowed, sent in arrived if is_allowed and sent > began)]
    pause_s = max(later - earlier for earlier, later in pairwise(times))
    return sum(not is_allowed for is_allowed, _ in arrived), 1000 * pause_s


def keep_sending(web, guest, address, is_over):
    while not is_over.wait(INTERVAL_S):
        for client in (web, guest):
            client.sendto(DATAGRAM.pack(client is web, time.monotonic()), address)


def reloads_table(host, sockets, reloads):
    web, guest, server = sockets
    is_over = threading.Event()
    sender = threading.Thread(target=keep_sending, args=(web, guest, server.getsockname(), is_over))
    sender.start()
    rows = []
    try:
        for name, text in FILES.items():
            denied, pauses_ms = zip(*(reload(host, server, text) for _ in range(reloads)), strict=True)
            rows.append((name, sum(denied), statistics.median(pauses_ms), max(pauses_ms)))
    finally:
        is_over.set()
        sender.join()
    headers = "the file uses", "denied datagrams that arrived", "median pause, ms", "longest pause, ms"
    return tabulate(rows, headers=headers, floatfmt=".0f")


def packet_us(client, server):
    address, fastest_s = server.getsockname(), float("inf")
    for _ in range(BATCHES):
        began = time.thread_time()
        for _ in range(BATCH_PACKETS):
            client.sendto(b"x", address)
        fastest_s = min(fastest_s, time.thread_time() - began)
        for _ in range(BATCH_PACKETS):
            server.recv(1)
    return 1e6 * fastest_s / BATCH_PACKETS


def costs_us(host, client, server):
    """Return the cost of a packet without the gate, and with it."""
    rounds = []
    for _ in range(ROUNDS):
        host.weavemesh("stop")
        with_gate = packet_us(client, server)
        host.ip("xfrm", "policy", "deleteall", "priority", "6783")
        (table,) = (line.split()[-1] for line in host.nft("list tables").splitlines() if "weavemesh-policy" in line)
        host.nft(f"flush chain inet {table} gate; delete chain inet {table} gate")
        rounds.append((packet_us(client, server), with_gate))
        host.weavemesh("up")
    return map(min, zip(*rounds, strict=True))


def costs_table(host, client, server):
    with suppress(TimeoutError):
        while server.recv(DATAGRAM.size):
            pass
    rows, present = [], 1
    for selected in SELECTED:
        for number in range(present, selected):
            host.add_container(f"db{number}", {"app": "db"})
        present = selected
        rows.append((selected, *costs_us(host, client, server)))
    return tabulate(rows, headers=("selected containers", "µs without the gate", "µs with it"), floatfmt=".2f")


def main(reloads=30):
    with Lab() as lab:
        (host,) = lab.lan("host")
        share_secret(host)
        host.weavemesh("up")
        stream = PolicyStream(host)
        pods = stream.web, stream.guest, stream.db
        web, guest, server = (pod.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) for pod in pods)
        with web, guest, server:
            server.bind((stream.addresses[0], PORT))
            server.settimeout(0.1)
            print(reloads_table(host, (web, guest, server), reloads), end="\n\n")
            print(costs_table(host, web, server))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
