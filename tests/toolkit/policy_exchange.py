"""Exchanges policy rules while clients open new connections, and counts what is lost and what gets through."""

import asyncio
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from ipaddress import IPv4Address, ip_network
from itertools import cycle, islice
from typing import Any, Final

from msgspec import Struct

from gossip import PeerName
from tests.toolkit.lab import Lab, Machine, interrupt
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Policies

MESH: Final = ip_network("10.32.0.0/12")
_CLIENT: Final = """
import itertools, signal, socket, sys
running = True
def stop(*_):
    global running
    running = False
signal.signal(signal.SIGTERM, stop)
sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
print(flush=True)
for count in itertools.count():
    if not running:
        print(count)
        break
    sender.sendto(sys.argv[2].encode(), (sys.argv[1], 1024 + count % 64000))
"""
"""Sends datagrams to ever new ports until it is stopped, and prints their number."""
_SERVER: Final = """
import collections, socket
server = socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP)
server.setsockopt(socket.SOL_SOCKET, 33, 64 << 20)  # SO_RCVBUFFORCE
print(flush=True)
counts = collections.Counter()
while (content := server.recv(100)[28:]) != b"end":
    counts[content] += 1
print(counts[b"web"], counts[b"lab"])
"""
"""Counts the datagrams from each client."""


class PodHost:
    """A host that routes between pods, each in a network namespace of its own."""

    def __init__(self, lab: Lab, pods: Sequence[str]) -> None:
        self.machine = lab.machine("host", forwarding=True)
        self.pods: dict[str, Machine] = {}
        self.addresses: dict[str, IPv4Address] = {}
        for number, name in enumerate(pods, start=1):
            pod = self.pods[name] = lab.machine(name)
            lab.wire(self.machine, f"wmv{number}=10.32.{number}.1/30", pod, f"eth0=10.32.{number}.2/30")
            pod.ip("route", "add", "default", "via", f"10.32.{number}.1")
            self.addresses[name] = IPv4Address(f"10.32.{number}.2")

    def entry(self, name: str, **labels: str) -> Entry:
        """What the directory says of a pod."""
        return Entry(self.addresses[name], name, "pod", "shop", labels)


def network_policy(name: str, subject: dict[str, str], **spec: Any) -> dict[str, Any]:
    """A NetworkPolicy in the namespace shop."""
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": name, "namespace": "shop"},
        "spec": {"podSelector": {"matchLabels": subject}, **spec},
    }


def from_pods(**labels: str) -> dict[str, Any]:
    """An ingress rule for pods with these labels."""
    return {"from": [{"podSelector": {"matchLabels": labels}}]}


class Outcome(Struct, frozen=True):
    """What was counted."""

    exchanges: int
    allowed: int
    """First packets of connections that all rules allow."""
    lost: int
    denied: int
    """Those that all rules deny."""
    leaked: int


def exchange_under_load(lab: Lab, exchanges: int) -> Outcome:
    """Exchange the rules for a server so often. All of them allow the client `web` and deny the client `lab`."""
    host = PodHost(lab, ["web", "lab", "db"])
    address = str(host.addresses["db"])
    programs: list[subprocess.Popen[str]] = []

    def start(name: str, *arguments: str) -> None:
        program = host.pods[name].start("nice", sys.executable, "-c", *arguments, stdout=subprocess.PIPE)
        programs.append(program)
        assert program.stdout is not None and program.stdout.readline() == "\n", f"{name} does not run"

    async def main() -> None:
        compiled = PolicyRules(is_enforced=True)
        compiled.set_mesh((MESH,))
        guard = NftTableGuard(claims.POLICY, kernel=HostKernel())
        async with asyncio.TaskGroup() as group:
            running = group.create_task(guard.run())
            for number, (policies, entries) in enumerate(islice(cycle(_states(host)), exchanges + 1)):
                compiled.set_policies(policies)
                compiled.set_pods(PeerName("host"), entries)
                compiled.set_own({entry.address: entry for entry in entries})
                guard.declare(compiled.table())
                await guard.wait_applied()
                if number == 0:
                    start("db", _SERVER)
                    start("web", _CLIENT, address, "web")
                    start("lab", _CLIENT, address, "lab")
            running.cancel()
        assert guard.problems == ()

    host.machine.call_async(main)
    server, *clients = programs
    sent = []
    for client in clients:
        interrupt(client, stop=signal.SIGTERM)
        sent.append(int(client.communicate()[0]))
    with host.machine.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as last:
        last.sendto(b"end", (address, 1))  # the host itself is always allowed
    arrived = [int(count) for count in server.communicate()[0].split()]
    return Outcome(exchanges, sent[0], sent[0] - arrived[0], sent[1], arrived[1])


def _states(host: PodHost) -> list[tuple[Policies, list[Entry]]]:
    """Policies and labels that differ in everything except in what they mean for these clients."""
    db = host.entry("db", app="db")
    other = host.entry("lab", app="lab")
    web = host.entry("web", app="web", tier="front")
    by_app = network_policy("access", {"app": "db"}, ingress=[from_pods(app="web")])
    by_tier = network_policy("access", {"app": "db"}, ingress=[from_pods(tier="front")])
    second = network_policy("second", {}, ingress=[from_pods(app="nobody"), from_pods(app="web", tier="front")])
    closed = network_policy("closed", {})
    states = [
        ([by_app], web),
        ([by_tier], web),
        ([by_app, closed], host.entry("web", app="web")),
        ([by_app, second], host.entry("web", app="web", version="2")),
        ([second], web),
    ]
    return [
        (Policies(tuple(one for some in objects for one in read(some))), [db, other, entry])
        for objects, entry in states
    ]
