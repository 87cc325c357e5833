"""Measures the agent's DNS server beside Debian sid's dnsmasq: python -m tests.bench.dns_queries [--rate 120].

A container runs `dnsperf -q 20` against each in turn. The figures are the medians of the rounds. Then it sends 20,000
queries a second, and finally floods the agent while a neighbour and the agent's API are timed.

A flood lets a server answer many queries each time it wakes up. `--rate` measures only the CPU time per query, at a
rate so low that each query wakes the server. What the server uses while idle is subtracted. At 120 a second, each of
the 240 names is repeated after 2 s.
"""

import argparse
import re
import sys
import time
from contextlib import ExitStack
from functools import partial
from statistics import median
from uuid import uuid4

from tabulate import tabulate

from tests.bench.agent_logs import lab_keeping_logs
from tests.toolkit.agent import file_of
from tests.toolkit.debian_packages import command_of
from tests.toolkit.lab import running
from tests.toolkit.login import install
from weavemesh.api.requests import READY

SERVER, RESOLVER, DNSMASQ_PORT = "169.254.1.1", "192.0.2.2", 5353
ROUNDS, ROUND_S, RATE = 3, 2, 20_000
NAMES = {
    "mesh name": ["web.mesh.internal"],
    "cached": ["www.example.com"],
    "cached, 240 names in turn": [f"c{number}.example.com" for number in range(240)],
    "forwarded": [f"n{number}.example.com" for number in range(20_000)],
    "three replicas": ["db.mesh.internal"],
    "cached, under a domain policy": ["www.example.com"],
}
DNSMASQ_OPTIONS = ("-k", "-C/dev/null", "-R", "-h", "-uroot", "--pid-file=/run/wm-dnsmasq.pid")
FLOOD = f"""
import socket
from dns.message import make_query
client, wire = socket.socket(type=socket.SOCK_DGRAM), make_query("web.mesh.internal", "A").to_wire()
while True:
    client.sendto(wire, ("{SERVER}", 53))
"""


def dnsperf(client, *options, names):
    """Return the answered and the lost queries, and the mean and the longest latency in milliseconds."""
    client.machine.write_file("/run/wm-names", "".join(f"{name} A\n" for name in names))
    output = client.run("dnsperf", "-s", SERVER, "-d/run/wm-names", "-t2", *options).stdout
    found = re.search(r"completed: +(\d+).*lost: +(\d+).*?Latency \(s\): +(\S+).*?max ([\d.]+)", output, re.DOTALL)
    return int(found[1]), int(found[2]), 1000 * float(found[3]), 1000 * float(found[4])


def used_ns(machine, pid):
    tasks = file_of(machine, f"/proc/{pid}/task").iterdir()
    return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks)


def measure_flood(client, pid, port, names):
    """Return the server's CPU time for a query in microseconds, and its answers per second."""
    before = used_ns(client.machine, pid)
    answered, *_ = dnsperf(client, f"-p{port}", "-q20", f"-l{ROUND_S}", names=names)
    return (used_ns(client.machine, pid) - before) / answered / 1000, answered / ROUND_S


def measure_at_rate(client, pid, port, names, *, rate):
    """Like `measure_flood`, at `rate` queries a second, and without the CPU time of an equally long idle period."""
    # A round asks for only a few of the forwarded names. With the same names, the next round would hit the cache.
    if names is NAMES["forwarded"]:
        names = [f"{uuid4().hex[:8]}.{name}" for name in names]
    else:
        dnsperf(client, f"-p{port}", f"-Q{rate}", "-n1", names=names)
    before, began = used_ns(client.machine, pid), time.monotonic()
    answered, *_ = dnsperf(client, f"-p{port}", f"-Q{rate}", f"-l{ROUND_S}", names=names)
    after = used_ns(client.machine, pid)
    time.sleep(time.monotonic() - began)
    idle_ns = used_ns(client.machine, pid) - after
    return (after - before - idle_ns) / answered / 1000, answered / ROUND_S


def api_delays_ms(host):
    for _ in range(500):
        began = time.monotonic()
        host.agent.ask(READY)
        yield 1000 * (time.monotonic() - began)
        time.sleep(0.01)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=int, help="queries a second, instead of a flood")
    rate = parser.parse_args().rate
    measure = partial(measure_at_rate, rate=rate) if rate else measure_flood
    command = (*command_of("usr/sbin/dnsmasq", package="dnsmasq-base", suite="sid"), *DNSMASQ_OPTIONS)
    with lab_keeping_logs() as lab, ExitStack() as stack:
        host, router = lab.lan("host", "router")
        install({host: "192.0.2.1"}, resolver=RESOLVER)
        stack.enter_context(running(router.start(*command, "-T300", "-A/example.com/192.0.2.80")))
        records = [f"--host-record={name}.mesh.internal,10.0.0.{n}" for n, name in enumerate(["web", *["db"] * 3], 1)]
        stack.enter_context(running(host.start(*command, f"-p{DNSMASQ_PORT}", f"-S{RESOLVER}", "-c1000", *records)))
        host.weavemesh("up", "--init")
        host.apply_policy('policies: {pay: {for: app=pay, out: [{to: "domain:*.example.com"}]}}')
        containers = [host.add_container(name) for name in ("web", "pay", "noisy")]
        for _, addresses in containers:
            host.weavemesh("dns", "add", "db", addresses[0])
        web, pay, noisy = (container for container, _ in containers)
        agent, dnsmasq = host.status()["agent"]["pid"], int(file_of(host, "/run/wm-dnsmasq.pid").read_text())
        rows = []
        for kind, names in NAMES.items():
            ours = pay if "policy" in kind else web
            rounds = [
                (*measure(ours, agent, 53, names), *measure(web, dnsmasq, DNSMASQ_PORT, names)) for _ in range(ROUNDS)
            ]
            figures = [*map(median, zip(*rounds, strict=True))]
            rows.append((kind, *figures, figures[0] / figures[2]))
        print(tabulate(rows, headers=("", "µs", "per s", "dnsmasq: µs", "per s", "CPU ratio"), floatfmt=".1f"))
        if rate:
            return
        summary, names = "{} answered, {} lost; {:.1f} ms on average, at most {:.1f} ms".format, NAMES["mesh name"]
        print(
            f"{RATE} a second for 10 s:", summary(*dnsperf(web, f"-Q{RATE}", "-q5000", "-b4096", "-l10", names=names))
        )
        with running(noisy.start(sys.executable, "-c", FLOOD)):
            print("a neighbour of a flood:", summary(*dnsperf(web, "-Q200", "-l10", names=names)))
            delays = [*api_delays_ms(host)]
        print(f"the agent's API beside it: {median(delays):.1f} ms in the median, at most {max(delays):.1f} ms")


if __name__ == "__main__":
    main()
