"""Measures for how long a firewall reload suspends a policy.

Usage: python -m tests.bench.firewall_reload [RELOADS], as root.

A container that the policy denies sends a datagram with the time every 0.5 ms. The gap of a reload is the span of the
times in those that arrive. The second file flushes only its own table, as the manual advises.
"""

import socket
import statistics
import struct
import sys
import threading
import time
from contextlib import suppress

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
SETTLE_S = 2
TIME = struct.Struct("d")


def gap_ms(host, server, text):
    host.nft(text)
    times = []
    deadline = time.monotonic() + SETTLE_S
    while time.monotonic() < deadline:
        with suppress(TimeoutError):
            times += TIME.unpack(server.recv(TIME.size))
    return 1000 * (max(times) - min(times) + INTERVAL_S) if times else 0


def keep_sending(client, address, is_over):
    while not is_over.wait(INTERVAL_S):
        client.sendto(TIME.pack(time.monotonic()), address)


def main(reloads=30):
    with Lab() as lab:
        (host,) = lab.lan("host")
        share_secret(host)
        host.weavemesh("up")
        stream, is_over = PolicyStream(host), threading.Event()
        address = stream.addresses[0], PORT
        client, server = (pod.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) for pod in (stream.guest, stream.db))
        with client, server:
            server.bind(address)
            server.settimeout(0.1)
            sender = threading.Thread(target=keep_sending, args=(client, address, is_over))
            sender.start()
            try:
                gaps = {name: [gap_ms(host, server, text) for _ in range(reloads)] for name, text in FILES.items()}
            finally:
                is_over.set()
                sender.join()
    rows = [(name, statistics.median(values), max(values)) for name, values in gaps.items()]
    print(tabulate(rows, headers=("the file uses", "median gap, ms", "longest gap, ms"), floatfmt=".0f"))


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
