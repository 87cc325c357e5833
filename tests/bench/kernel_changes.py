"""Counts packets that are lost while a kernel WireGuard device changes, at a thousand packets a second.

Usage: python -m tests.vm run -m 768 -- .venv/bin/python tests/bench/kernel_changes.py [ROUNDS [BUFFER_BYTES]]
       (or as root, without a guest, on a machine whose kernel has WireGuard)

First, 100 allowed IPs move between two peers and back. Meanwhile, pings go to both peers, and numbered datagrams to an
address that moves and that both peers have. Each datagram must arrive at one of them. Pings to that address would not
do: the peer that has just lost it may answer, and WireGuard rightly drops that answer.

Then two agents rotate their keys in turns, while pods ping each other. This program sends its own pings: ping(8)
reaches only 300 a second in a guest, because its clock ticks slowly.

Counters of the kernel tell why packets were lost: the buffer of the receiving socket was full (BUFFER_BYTES; 0 for the
default), or a tunnel device refused or dropped them.
"""

import json
import os
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from pathlib import Path

from tabulate import tabulate

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.bench.agent_logs import lab_keeping_logs
from tests.toolkit.lab import Lab, Machine, NetworkNamespace, wait_until
from tests.toolkit.tunnel import tunnel_hosts
from weavemesh.credentials.cluster_secret import ClusterSecret

ROUNDS = 10
PER_SECOND = 1000
MOVED_NETWORKS = 100
PORT = 9000
BUFFER_BYTES = 16 << 20
"""Large, because the receivers share a processor with the sender."""
SETTLE_S = 3.0
"""Time for packets under way to arrive."""
MOVED_ADDRESS = "10.40.0.1"
_SO_RCVBUFFORCE, _SO_RXQ_OVFL = 33, 40
_ECHO_REQUEST, _ECHO_REPLY = 8, 0
_ICMP = struct.Struct("!BBHHHQ")
HEADERS = ["change, and packets sent meanwhile", "sent", "per second", "lost", "by a full socket", "by a device"]


class Receiver:
    """Receives numbered packets from a socket until `end`."""

    def __init__(self, sock: socket.socket, number_in: Callable[[bytes], int | None]) -> None:
        self.received: set[int] = set()
        self.dropped = 0
        self._sock = sock
        self._number_in = number_in
        self._done = False
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def end(self) -> None:
        self._done = True
        self._thread.join()
        self._sock.close()

    def _run(self) -> None:
        while not self._done:
            with suppress(TimeoutError):
                packet, ancillary, _, _ = self._sock.recvmsg(256, 64)
                for _, kind, content in ancillary:
                    if kind == _SO_RXQ_OVFL:
                        (self.dropped,) = struct.unpack("=I", content)
                number = self._number_in(packet)
                if number is not None:
                    self.received.add(number)


class Stream:
    """Sends numbered packets at PER_SECOND, and counts those that arrive."""

    def __init__(self, send: Callable[[int], None], receivers: Sequence[Receiver]) -> None:
        self.sent = 0
        self._took = 0.0
        self._send = send
        self._receivers = receivers
        self._ended = threading.Event()
        self._sender = threading.Thread(target=self._run)
        self._sender.start()

    def end(self) -> tuple[int, float, int, int]:
        """Stop, and wait for packets under way. Return the number sent, the rate, the number lost, and how many of
        these found a full buffer.
        """
        self._ended.set()
        self._sender.join()
        missing, deadline = self._missing(), time.monotonic() + SETTLE_S
        while missing and time.monotonic() < deadline:
            time.sleep(0.2)
            missing = self._missing()
        for receiver in self._receivers:
            receiver.end()
        return self.sent, self.sent / self._took, missing, sum(one.dropped for one in self._receivers)

    def _missing(self) -> int:
        return self.sent - len(set[int]().union(*(one.received for one in self._receivers)))

    def _run(self) -> None:
        began = time.monotonic()
        while not self._ended.is_set():
            with suppress(OSError):  # refused by the kernel: counts as lost
                self._send(self.sent)
            self.sent += 1
            time.sleep(max(0.0, began + self.sent / PER_SECOND - time.monotonic()))
        self._took = time.monotonic() - began


def prepare_receiver(sock: socket.socket) -> socket.socket:
    """Set the receive buffer of a socket, and let it count dropped packets."""
    if buffer_bytes:
        sock.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, buffer_bytes)
    sock.setsockopt(socket.SOL_SOCKET, _SO_RXQ_OVFL, 1)
    sock.settimeout(0.5)
    return sock


def ping(source: NetworkNamespace, addresses: Sequence[str]) -> Stream:
    """Send pings from a network namespace to these addresses in turns."""
    mark = next(_marks)
    sock = source.call(lambda: prepare_receiver(socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP)))

    def send(number: int) -> None:
        packet = _ICMP.pack(_ECHO_REQUEST, 0, 0, mark, number & 0xFFFF, number)
        packet = packet[:2] + checksum(packet) + packet[4:]
        sock.sendto(packet, (addresses[number % len(addresses)], 0))

    def number_in(packet: bytes) -> int | None:
        kind, _, _, whose, _, number = _ICMP.unpack_from(packet, 20)
        return number if (kind, whose) == (_ECHO_REPLY, mark) else None

    return Stream(send, [Receiver(sock, number_in)])


