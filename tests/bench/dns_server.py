"""Measures the DNS server of a real agent: answers a second, their cost, and how much they delay the agent.

The delay is that of a request to the local API, which the same event loop answers as all gossip.
"""

import os
import socket
import statistics
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

from dns.message import make_query

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.bench.agent_logs import lab_keeping_logs
from tests.toolkit.agent import SECRET_FILE
from tests.toolkit.lab import Machine, resident_mib
from weavemesh.api.requests import READY
from weavemesh.credentials.cluster_secret import ClusterSecret

SERVER = ("169.254.1.1", 53)
SECONDS = 5
RATES = (0, 1000, 20000)
"""Questions a second."""


def ask(rate: int) -> int:
    """Ask for some seconds at this rate. Returns the number of answers."""
    wire = make_query("one.mesh.internal", "A", use_edns=0).to_wire()
    answers = 0
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.setblocking(False)
        client.connect(SERVER)
        begin, sent = time.monotonic(), 0
        while (elapsed := time.monotonic() - begin) < SECONDS:
            for _ in range(int(elapsed * rate) - sent):
                client.send(wire)
                sent += 1
            time.sleep(0.002)
            try:
                while client.recv(512):
                    answers += 1
            except BlockingIOError:
                pass
    return answers


def delays(machine: Machine, until: Callable[[], bool]) -> list[float]:
    """How long requests to the local API take, in ms."""
    client = machine.agent
    found = []
    while not until():
        begin = time.monotonic()
        client.ask(READY)
        found.append((time.monotonic() - begin) * 1000)
        time.sleep(0.02)
    return found


def processor_s(machine: Machine) -> float:
    """Processor time that the agent has used."""
    pid = machine.status()["agent"]["pid"]
    fields = machine.run("cat", f"/proc/{pid}/stat").stdout.rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def main() -> None:
    """Print a line for each rate."""
    with lab_keeping_logs() as lab:
        machine = lab.machine("one")
        machine.write_file(SECRET_FILE, ClusterSecret.generate().text())
        machine.weavemesh("up")
        for rate in RATES:
            before, answers = processor_s(machine), [0]
            asking = threading.Thread(target=lambda: answers.append(machine.call(lambda: ask(rate))))  # noqa: B023
            asking.start()
            found = delays(machine, lambda: not asking.is_alive())  # noqa: B023
            used = (processor_s(machine) - before) / SECONDS
            slow = statistics.quantiles(found, n=100)[98]
            print(
                f"{rate:6} questions/s: {answers[-1] / SECONDS:5.0f} answers/s, {used:4.0%} of a core, "
                f"delay of the agent {statistics.median(found):.1f} ms, 99 % below {slow:.1f} ms"
            )
        status = machine.status()
        print(f"dropped {status['dns']['dropped']}, {resident_mib(machine, [status['agent']['pid']]):.0f} MiB")


if __name__ == "__main__":
    main()
