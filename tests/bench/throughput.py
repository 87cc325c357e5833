"""Benchmark of traffic between pods on two hosts, compared with a manual setup and with the bare tunnel.

Goals for throughput and packet rate: at least 0.97 of the manual setup, and at least 0.90 of the bare tunnel. All three
run at the same time on the same two machines, each with a permanent TCP connection and UDP socket. They are measured in
turns of a tenth of a second, because the speed of a busy machine changes from second to second. The result is the
median of the ratios of neighbouring turns, with its confidence interval.

`make bench`, or `python tests/bench/throughput.py [ROUNDS [SECONDS]]` as root in the project's environment.
"""

import math
import os
import socket
import statistics
import subprocess
import sys
import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from tests.toolkit.agent import start_mesh

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tabulate import tabulate

from tests.bench.agent_logs import lab_keeping_logs
from tests.toolkit.lab import Machine, wait_until
from weavemesh.linux.netns import call_in

ROUNDS, SECONDS = 150, 0.1
MTU = 1420
BY_HAND_PORT, PORT = 51820, 5201
SMALL_BYTES = 64
CHUNK_BYTES, TAKE_BYTES = 1 << 17, 1 << 18
DRAIN_S = 0.02
"""Wait so long for packets under way after the last one."""
HOST_MAC, POD_MAC = "ee:ee:ee:ee:ee:ee", "02:00:00:00:00:01"


@dataclass
class Connection:
    """A source, a destination, and the results between them."""

    name: str
    source: int
    """File descriptor of its network namespace."""
    destination: int
    address: str
    mbit_s: list[float] = field(default_factory=list)
    packets_s: list[float] = field(default_factory=list)


class TcpStream:
    """A TCP connection. A thread receives the data."""

    def __init__(self, connection: Connection) -> None:
        with call_in(connection.destination, lambda: socket.create_server(("0.0.0.0", PORT))) as server:
            self._out = call_in(
                connection.source, lambda: socket.create_connection((connection.address, PORT), timeout=30)
            )
            self._in, _ = server.accept()
        self._taken = 0
        self._wanted = math.inf
        self._complete = threading.Event()
        threading.Thread(target=self._take, daemon=True).start()

    def mbit_s(self, seconds: float) -> float:
        """Throughput of one turn: from the first byte sent to the last one received."""
        self._complete.clear()
        sent, chunk = 0, bytes(CHUNK_BYTES)
        before, began = self._taken, time.perf_counter()
        while time.perf_counter() - began < seconds:
            self._out.sendall(chunk)
            sent += len(chunk)
        self._wanted = before + sent
        if self._taken < self._wanted:
            self._complete.wait()
        self._wanted = math.inf
        return sent * 8 / 1e6 / (time.perf_counter() - began)

    def _take(self) -> None:
        buffer = bytearray(TAKE_BYTES)
        while count := self._in.recv_into(buffer):
            self._taken += count
            if self._taken >= self._wanted:
                self._complete.set()


