"""Benchmark of CNI calls and of packets between pods, compared with Debian sid's bridge and ptp with host-local.

Goals: ADD is no slower than bridge's in the median and when 64 come at once, and its p99 is at most twice bridge's. The
median DEL takes at most as long as both. No ADD of a burst fails, and the agent answers other requests meanwhile. The
executable has at most 64 KiB. Throughput and transactions between pods of one host reach those of ptp. All plugins are
measured in turns, in one run on one machine of the lab, with their state in memory.

`make bench`, or `python tests/bench/cni.py [PODS [BURSTS]]` as root in the project's environment.
"""

import json
import statistics
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Self

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tabulate import tabulate

from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.throughput import ratio
from tests.toolkit.debian_packages import unpacked
from tests.toolkit.lab import BIN, CNI_CONFIG, CNI_PLUGIN, PROJECT, Machine, running, wait_until
from weavemesh.api.agent_process import SOCKET_NAME
from weavemesh.api.client import ApiClient
from weavemesh.api.requests import READY
from weavemesh.credentials.cluster_secret import ClusterSecret

PODS, BURSTS, AT_ONCE = 100, 3, 64
PACKET_ROUNDS, BULK_S, ECHO_S = 20, 1, 0.5
OURS, BRIDGE, PTP = "weavemesh", "bridge + host-local", "ptp + host-local"
KIB = 1024
LATE_MAX_MS = 1000.0
"""A neighbour in the mesh suspects a failure if a heartbeat is about this late."""
REQUEST_INTERVAL_S = 0.01
MTU = 1420
"""Of our pods on this machine. All plugins are compared with packets of the same size."""

ECHO = """
import socket, sys, time
if sys.argv[1] == "serve":
    listener = socket.create_server((sys.argv[2], 7000))
    print("listening", flush=True)
    while True:
        connection, _ = listener.accept()
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := connection.recv(64):
            connection.sendall(data)
connection = socket.create_connection((sys.argv[2], 7000))
connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
count, end = 0, time.monotonic() + float(sys.argv[3])
while time.monotonic() < end:
    connection.sendall(b"x")
    connection.recv(64)
    count += 1
print(count / float(sys.argv[3]))
"""


@dataclass(frozen=True)
class Subject:
    """A plugin with its configuration."""

    name: str
    executable: str
    config: dict[str, object]


@cache
def plugins() -> Path:
    """Return the directory of the standard plugins. They run with the host's C library, as on a node."""
    return unpacked("containernetworking-plugins", "sid") / "usr/lib/cni"


def subjects() -> list[Subject]:
    def of(kind: str, subnet: str, **more: object) -> dict[str, object]:
        ipam = {"type": "host-local", "subnet": subnet}
        return {"cniVersion": "1.0.0", "name": kind, "type": kind, "ipam": ipam, **more}

    return [
        Subject(OURS, str(CNI_PLUGIN), dict(CNI_CONFIG)),
        Subject(BRIDGE, str(plugins() / "bridge"), of("bridge", "10.99.0.0/16", bridge="wmbr0", isGateway=True)),
        Subject(PTP, str(plugins() / "ptp"), of("ptp", "10.98.0.0/16", mtu=MTU)),
    ]


class ResponseTimer:
    """Sends simple requests to an agent during the block. `worst_ms` is the longest response time."""

    def __init__(self, machine: Machine) -> None:
        self.worst_ms = 0.0
        self._client = ApiClient(Path(f"/proc/{machine.init_pid}/root/run/weavemesh") / SOCKET_NAME)
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._measure)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def _measure(self) -> None:
        while not self._ended.wait(REQUEST_INTERVAL_S):
            began = time.perf_counter()
            self._client.ask(READY)
            self.worst_ms = max(self.worst_ms, (time.perf_counter() - began) * 1000)


def measure_calls(machine: Machine, pods: int, bursts: int) -> dict[str, Any]:
    machine.run("mkdir", "-p", "/run/bench")
    plan = {
        "subjects": [
            {"name": one.name, "executable": one.executable, "config": json.dumps(one.config)} for one in subjects()
        ],
        "pods": pods,
        "at_once": AT_ONCE,
        "bursts": bursts,
    }
    program = f"cd {PROJECT} && exec {BIN}/python -m tests.bench.cni_caller /run/bench"
    done = machine.run("sh", "-c", program, stdin=json.dumps(plan), timeout_s=900)
    found: dict[str, Any] = json.loads(done.stdout)
    return found


def measure_packets(machine: Machine) -> dict[str, tuple[list[float], list[float]]]:
    """Mbit/s and transactions per second between two pods of each plugin, measured in turns."""
    pairs = {one.name: _pair(machine, one) for one in subjects() if one.name != BRIDGE}
    found: dict[str, tuple[list[float], list[float]]] = {name: ([], []) for name in pairs}
    for _ in range(PACKET_ROUNDS):
        for name, (client, server, address) in pairs.items():
            inside = ["nsenter", f"--net=/run/netns/{client}", "--"]
            serve = ["nsenter", f"--net=/run/netns/{server}", "--"]
            with running(machine.start(*serve, "iperf3", "-s", "-1")):
                report = wait_until(
                    lambda: _iperf(machine, inside, address),  # noqa: B023 - called before the next round
                    seconds=30,
                    what="iperf3",
                )
            found[name][0].append(report)
            echo = machine.start(*serve, str(BIN / "python"), "-c", ECHO, "serve", address, stdout=subprocess.PIPE)
            with running(echo):
                assert echo.stdout is not None and echo.stdout.readline() == "listening\n"
                counted = machine.run(*inside, str(BIN / "python"), "-c", ECHO, "ask", address, str(ECHO_S))
                echo.stdout.close()
            found[name][1].append(float(counted.stdout))
    return found


