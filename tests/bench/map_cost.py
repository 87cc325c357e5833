"""Measures what the live map costs an agent, as root: python -m tests.bench.map_cost [CONNECTIONS [ROUNDS]].

The mesh has 50 hosts and 1,000 pods. Four hosts have real agents and tunnels, and one program plays the others. Three
tunnels get as many probes as any larger number. The search for paths to the played hosts keeps the agent busier than
usual, also while nobody watches.

The first host has 20 pods and the connections, and runs `weavemesh ui`, so it answers all that the map asks.
The connections are idle, because tunnels in use are probed anyway. A client fetches the view as a visible page does.
Times with and without this client take turns.
"""

import json
import os
import re
import resource
import select
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from http.client import HTTPConnection
from itertools import cycle, islice, product
from statistics import mean, median
from timeit import timeit

from tests.bench.agent_logs import lab_keeping_logs
from tests.toolkit.agent import file_of, share_secret
from tests.toolkit.inventor import inventor
from tests.toolkit.lab import BIN, Machine, Pod, running, wait_until
from weavemesh.api.client import ApiClient
from weavemesh.mesh.connectivity.probing.probe_schedule import WATCHED_FOR_S
from weavemesh.mesh.directory.requests import NAMES
from weavemesh.operations.ui.watch import LOOKED_AT_S, PAUSE_S_MAX

CONNECTIONS, ROUNDS = 400, 3
PLAYED_HOSTS, PLAYED_PODS, PODS = 45, 22, 20
TURN_S, PAGE_S = 60, 2
SOCKET = "/run/weavemesh/agent.sock"
POLICY = "policies: {closed: {for: app=app0, in: none}}"


def main() -> None:
    """Print the figures."""
    connections, rounds = [*map(int, sys.argv[1:]), *(CONNECTIONS, ROUNDS)[len(sys.argv) - 1 :]]
    print(f"time of a small packet between pods, counted / not counted: {cost_of_counting():.3f}")
    with mesh(connections) as host:
        agent = agent_pid(host)
        with map_of(host) as fetch:
            watched, alone = [], []
            for _ in range(rounds):
                time.sleep(LOOKED_AT_S + WATCHED_FOR_S)
                alone.append(share_of_core(agent, lambda: None))
                watched.append(share_of_core(agent, fetch))
                print(f"not watched {alone[-1]:.2%}, watched {watched[-1]:.2%}, load {os.getloadavg()[0]:.1f}")
            print(f"the map takes {mean(watched) - mean(alone):.2%} of a core; the goal is less than 1 %")
            time.sleep(LOOKED_AT_S + 1)
            if is_asked(host):
                raise SystemExit("FAILED: the agent is asked although nobody looks")
            print(f"no request in {PAUSE_S_MAX:.0f} s after the page has gone")


def cost_of_counting() -> float:
    """The whole way to the other pod is part of `send`. A connection stays counted or not, as it has begun."""
    udp = partial(socket.socket, socket.AF_INET, socket.SOCK_DGRAM)
    with lab_keeping_logs() as lab, ExitStack() as stack:
        (host,) = lab.lan("one")
        share_secret(host)
        host.weavemesh("up")
        source, sink = host.add_pod("source"), host.add_pod("sink")
        receiver = stack.enter_context(sink.call(udp))
        receiver.bind(("", 7100))
        counted, plain = (stack.enter_context(source.call(udp)) for _ in range(2))
        for sender, value in ((counted, 1), (plain, 0)):
            host.run("sysctl", "-w", f"net.netfilter.nf_conntrack_acct={value}")
            sender.connect((str(sink.ipv4), 7100))
            sender.send(b"hello")
            receiver.sendto(*receiver.recvfrom(100))

        def sending_s(sender: socket.socket) -> float:
            return timeit(partial(sender.send, b"hello"), timer=time.thread_time, number=500)

        return median(sending_s(counted) / sending_s(plain) for _ in range(1000))


@contextmanager
def mesh(connections: int) -> Iterator[Machine]:
    """Its first host."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with lab_keeping_logs() as lab, ExitStack() as stack:
        host, *others, player = lab.lan("one", "two", "three", "four", "player")
        share_secret(host, *others, player)
        host.weavemesh("up")
        for other in others:
            other.weavemesh("up", "192.0.2.1")
        clients, servers = (
            [machine.add_container(f"app{number}") for number in range(PODS)] for machine in (host, others[0])
        )
        member = stack.enter_context(inventor(player, "192.0.2.1"))
        member.say(f"hosts {PLAYED_HOSTS}")
        member.say(f"names {PLAYED_PODS} app{{entry}}-5d8f7c9b6d-{{host}}")
        wait_until(lambda: len(client_of(host).ask(NAMES)) > PLAYED_HOSTS * PLAYED_PODS + 2 * PODS, what="all names")
        host.apply_policy(POLICY)
        connect(stack, clients, servers, connections)
        yield host


def connect(
    stack: ExitStack, clients: list[tuple[Pod, list[str]]], servers: list[tuple[Pod, list[str]]], count: int
) -> None:
    """Open so many connections from all clients to all servers. The policy denies one more of each client."""
    for server, _ in servers:
        stack.enter_context(server.call(partial(socket.create_server, ("", 80), backlog=count)))
    for (client, _), (_, addresses) in islice(cycle(product(clients, servers)), count):
        stack.enter_context(client.call(partial(socket.create_connection, (addresses[0], 80), 60)))
    for client, _ in clients[1:]:
        assert not client.reaches(clients[0][1][0], 80, seconds=0.05)


def client_of(host: Machine) -> ApiClient:
    return ApiClient(file_of(host, SOCKET))


def agent_pid(host: Machine) -> int:
    """As this process sees it."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(file_of(host, SOCKET)))
        return connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)


def processor_s(pid: int) -> float:
    """Of all its threads (clock_getcpuclockid(3)). /proc has only hundredths of a second."""
    return time.clock_gettime(~pid << 3 | 2)


@contextmanager
def map_of(host: Machine) -> Iterator[Callable[[], object]]:
    """Run `weavemesh ui`. The function fetches its view."""
    with running(host.start(str(BIN / "weavemesh"), "ui", stdout=subprocess.PIPE)) as process:
        assert process.stdout is not None
        address = re.search(r"http://(127\.0\.0\.1:\d+)(/\S+/)", process.stdout.readline())
        assert address is not None

        def fetch() -> object:
            with closing(HTTPConnection(address[1])) as connection:
                connection.request("GET", f"{address[2]}view")
                return json.load(connection.getresponse())["connections"]

        yield partial(host.call, fetch)


def share_of_core(pid: int, action: Callable[[], object]) -> float:
    """What a process uses while the action is repeated."""
    before_s, began = processor_s(pid), time.monotonic()
    while time.monotonic() < began + TURN_S:
        action()
        time.sleep(PAGE_S)
    return (processor_s(pid) - before_s) / (time.monotonic() - began)


def is_asked(host: Machine) -> bool:
    """Take the place of the agent's socket, and wait longer than the map ever pauses."""
    file_of(host, SOCKET).unlink()
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(file_of(host, SOCKET)))
        listener.listen()
        return bool(select.select([listener], [], [], PAUSE_S_MAX)[0])


if __name__ == "__main__":
    main()
