"""Plays a cluster whose pods come and go, for one real agent: python -m tests.toolkit.busy_peers ADDRESS.

It takes the commands of `light_peers.py`, and these:

    neighbours COUNT INTERVAL    so many hosts have a link to the agent, and request documents at most every INTERVAL s
    pods COUNT                   each host publishes so many pods; returns once the agent has all documents
    plan COUNT RATE [admitted]   sign the documents of so many changes, RATE a second, and print the changes as JSON
    play BEGIN                   make the changes from this monotonic time on
    report                       print as JSON when each change was first announced to the agent, and what was sent

The hosts between a change and the agent's neighbours are not played, but their delay is: a neighbour hears of a change
after as many hops as in a random graph, each of which takes as long as it does at the neighbours.
"""

import asyncio
import json
import random
import socket
import sys
from collections import deque
from functools import partial
from heapq import heappop, heappush
from ipaddress import IPv4Address
from itertools import count, cycle

from gossip import wire
from gossip.document import write_document
from gossip.record_sync import FORWARD_DELAY_S
from tests.toolkit.busy_workload import Pods
from tests.toolkit.inventor import PORT, tell
from tests.toolkit.light_neighbour import ROUND_TRIP_S, LightNeighbour, Neighbourhood
from tests.toolkit.light_peers import LightPeers
from weavemesh.credentials.certificates import LeafIssuer, MembershipAuthority
from weavemesh.mesh.control.transport.dialer import TlsTransport
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.model import Entry

LOAD_S_MAX = 300
SPREADS = 20
"""Number of random graphs from which the delays are drawn."""


class Node:
    """The pods of one host."""

    def __init__(self, host):
        self.host = host
        first = IPv4Address(host.own()[0].start + 1)
        self.free_addresses = cycle([first + offset for offset in range(1, 254)])
        self.pods = deque()
        self._own_entry = Entry(first, host.identity.nickname, "host")
        self._versions = count(1)

    def next_document(self):
        content, _ = document.encode([self._own_entry, *self.pods])
        return write_document(self.host.identity, 1, next(self._versions), content)