def _iperf(machine: Machine, inside: list[str], address: str) -> float:
    """Mbit/s; 0 if the server does not listen yet."""
    done = machine.run(*inside, "iperf3", "-J", "-c", address, "-t", str(BULK_S), check=False)
    if done.returncode != 0:
        return 0.0
    end = json.loads(done.stdout)["end"]
    return float(end["sum_received"]["bits_per_second"]) / 1e6 if "sum_received" in end else 0.0


def _pair(machine: Machine, subject: Subject) -> tuple[str, str, str]:
    """Create two pods with a plugin. Return their names and the address of the second one."""
    names, address = [], ""
    for letter in "ab":
        name = f"wmt{subject.config['name']}{letter}"
        machine.ip("netns", "add", name)
        environment = {
            "CNI_COMMAND": "ADD", "CNI_CONTAINERID": name, "CNI_NETNS": f"/run/netns/{name}", "CNI_IFNAME": "eth0",
            "CNI_PATH": str(plugins()),
        }  # fmt: skip
        result = machine.run(subject.executable, stdin=json.dumps(subject.config), env=environment)
        address = json.loads(result.stdout)["ips"][0]["address"].partition("/")[0]
        names.append(name)
    machine.run("nsenter", f"--net=/run/netns/{names[0]}", "--", "ping", "-c1", "-W2", address)
    return names[0], names[1], address


def _summary(values: list[float]) -> tuple[float, float, float]:
    return min(values), statistics.median(values), quantile(values, 0.99)


def quantile(values: list[float], share: float) -> float:
    return sorted(values)[min(len(values) - 1, int(len(values) * share))]


def print_call_times(found: dict[str, Any]) -> list[tuple[str, bool]]:
    """Print the table. Return the goals, and whether each was reached."""
    rows = []
    for name, one in found.items():
        bursts = [elapsed for elapsed, _ in one["burst"]]
        calls = [value for verb in ("add", "del") for value in _summary(one[verb])]
        rows.append([name, *calls, statistics.median(bursts), sum(failed for _, failed in one["burst"])])
    headers = ["ms", "ADD min", "median", "p99", "DEL min", "median", "p99", f"{AT_ONCE} ADDs at once", "failed"]
    print(tabulate(rows, headers=headers, floatfmt=".2f"))
    ours, bridge, ptp = (found[name] for name in (OURS, BRIDGE, PTP))
    delete = statistics.median(ours["del"])
    add, tail = (quantile(ours["add"], share) / quantile(bridge["add"], share) for share in (0.5, 0.99))
    own_burst, their_burst = (statistics.median(ms for ms, _ in one["burst"]) for one in (ours, bridge))
    others = (bridge, ptp)
    size = CNI_PLUGIN.stat().st_size
    return [
        (f"median ADD {add:.2f} of bridge's ≤ 1", add <= 1),
        (f"p99 of ADD {tail:.2f} of bridge's ≤ 2", tail <= 2),
        ("median DEL ≤ both others", all(delete <= statistics.median(one["del"]) for one in others)),
        (f"{AT_ONCE} ADDs at once {own_burst / their_burst:.2f} of bridge's ≤ 1", own_burst <= their_burst),
        ("no ADD of a burst fails", not any(failed for _, failed in ours["burst"])),
        (f"the executable has {size} bytes ≤ 64 KiB", size <= 64 * KIB),
    ]


def print_packet_rates(found: dict[str, tuple[list[float], list[float]]]) -> list[tuple[str, bool]]:
    rows = [(name, statistics.median(mbit), statistics.median(per_s)) for name, (mbit, per_s) in found.items()]
    print(tabulate(rows, headers=["between pods on one host", "Mbit/s", "transactions/s"], floatfmt=".0f"))
    claims = []
    for what, ours, ptp in zip(("throughput", "transactions"), found[OURS], found[PTP], strict=True):
        median = statistics.median(one / other for one, other in zip(ours, ptp, strict=True))
        claims.append((f"{what} {ratio(ours, ptp)} of ptp's ≥ 1", median >= 1))
    return claims


def main(pods: int, bursts: int) -> int:
    with lab_keeping_logs() as lab:
        machine, switch = lab.machine("one"), lab.machine("switch")
        lab.wire(machine, "eth0=192.0.2.1/24", switch, "eth0=192.0.2.2/24")
        machine.write_file("/etc/weavemesh/secret", ClusterSecret.generate().text())
        machine.weavemesh("up")
        found = measure_calls(machine, pods, 0)
        with ResponseTimer(machine) as timer:  # not while single calls are measured: its requests would disturb them
            for name, one in measure_calls(machine, 0, bursts).items():
                found[name]["burst"] = one["burst"]
        claims = print_call_times(found)
        late = f"the agent answers within {timer.worst_ms:.0f} ms during bursts ≤ {LATE_MAX_MS:.0f} ms"
        claims.append((late, timer.worst_ms <= LATE_MAX_MS))
        print()
        claims += print_packet_rates(measure_packets(machine))
    print()
    for sentence, held in claims:
        print(f"{'reached' if held else 'MISSED'}: {sentence}")
    return 0 if all(held for _, held in claims) else 1


if __name__ == "__main__":
    given = [int(word) for word in sys.argv[1:]]
    sys.exit(main(given[0] if given else PODS, given[1] if len(given) > 1 else BURSTS))