class SmallPackets:
    """Small UDP packets, sent as fast as possible."""

    def __init__(self, connection: Connection) -> None:
        self._in = call_in(connection.destination, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        self._in.bind(("0.0.0.0", PORT))
        self._out = call_in(connection.source, lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        self._out.connect((connection.address, PORT))
        self._taken = 0
        threading.Thread(target=self._take, daemon=True).start()

    def packets_s(self, seconds: float) -> float:
        """Packets per second of one turn that have arrived."""
        before, began, packet = self._taken, time.perf_counter(), bytes(SMALL_BYTES)
        while time.perf_counter() - began < seconds:
            with suppress(OSError):
                self._out.send(packet)
        took = time.perf_counter() - began
        seen = -1
        while seen != (seen := self._taken):
            time.sleep(DRAIN_S)
        return (self._taken - before) / took

    def _take(self) -> None:
        buffer = bytearray(SMALL_BYTES)
        while self._in.recv_into(buffer):
            self._taken += 1


def namespace_of(machine: Machine, pod: str | None = None) -> int:
    """File descriptor of the network namespace of a machine, or of a pod on it."""
    folder = f"/proc/{machine.init_pid}"
    return os.open(f"{folder}/root/run/netns/{pod}" if pod else f"{folder}/ns/net", os.O_RDONLY | os.O_CLOEXEC)


def run(command: list[str], stdin: str = "") -> str:
    return subprocess.run(command, input=stdin, capture_output=True, text=True, check=True).stdout


def set_up_by_hand(machines: tuple[Machine, Machine]) -> tuple[Connection, Connection]:
    """WireGuard, veth pairs, static routes and neighbour entries, set up by commands. Return the connection between the
    hosts, and that between the pods.
    """
    keys = [run(machine.command("wg", "genkey")).strip() for machine in machines]
    public = [run(["wg", "pubkey"], stdin=key).strip() for key in keys]
    for number, machine in enumerate(machines):
        other = 1 - number
        # In its own session, like any service: the scheduler shares the processors between sessions (sched_autogroup),
        # so a wireguard-go in our session would get another share than that of the agent.
        if machine.run("ip", "link", "add", "wmh0", "type", "wireguard", check=False).returncode != 0:
            machine.run("sh", "-c", "LOG_LEVEL=error exec setsid --wait wireguard-go wmh0 >/dev/null 2>&1")
        config = (
            f"[Interface]\nPrivateKey={keys[number]}\nListenPort={BY_HAND_PORT}\n"
            f"[Peer]\nPublicKey={public[other]}\nEndpoint=192.0.2.{other + 1}:{BY_HAND_PORT}\n"
            f"AllowedIPs=172.30.{other}.0/24\n"
        )
        machine.run("sh", "-c", "wg setconf wmh0 /dev/stdin", stdin=config)
        machine.ip("address", "add", f"172.30.{number}.1/32", "dev", "wmh0")
        machine.ip("link", "set", "wmh0", "mtu", str(MTU), "up")
        machine.ip("route", "add", f"172.30.{other}.0/24", "dev", "wmh0", "src", f"172.30.{number}.1")
        add_pod_by_hand(machine, f"172.30.{number}.2")
    one, other_machine = machines
    hosts = Connection("bare tunnel, host to host", namespace_of(one), namespace_of(other_machine), "172.30.1.1")
    pods = Connection(
        "pods, manual setup", namespace_of(one, "hand"), namespace_of(other_machine, "hand"), "172.30.1.2"
    )
    return hosts, pods


def add_pod_by_hand(machine: Machine, address: str) -> None:
    """A pod with a /32 address, a link-local gateway and permanent neighbour entries."""
    machine.ip("netns", "add", "hand")
    machine.ip("link", "add", "wmhand", "type", "veth", "peer", "name", "eth0", "netns", "hand")
    for arguments in (
        ("link", "set", "wmhand", "address", HOST_MAC, "mtu", str(MTU), "up"),
        ("-n", "hand", "link", "set", "eth0", "address", POD_MAC, "mtu", str(MTU), "up"),
        ("-n", "hand", "address", "add", f"{address}/32", "dev", "eth0"),
        ("-n", "hand", "route", "add", "169.254.1.1", "dev", "eth0", "scope", "link"),
        ("-n", "hand", "route", "add", "default", "via", "169.254.1.1", "dev", "eth0"),
        ("-n", "hand", "neigh", "add", "169.254.1.1", "lladdr", HOST_MAC, "dev", "eth0", "nud", "permanent"),
        ("neigh", "add", address, "lladdr", POD_MAC, "dev", "wmhand", "nud", "permanent"),
        ("route", "add", f"{address}/32", "dev", "wmhand"),
    ):
        machine.ip(*arguments)


def set_up_weavemesh(machines: tuple[Machine, Machine]) -> Connection:
    """Two commands, and pods through the CNI executable."""
    one, other = machines
    one.weavemesh("secret", "--write")
    other.write_file("/etc/weavemesh/secret", one.run("cat", "/etc/weavemesh/secret").stdout)
    start_mesh(one, other)
    source, destination = one.add_pod("ours"), other.add_pod("ours")
    address = str(destination.ipv4)
    wait_until(lambda: source.answers(address), seconds=15, what="the first answer")
    return Connection(
        "pods by weavemesh", namespace_of(one, source.name), namespace_of(other, destination.name), address
    )


def throughput(connection: Connection) -> list[float]:
    return connection.mbit_s


def packet_rate(connection: Connection) -> list[float]:
    return connection.packets_s


def row(connection: Connection, hand: Connection, bare: Connection) -> list[str]:
    """Median, spread, and the ratios to the references."""
    cells = [connection.name]
    for of in (throughput, packet_rate):
        values = of(connection)
        low, *_, high = statistics.quantiles(values, n=10)
        cells += [f"{statistics.median(values):,.0f}", f"{low:,.0f} to {high:,.0f}"]
        cells += ["" if connection is reference else ratio(values, of(reference)) for reference in (hand, bare)]
    return cells


def ratio(values: list[float], references: list[float]) -> str:
    """The median of the ratios of all rounds, and its 95 % confidence interval."""
    ratios = sorted(mine / theirs for mine, theirs in zip(values, references, strict=True))
    middle, reach = len(ratios) / 2, 0.98 * math.sqrt(len(ratios))
    low, high = ratios[max(0, math.floor(middle - reach))], ratios[min(len(ratios) - 1, math.ceil(middle + reach))]
    return f"{statistics.median(ratios):.3f} ({low:.2f} to {high:.2f})"


def compare(connection: Connection, reference: Connection) -> str:
    """The `ratio` of their TCP throughputs, measured in turns."""
    streams = TcpStream(connection), TcpStream(reference)
    rounds = [[stream.mbit_s(SECONDS) for stream in streams] for _ in range(ROUNDS)]
    return ratio(*zip(*rounds, strict=True))


def main() -> None:
    """Print the table."""
    rounds = int(sys.argv[1]) if len(sys.argv) > 1 else ROUNDS
    seconds = float(sys.argv[2]) if len(sys.argv) > 2 else SECONDS
    with lab_keeping_logs() as lab:
        machines = lab.machine("one", forwarding=True), lab.machine("other", forwarding=True)
        lab.wire(machines[0], "eth0=192.0.2.1/24", machines[1], "eth0=192.0.2.2/24")
        ours = set_up_weavemesh(machines)
        bare, hand = set_up_by_hand(machines)
        connections = [
            (connection, TcpStream(connection), SmallPackets(connection)) for connection in (bare, hand, ours)
        ]
        for number in range(rounds):
            order = connections[number % 3 :] + connections[: number % 3]  # each one is first equally often
            for connection, bulk, _ in order:
                connection.mbit_s.append(bulk.mbit_s(seconds))
            for connection, _, small in order:
                connection.packets_s.append(small.packets_s(seconds))
    half = ["10 to 90 %", "of manual", "of bare"]
    headers = ["connection", "Mbit/s", *half, f"packets/s ({SMALL_BYTES} B)", *half]
    print(
        tabulate(
            [row(connection, hand, bare) for connection, _, _ in connections], headers=headers, disable_numparse=True
        )
    )


if __name__ == "__main__":
    main()