def checksum(packet: bytes) -> bytes:
    """The internet checksum (RFC 1071)."""
    total = sum(struct.unpack(f"!{len(packet) // 2}H", packet))
    total = (total & 0xFFFF) + (total >> 16)
    return struct.pack("!H", ~(total + (total >> 16)) & 0xFFFF)


def datagrams(source: NetworkNamespace, destinations: Sequence[NetworkNamespace]) -> Stream:
    """Send datagrams from a network namespace to MOVED_ADDRESS, which these destinations receive."""

    def listen() -> socket.socket:
        sock = prepare_receiver(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        sock.bind((MOVED_ADDRESS, PORT))
        return sock

    receivers = [Receiver(one.call(listen), lambda packet: int.from_bytes(packet, "big")) for one in destinations]
    sender = source.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM))

    def send(number: int) -> None:
        sender.sendto(number.to_bytes(8, "big"), (MOVED_ADDRESS, PORT))

    return Stream(send, receivers)


@dataclass(frozen=True)
class Devices:
    """Errors and dropped packets, as counted by the tunnel devices."""

    links: Sequence[Callable[[], str]]
    """Each function returns the output of `ip -s -j link` for one device."""

    def total(self) -> int:
        found = 0
        for show in self.links:
            for half in json.loads(show())[0]["stats64"].values():
                found += half["errors"] + half["dropped"]
        return found


def move_allowed_ips(rounds: int) -> list[list[object]]:
    """Move 100 allowed IPs between two peers and back."""
    with Lab() as lab, tunnel_hosts(lab.lan("one", "two", "three"), "kernel") as hosts:
        one, two, other = hosts
        for host in (two, other):
            host.join(one)
            host.run("ip", "address", "add", f"{MOVED_ADDRESS}/32", "dev", "lo")
        moving = " ".join(f"10.40.{number}.0/24" for number in range(MOVED_NETWORKS))
        there = one.plan({two: f"10.34.0.0/24 {moving}", other: "10.35.0.0/24"})
        elsewhere = one.plan({two: "10.34.0.0/24", other: f"10.35.0.0/24 {moving}"})
        one.apply(there)
        if not (one.answers("10.34.0.1") and one.answers("10.35.0.1")):
            raise SystemExit("the tunnels do not answer")
        devices = Devices([partial(host.ip, "-s", "-j", "link", "show", host.interface) for host in hosts])
        before = devices.total()
        pings = ping(one, ("10.34.0.1", "10.35.0.1"))
        stream = datagrams(one, (two, other))
        time.sleep(0.5)
        for _ in range(rounds):
            for desired in (elsewhere, there):
                report = one.apply(desired)
                if report.problems or len(report.actions) != 1:
                    raise SystemExit(f"not one action: {report}")
                time.sleep(0.1)
        what = f"{MOVED_NETWORKS} allowed IPs moved {2 * rounds} times"
        ended = stream.end(), pings.end()
        return [
            [f"{what}: pings to both peers", *ended[1], devices.total() - before],
            ["the same: datagrams to an address that moves", *ended[0], devices.total() - before],
        ]


def public_key(machine: Machine) -> str:
    """The public key of its WireGuard device."""
    return machine.run("wg", "show", "wm0", "public-key").stdout.strip()


def knows(machine: Machine, key: str) -> bool:
    """Whether its WireGuard device has a peer with this key."""
    return key in machine.run("wg", "show", "wm0", "peers").stdout


def rotate_keys(rounds: int) -> list[list[object]]:
    """Rotate the keys of two agents in turns."""
    with lab_keeping_logs() as lab:
        machines = lab.machine("one"), lab.machine("other")
        lab.wire(machines[0], "eth0=192.0.2.1/24", machines[1], "eth0=192.0.2.2/24")
        secret = ClusterSecret.generate().text()
        for machine in machines:
            machine.write_file("/etc/weavemesh/secret", secret)
        machines[0].weavemesh("up", "--datapath", "kernel")
        machines[1].weavemesh("up", "192.0.2.1", "--datapath", "kernel")
        source, destination = machines[0].add_pod("pod1"), machines[1].add_pod("pod1")
        wait_until(lambda: source.answers(str(destination.ipv4)), seconds=15, what="the first answer")
        devices = Devices([partial(machine.ip, "-s", "-j", "link", "show", "wm0") for machine in machines])
        before = devices.total()
        pings = ping(source, (str(destination.ipv4),))
        time.sleep(0.5)
        for number in range(rounds):
            machine, peer = machines[number % 2], machines[1 - number % 2]
            machine.weavemesh("rotate-key")
            key = public_key(machine)
            wait_until(partial(knows, peer, key), seconds=5, what="the news of a key")
            time.sleep(0.3)
        return [[f"{rounds} keys rotated in turns: pings between pods", *pings.end(), devices.total() - before]]


def main() -> None:
    """Print the table."""
    rounds = int(sys.argv[1]) if len(sys.argv) > 1 else ROUNDS
    print(tabulate([*move_allowed_ips(rounds), *rotate_keys(rounds)], headers=HEADERS, floatfmt=",.0f"))


_marks = count(os.getpid() & 0x7FFF)
buffer_bytes = int(sys.argv[2]) if len(sys.argv) > 2 else BUFFER_BYTES

if __name__ == "__main__":
    main()