class BusyPeers(LightPeers):
    def __init__(self):
        super().__init__()
        self._rng = random.Random(1)
        self._pods = Pods(self._rng)
        self._nodes, self._neighbours, self._tasks = [], {}, []
        self._planned = []
        """The offset in seconds and the document of each change."""

    async def run(self, address):
        self._agent_address = address
        await super().run(address)

    async def neighbours(self, links, request_interval_s):
        self._all = Neighbourhood(int(links), float(request_interval_s), self._rng)
        self._add_neighbour(self._me, self._link)
        for host in self._rng.sample(self._hosts, int(links) - 1):
            link = await self._dial_as(host)
            link.send(wire.encode(wire.Hello(1, 1, 1, 1)))
            neighbour = self._add_neighbour(host, link)
            self._start(neighbour.send_heartbeats())
            self._start(link.read(lambda encoded, hear=neighbour.hear: hear(wire.decode(encoded))))
            host.links.append(link.peer)
            await self._publish([host])

    async def pods(self, pods_per_host):
        self._nodes = [Node(host) for host in self._hosts]
        documents = []
        for node in self._nodes:
            node.pods += (self._pods.new(next(node.free_addresses)) for _ in range(int(pods_per_host)))
            documents.append(node.next_document())
            await asyncio.sleep(0)
        for neighbour in self._neighbours.values():
            neighbour.load(documents)
        async with asyncio.timeout(LOAD_S_MAX):
            while not self._agent_has_all():  # noqa: ASYNC110
                await asyncio.sleep(0.5)

    async def plan(self, changes, rate, only_admitted=""):
        """Pods start and stop in turn, on random hosts. The oldest pod of a host stops first."""
        self._planned, described = [], []
        self._spreads = [self._spread(float(rate)) for _ in range(SPREADS)]
        for number in range(int(changes)):
            at = (number + self._rng.random() / 2) / float(rate)
            is_start = number % 2 == 0
            node, pod = self._start_pod(only_admitted) if is_start else self._stop_pod(only_admitted)
            self._planned.append((at, node.next_document()))
            described.append((at, is_start, str(pod.address), pod.name, pod.namespace, self._pods.is_admitted(pod)))
            await asyncio.sleep(0)
        tell(f"planned {json.dumps(described)}")

    async def play(self, begin):
        loop = asyncio.get_running_loop()
        self._all.counts.clear()
        for at, changed in self._planned:
            await asyncio.sleep(float(begin) + at - loop.time())
            delays_s = self._rng.choice(self._spreads)
            for name, neighbour in self._neighbours.items():
                if name == changed.origin:
                    neighbour.publish(changed)
                else:
                    heard_at = float(begin) + at + self._rng.choice(delays_s)
                    loop.call_at(heard_at, neighbour.announced_elsewhere, changed)

    async def report(self):
        times = [self._all.first_announced_at.get((changed.origin, changed.version)) for _, changed in self._planned]
        tell(f"reported {json.dumps([times, self._all.counts])}")

    def _start_pod(self, only_admitted):
        node = self._rng.choice(self._nodes)
        address = next(node.free_addresses)
        pod = self._pods.new(address)
        while only_admitted and not self._pods.is_admitted(pod):
            pod = self._pods.new(address)
        node.pods.append(pod)
        return node, pod

    def _stop_pod(self, only_admitted):
        while True:
            node = self._rng.choice(self._nodes)
            if node.pods and (not only_admitted or self._pods.is_admitted(node.pods[0])):
                return node, node.pods.popleft()

    def _spread(self, rate):
        """Follow one change through a random graph, and return how long it takes until each host hears of it."""
        interval_s, hosts = self._all.request_interval_s, range(len(self._hosts))
        heard_after_s, announcements = {}, [(0.0, 0)]
        while announcements:
            after_s, host = heappop(announcements)
            if host in heard_after_s:
                continue
            heard_after_s[host] = after_s
            if host != 0:
                after_s += ROUND_TRIP_S + FORWARD_DELAY_S
                # A host that has just requested other documents waits for its next batch.
                if self._rng.random() < rate * interval_s:
                    after_s += self._rng.uniform(0, interval_s)
            for neighbour in self._rng.sample(hosts, self._all.links - 1):
                heappush(announcements, (after_s + ROUND_TRIP_S / 2, neighbour))
        return [after_s for host, after_s in heard_after_s.items() if host != 0]

    def _agent_has_all(self):
        known = self._all.agent_hash
        return known is not None and known.documents == self._neighbours[self._me.name].fingerprint()

    async def _dial_as(self, host):
        """The agent counts links by their source address, so each comes from its host's own."""
        authority = MembershipAuthority.from_seed(self._secret.authority_seed())
        transport = TlsTransport(LeafIssuer(identity=host.identity, authority=authority))
        plain = socket.create_connection((self._agent_address, PORT), source_address=(str(self._addresses[host]), 0))
        return await transport._handshake(plain, None)

    def _add_neighbour(self, host, link):
        neighbour = self._neighbours[host.name] = LightNeighbour(partial(self._send_on, link), self._all)
        self._start(neighbour.send_state_hashes())
        return neighbour

    def _send_on(self, link, frame):
        self._all.counts["frames to the agent"] += 1
        link.send(wire.encode(frame))

    def _start(self, coroutine):
        self._tasks.append(asyncio.create_task(coroutine))  # noqa: TID251

    def _hear(self, encoded):
        frame = wire.decode(encoded)
        if self._neighbours and isinstance(frame, wire.StateHash | wire.DocumentFrame):
            self._neighbours[self._me.name].hear(frame)
        else:
            super()._hear(encoded)


if __name__ == "__main__":
    asyncio.run(BusyPeers().run(sys.argv[1]))
