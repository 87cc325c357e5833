"""Measures the agent's DNS server beside dnsmasq: python -m tests.bench.dns_queries.

A container runs `dnsperf -q 20` against each in turn. The figures are the medians of the rounds. Then it sends 20,000
queries a second, and finally floods the agent while a neighbour and the agent's API are timed.
"""

import re
import sys
import time
from contextlib import ExitStack
from statistics import median

from tabulate import tabulate

from tests.bench.agent_logs import lab_keeping_logs
from tests.toolkit.agent import file_of
from tests.toolkit.lab import running
from tests.toolkit.login import install
from weavemesh.api.requests import READY

SERVER, RESOLVER, DNSMASQ_PORT = "169.254.1.1", "192.0.2.2", 5353
ROUNDS, ROUND_S, RATE = 3, 2, 20_000
NAMES = {
    "mesh name": ["web.mesh.internal"],
    "cached": ["www.example.com"],
    "forwarded": [f"n{number}.example.com" for number in range(20_000)],
    "three replicas": ["db.mesh.internal"],
    "cached, under a domain policy": ["www.example.com"],
}
DNSMASQ = ("dnsmasq", "-k", "-C/dev/null", "-R", "-h", "-uroot", "--pid-file=/run/wm-dnsmasq.pid")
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


def measure(client, pid, port, names):
    """Return the server's CPU time for a query in microseconds, and its answers per second."""

    def used_ns():
        tasks = file_of(client.machine, f"/proc/{pid}/task").iterdir()
        return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks)

    before = used_ns()
    answered, *_ = dnsperf(client, f"-p{port}", "-q20", f"-l{ROUND_S}", names=names)
    return (used_ns() - before) / answered / 1000, answered / ROUND_S


def api_delays_ms(host):
    for _ in range(500):
        began = time.monotonic()
        host.agent.ask(READY)
        yield 1000 * (time.monotonic() - began)
        time.sleep(0.01)


def main():
    with lab_keeping_logs() as lab, ExitStack() as stack:
        host, router = lab.lan("host", "router")
        install({host: "192.0.2.1"}, resolver=RESOLVER)
        stack.enter_context(running(router.start(*DNSMASQ, "-T300", "-A/example.com/192.0.2.80")))
        records = [f"--host-record={name}.mesh.internal,10.0.0.{n}" for n, name in enumerate(["web", *["db"] * 3], 1)]
        stack.enter_context(running(host.start(*DNSMASQ, f"-p{DNSMASQ_PORT}", f"-S{RESOLVER}", "-c1000", *records)))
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
