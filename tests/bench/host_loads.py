"""The work of a host that has nothing to do with the mesh: python -m tests.bench.host_loads LOAD, on a lab machine.

The program sets the load up, prints a line, and keeps it. After SIGUSR1, it changes a small part `CHANGES_PER_S` times
a second. Its packets stay on the loopback interface.
"""

import itertools
import os
import resource
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

CHANGES_PER_S = 5
DESCRIPTORS = 20_000


def run(*command, lines=()):
    subprocess.run(command, input="".join(f"{line}\n" for line in lines), text=True, check=True)


def ip(lines):
    run("ip", "-batch", "-", lines=lines)


def address(number, prefix="100.64"):
    return f"{prefix}.{number // 250}.{number % 250 + 1}"


def in_turns(change, undo):
    while True:
        yield change()
        yield undo()


def nothing():
    """nothing"""
    return itertools.repeat(None)


def listen(number):
    family = socket.AF_INET6 if number % 2 else socket.AF_INET
    return socket.create_server(("", 0), family=family)


def connect(listener):
    loopback = "::1" if listener.family == socket.AF_INET6 else "127.0.0.1"
    return socket.create_connection((loopback, listener.getsockname()[1])), listener.accept()[0]


def sockets():
    """18,000 sockets"""
    resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTORS, DESCRIPTORS))
    listeners = [listen(number) for number in range(1000)]
    kept = [connect(listeners[number % 1000]) for number in range(7500)]
    for number in range(2000):
        kept.append(socket.socket(socket.AF_INET6 if number % 2 else socket.AF_INET, socket.SOCK_DGRAM))
        kept[-1].bind(("", 0))

    def change(kept):
        for number in itertools.count():
            # Each of these connections leaves a socket in TIME_WAIT.
            for _ in range(20):
                for end in connect(listeners[number % 1000]):
                    end.close()
            listeners[number % 1000].close()
            listeners[number % 1000] = listen(number)
            yield kept

    return change(kept)


def routes():
    """30,000 routes"""
    ip(["link add wmload up type veth peer name wmload-peer", "link set wmload-peer up"])
    ip(["address add 198.18.0.1/24 dev wmload", "address add fd18::1/64 dev wmload nodad"])
    ip(f"route add {address(number)} via 198.18.0.2" for number in range(20_000))
    ip(f"route add fd64:{number:x}::/48 via fd18::2" for number in range(10_000))
    route = "100.65.0.0/24 via 198.18.0.2"
    return in_turns(lambda: ip([f"route add {route}"]), lambda: ip([f"route delete {route}"]))


def interfaces():
    """2,000 interfaces, with 1,000 addresses and neighbours"""
    # All namespaces share the neighbour table, which IPv6 would fill.
    Path("/proc/sys/net/ipv6/conf/default/disable_ipv6").write_text("1")

    def add(number):
        yield f"link add wml{number} up type veth peer name wmlp{number}"
        yield f"link set wmlp{number} up"
        yield f"address add {address(number)} dev wml{number}"
        yield f"neighbour add {address(number, '100.65')} lladdr 02:00:00:00:00:01 dev wml{number} nud permanent"

    ip(line for number in range(1000) for line in add(number))
    return in_turns(lambda: ip(add(1000)), lambda: ip(["link delete wml1000"]))


def conntrack():
    """30,000 conntrack entries"""
    run("nft", "table inet wm-load { chain out { type filter hook output priority 0; ct state new counter; }; }")
    Path("/proc/sys/net/netfilter/nf_conntrack_udp_timeout").write_text("900")
    sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    targets = ((f"127.0.0.{host}", port) for host in range(2, 250) for port in range(10_000, 60_000))

    def send(count):
        for target in itertools.islice(targets, count):
            sender.sendto(b"", target)

    send(30_000)
    return (send(20) for _ in itertools.count())


def iptables(variant):
    rules = (f"-A wm-load -s {address(number)} -p tcp --dport 25 -j DROP" for number in range(5000))
    run(f"iptables-{variant}-restore", lines=("*filter", ":wm-load -", "-A INPUT -j wm-load", *rules, "COMMIT"))
    program, rule = f"iptables-{variant}", ("wm-load", "-w", "-s", "100.65.0.1", "-j", "DROP")
    return in_turns(lambda: run(program, "-A", *rule), lambda: run(program, "-D", *rule))


def iptables_nft():
    """5,000 rules of iptables-nft"""
    return iptables("nft")


def iptables_legacy():
    """5,000 rules of iptables-legacy"""
    return iptables("legacy")


def nftables():
    """5,000 nftables rules, and a set that changes"""
    rules = (f"ip saddr {address(number)} tcp dport 25 drop" for number in range(5000))
    chain = "chain in { type filter hook input priority 0;", "ip saddr @banned drop", *rules, "}"
    run("nft", "-f", "-", lines=("table inet wm-load {", "set banned { type ipv4_addr; }", *chain, "}"))
    element = "element inet wm-load banned { 100.65.0.1 }"
    return in_turns(lambda: run("nft", f"add {element}"), lambda: run("nft", f"delete {element}"))


def processes():
    """2,000 processes, and the socket of a stopped Docker"""
    Path("/run/docker.sock").touch()
    for _ in range(2000):
        os.posix_spawnp("sleep", ["sleep", "infinity"], os.environ)
    return (run("true") for _ in itertools.count())


LOADS = {
    load.__name__: load
    for load in (nothing, sockets, routes, interfaces, conntrack, iptables_nft, iptables_legacy, nftables, processes)
}


def main():
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
    changes = LOADS[sys.argv[1]]()
    print("ready", flush=True)
    signal.sigwait({signal.SIGUSR1})
    due = time.monotonic()
    for _ in changes:
        due += 1 / CHANGES_PER_S
        time.sleep(max(0, due - time.monotonic()))


if __name__ == "__main__":
    main()
