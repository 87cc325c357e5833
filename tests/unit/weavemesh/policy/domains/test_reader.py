"""Tests how the reader of DNS packets handles bursts and floods."""

import asyncio
import socket
import struct
from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest

from tests.toolkit import changing_dns as dns
from tests.toolkit.waiting import until
from weavemesh.linux.netlink.nflog import LoggedPacket
from weavemesh.linux.netlink.nfqueue import QueuedPacket
from weavemesh.policy.domains import reader, table
from weavemesh.policy.domains.patterns import patterns_of
from weavemesh.policy.domains.reader import Reader
from weavemesh.policy.domains.sets import DomainSets

POD, RESOLVER = (IPv4Address("10.32.0.2"), 40000), (IPv4Address("192.0.2.53"), 53)


class EndlessLog:
    def __init__(self, readable):
        self.fileno, self.count = readable.fileno, 0

    def waiting(self, *, messages_max):
        self.count += messages_max
        return [LoggedPacket(table.QUESTION, b"")] * messages_max


async def test_other_work_has_its_turns_during_a_flood():
    async def main(log):
        async with asyncio.TaskGroup() as group:
            reading = group.create_task(Reader(None, on_dropped=None).read(log))
            while (before := log.count) < 100_000:
                await asyncio.sleep(0)
                assert log.count - before <= 1000
            reading.cancel()

    readable, sender = socket.socketpair()
    with readable, sender:
        sender.send(b"x")
        await main(EndlessLog(readable))


def datagram(source, destination, content):
    udp = struct.pack("!4H", source[1], destination[1], 8 + len(content), 0) + content
    return struct.pack("!BxH4xBB2x", 0x45, 20 + len(udp), 64, 17) + source[0].packed + destination[0].packed + udp


class Burst:
    """A packet log or queue that delivers all of its packets at once."""

    def __init__(self, readable, packets):
        self.fileno, self.packets, self.verdicts = readable.fileno, packets, []
        self.decide = self.verdicts.extend

    def waiting(self, **_):
        packets, self.packets = self.packets, []
        return packets


@pytest.mark.parametrize(
    ("count", "response_bytes", "delivered", "named"),
    [(2000, 900, 2000, []), (table.HELD_BURST, 100, 4000, [POD[0]])],
    ids=["1,000 lookups of both families", "all that the kernel passes"],
)
async def test_a_burst_is_delivered_and_learned_or_its_pod_is_named(count, response_bytes, delivered, named):
    queries = [dns.question(f"{number // 2}.example.com", (4, 6)[number % 2]) for number in range(count)]
    searches = [dns.question(f"{number}.cluster.local") for number in range(6000)]
    responses = (datagram(RESOLVER, POD, dns.responses(query)[0].ljust(response_bytes)) for query in queries)
    logged = [LoggedPacket(table.QUESTION, datagram(POD, RESOLVER, query)) for query in queries + searches]
    assert len(logged) <= table.ASKED_BURST
    learned, dropped = [], []

    async def learn(_pod, _name, addresses, _ttl_s):
        learned.extend(addresses)

    dns_reader = Reader(SimpleNamespace(learn=learn), on_dropped=dropped.append)
    dns_reader.set_pods([POD[0]], [POD[0]])
    readable, idle = socket.socketpair()
    with readable, idle, pytest.MonkeyPatch.context() as patch:
        patch.setattr(reader, "OVERDUE_S", 600)
        idle.send(b"x")
        queue = Burst(readable, [QueuedPacket(*numbered) for numbered in enumerate(responses)])
        async with asyncio.TaskGroup() as group:
            tasks = group.create_task(dns_reader.read(Burst(idle, logged))), group.create_task(dns_reader.hold(queue))
            await until(lambda: len(queue.verdicts) == count)
            for task in tasks:
                task.cancel()
    assert sum(verdict.is_accepted for verdict in queue.verdicts) == len(learned) == delivered
    assert dropped == named


async def test_a_response_does_not_wait_for_the_large_responses_of_another_pod():
    other = IPv4Address("10.32.0.3"), 40000
    responses = [datagram(RESOLVER, POD, bytes(5000))] * 100 + [datagram(RESOLVER, other, bytes(50))]
    dns_reader = Reader(None, on_dropped=None)
    dns_reader.set_pods([POD[0], other[0]], [POD[0], other[0]])
    readable, sender = socket.socketpair()
    with readable, sender:
        sender.send(b"x")
        queue = Burst(readable, [QueuedPacket(*numbered) for numbered in enumerate(responses)])
        async with asyncio.TaskGroup() as group:
            holding = group.create_task(dns_reader.hold(queue))
            await until(lambda: len(queue.verdicts) == len(responses))
            holding.cancel()
    assert [verdict.number for verdict in queue.verdicts].index(100) <= 2


async def test_a_response_of_the_agents_own_server_counts_for_a_later_policy():
    learned = []

    async def learn(*arguments):
        learned.append(arguments)

    dns_reader = Reader(SimpleNamespace(learn=learn), on_dropped=None)
    dns_reader.set_pods([POD[0]], held=[])
    response = dns.responses(dns.question("1.example.com"))[-1]
    address = IPv4Address(dns.addresses_in(response)[0])
    assert dns_reader.allow(str(POD[0]), response, asked_at=0, is_repeated=False) is None
    assert dns_reader.name_asked(POD[0], address) == "1.example.com"

    dns_reader.set_pods([POD[0]], held=[POD[0]])
    async with asyncio.TaskGroup() as group:
        task = group.create_task(dns_reader.learn_late())
        await until(lambda: learned)
        task.cancel()
    assert learned[0][:2] == (POD[0].packed, "1.example.com")


def test_a_name_is_split_once_however_many_addresses_it_has(tmp_path):
    dns_reader = Reader(DomainSets(tmp_path, table="wm"), on_dropped=None)
    dns_reader.set_pods([POD[0]], held=[POD[0]])
    records = [dns.record(b"\xc0\x0c", 1, dns.NETWORKS[4][number].packed) for number in range(1, 1000)]
    response = dns.response(dns.question("a." * 110 + "example.org"), records)
    patterns_of.cache_clear()
    dns_reader.allow(str(POD[0]), response, asked_at=0, is_repeated=False)
    assert dns_reader.name_asked(POD[0], dns.NETWORKS[4][1])
    assert patterns_of.cache_info().misses == 1
