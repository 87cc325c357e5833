"""Measures look-ups of pods under a policy with domains, and of other pods: `python -m tests.bench.domains`.

The direct way is the same resolver at an address that the host does not name, so the agent sees none of its packets.
"""

import itertools
import os
import socket
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from tests.bench.agent_logs import lab_keeping_logs
from tests.toolkit import changing_dns as dns
from tests.toolkit.agent import file_of, share_secret
from tests.toolkit.lab import PROJECT, Machine, Pod, running, wait_until

RESOLVER, DIRECT = "192.0.2.2", "192.0.2.99"
POLICY = f'policies: {{pay: {{for: app=pay, out: [{{to: "domain:*.example.com"}}, {{to: {DIRECT}/32}}]}}}}'
FIRST_CONNECTIONS = 10_000
TURNS = 500
SECONDS = 5
_numbers = itertools.count(2)


def new_name() -> str:
    return f"{next(_numbers)}.example.com"


def known_name() -> str:
    return "1.example.com"


def denied_first_connections() -> int:
    answers = (dns.look_up(RESOLVER, new_name()) for _ in range(FIRST_CONNECTIONS))
    return sum(not dns.first_packet_passes(socket.inet_ntoa(answer[-4:])) for answer in answers)


def in_turns(name: Callable[[], str], *, tcp: bool) -> tuple[float, float]:
    """The median times of a look-up in ms: at the host's resolver, and the direct way."""
    times: dict[str, list[float]] = {RESOLVER: [], DIRECT: []}
    for _, server in itertools.product(range(TURNS), times):
        time.sleep(0.002)
        begin = time.perf_counter()
        dns.look_up(server, name(), tcp=tcp)
        times[server].append(1000 * (time.perf_counter() - begin))
    return statistics.median(times[RESOLVER]), statistics.median(times[DIRECT])


def lost_at(rate: int, name: Callable[[], str]) -> int:
    """Ask at this rate without waiting for answers, and repeat nothing. Returns how many answers do not come."""
    missing = 0
    with dns.connected(RESOLVER) as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
        client.setblocking(False)
        begin = time.monotonic()
        for number in range(rate * SECONDS):
            time.sleep(max(0, begin + number / rate - time.monotonic()))
            client.send(dns.question(name(), ident=number))
            missing += 1
            with suppress(BlockingIOError):
                while client.recv(512):
                    missing -= 1
        client.settimeout(2)
        with suppress(TimeoutError):
            while missing and client.recv(512):
                missing -= 1
    return missing


def processor_s(host: Machine, pid: int) -> float:
    fields = file_of(host, f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(host: Machine, pay: Pod, free: Pod) -> None:
    pid = host.status()["agent"]["pid"]
    cases = (("selected, new names", pay, new_name), ("selected, a known name", pay, known_name))
    for display_name, pod, name in (*cases, ("not selected", free, new_name)):
        print(display_name)
        for protocol in ("UDP", "TCP"):
            ours, direct = pod.call(partial(in_turns, name, tcp=protocol == "TCP"))
            print(f"  a look-up over {protocol}, median: {ours:.2f} ms; the direct way: {direct:.2f} ms")
        for rate in (200, 1000):
            before, begin = processor_s(host, pid), time.monotonic()
            lost = pod.call(partial(lost_at, rate, name))
            share = (processor_s(host, pid) - before) / (time.monotonic() - begin)
            print(f"  {rate} a second: {lost} of {rate * SECONDS} lost, the agent takes {100 * share:.1f} % of a core")
    begin = time.monotonic()
    denied = pay.call(denied_first_connections)
    print(f"{FIRST_CONNECTIONS} first connections in {time.monotonic() - begin:.0f} s: {denied} denied")
    print(f"the kernel has counted {host.status()['policy']['denied_egress']} denied packets")
    assert not pay.call(partial(dns.first_packet_passes, dns.address(next(_numbers)))), "the policy is in force"


def main() -> None:
    with lab_keeping_logs() as lab:
        host, internet = lab.lan("one", "internet")
        share_secret(host)
        dns.connect_to_internet(internet, host)
        internet.ip("address", "add", DIRECT, "dev", "eth0")
        internet.environment["PYTHONPATH"] = str(PROJECT)
        with running(internet.start(sys.executable, "-m", dns.__name__, RESOLVER, DIRECT)):
            wait_until(lambda: f"{DIRECT}:53" in internet.run("ss", "-Hltn").stdout, what="the resolver")
            host.weavemesh("up")
            host.apply_policy(POLICY)
            measure(host, host.add_container("pay")[0], host.add_container("free")[0])


if __name__ == "__main__":
    main()
