"""Tests which flow events a polling client receives, and how missed events are reported."""

import asyncio
import struct
import time
from collections import deque
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, ip_address

import pytest

from tests.unit.weavemesh.sample_directory import SampleDirectory
from tests.unit.weavemesh.sample_policy import SampleEndpoints, SamplePolicies
from weavemesh.base.request import Poll
from weavemesh.linux.netlink.conntrack import Connection, Counters
from weavemesh.linux.netlink.sockets import raw_messages
from weavemesh.mesh.directory.model import Entry
from weavemesh.operations.flows import collector, rates
from weavemesh.operations.flows.collector import Collector
from weavemesh.operations.flows.former_pods import FormerPod
from weavemesh.operations.flows.selection import Called, Selection

WEB = Entry(IPv4Address("10.32.0.2"), "web", "pod", "shop")


def event(source, destination, port):
    """Return the conntrack event for a new TCP connection."""
    client, server = (ip_address(one).packed for one in (source, destination))
    sides = ((client, server, 40000, port), (server, client, port, 40000))
    tuples = b"".join(
        struct.pack("=H10x4s4x4s8xB3x4x", 52, one, other, 6) + struct.pack("!H6xH2x", *ports)
        for one, other, *ports in sides
    )
    (message,) = raw_messages(struct.pack("=IHHII", 20 + len(tuples), 0x100, 0, 0, 0) + b"\2\0\0\0" + tuples)
    return Connection.decode(message)


class Events:
    """A fake subscription to conntrack events."""

    waiting: deque[Connection]
    dropped: int
    closed: asyncio.Event
    opened: int
    """Number of times that a subscription has been opened."""

    def __init__(self):
        Events.opened += 1

    def close(self):
        Events.closed.set()

    def receive(self):
        return self.waiting.popleft() if self.waiting else None

    def lost(self):
        return self.dropped


def new_collector():
    """Return the collector of a host that has the pod `shop/web`."""
    directory = SampleDirectory()
    directory.put("web", WEB)
    return Collector(directory, SamplePolicies())


@asynccontextmanager
async def running(monkeypatch, *, budget_s=1000):
    """Yield a running collector that reads from `Events`."""
    Events.closed = asyncio.Event()
    Events.waiting, Events.dropped, Events.opened = deque(), 0, 0
    monkeypatch.setattr(collector, "ConnectionEvents", Events)
    monkeypatch.setattr(collector, "INTERVAL_S", 0.001)
    monkeypatch.setattr(collector, "BUDGET_S", budget_s)
    flows = new_collector()
    async with asyncio.TaskGroup() as group:
        task = group.create_task(flows.run())
        yield flows
        task.cancel()
    assert Events.closed.is_set()


async def test_only_connections_of_own_pods_are_reported(monkeypatch):
    async with running(monkeypatch) as flows:
        first = await flows.poll_events(Poll(known=0, wait_s=0))
        assert first.flows == ()
        Events.waiting += event("192.0.2.1", "192.0.2.2", 22), event("10.32.0.2", "198.51.100.7", 443)
        (flow,) = (await flows.poll_events(Poll(known=first.known, wait_s=60))).flows
        assert (flow.source, flow.source_name, flow.destination, flow.destination_name) == (
            "10.32.0.2",
            "shop/web",
            "198.51.100.7",
            None,
        )
        assert (flow.state, flow.protocol, flow.port, flow.service, flow.verdict) == (
            "new",
            "tcp",
            443,
            None,
            "allowed",
        )
        assert (flow.packets, flow.bytes_) == (None, None)


async def test_port_scans_of_one_member_do_not_displace_other_flows(monkeypatch):
    scans = [event(f"10.40.{port % 200}.1", "10.32.0.2", port) for port in range(2 * collector.OPEN_MAX)]
    monkeypatch.setattr(collector, "connections", lambda _: [*scans, event("10.33.0.7", "10.32.0.2", 80)])
    flows = new_collector()
    answer = await flows.flows()
    assert answer.flows[-1].source == "10.33.0.7"
    assert collector.OPEN_MAX - collector.SHARE_BATCH_FLOWS <= len(answer.flows) <= collector.OPEN_MAX
    assert answer.missed == len(scans) + 1 - len(answer.flows)


@pytest.mark.simulated_time
async def test_counters_are_forgotten_when_nobody_asks(monkeypatch):
    monkeypatch.setattr(collector, "connections", lambda _: [event("10.33.0.7", "10.32.0.2", 80)])
    monkeypatch.setattr(Connection, "counters", lambda _: Counters(1, 1, 60, False, 100))
    monkeypatch.setattr(rates, "SPAN_S_MIN", 0)
    flows = new_collector()

    async def rate():
        return (await flows.flows()).flows[0].bytes_per_s

    assert await rate() is None
    monkeypatch.setattr(collector, "REMEMBERED_S", 0)
    assert await rate() == 0
    await asyncio.sleep(0.01)
    assert await rate() is None


async def test_what_the_kernel_drops_is_counted(monkeypatch):
    async with running(monkeypatch) as flows:
        first = await flows.poll_events(Poll(known=0, wait_s=0))
        Events.dropped = 1000
        answer = await flows.poll_events(Poll(known=first.known, wait_s=60))
        assert (answer.flows, answer.missed) == ((), 1000)
        assert (await flows.poll_events(Poll(known=answer.known, wait_s=0))).missed == 0


async def test_what_a_slow_client_does_not_fetch_is_counted(monkeypatch):
    monkeypatch.setattr(collector, "KEPT_MAX", 10)
    async with running(monkeypatch) as flows:
        first = await flows.poll_events(Poll(known=0, wait_s=0))
        Events.waiting.extend([event("10.32.0.2", "198.51.100.7", 443)] * 25)
        answer = await flows.poll_events(Poll(known=first.known, wait_s=60))
        assert (len(answer.flows), answer.missed) == (10, 15)


async def test_no_interval_takes_more_than_its_budget(monkeypatch):
    clock = iter(range(10**9))
    monkeypatch.setattr(time, "thread_time", lambda: next(clock))
    async with running(monkeypatch, budget_s=5) as flows:
        first = await flows.poll_events(Poll(known=0, wait_s=0))
        Events.waiting.extend([event("10.32.0.2", "198.51.100.7", 443)] * 10)
        assert len((await flows.poll_events(Poll(known=first.known, wait_s=60))).flows) == 4


async def test_nothing_is_read_when_nobody_watches(monkeypatch):
    monkeypatch.setattr(collector, "WATCHED_S", 0)
    async with running(monkeypatch) as flows:
        assert Events.opened == 0
        first = await flows.poll_events(Poll(known=0, wait_s=0))
        assert Events.opened == 1
        await Events.closed.wait()
        assert (await flows.poll_events(Poll(known=first.known, wait_s=0))).missed > 0, (
            "the client must know that there is a gap"
        )


async def test_a_client_follows_an_agent_that_was_restarted(monkeypatch):
    async with running(monkeypatch) as flows:
        answer = await flows.poll_events(Poll(known=1000, wait_s=0))
        assert (answer.flows, answer.missed) == ((), 0)
        Events.waiting.append(event("10.32.0.2", "198.51.100.7", 443))
        assert len((await flows.poll_events(Poll(known=answer.known, wait_s=60))).flows) == 1


async def test_a_removed_pod_keeps_its_name_even_if_nobody_has_its_address(monkeypatch):
    monkeypatch.setattr(collector, "connections", lambda _: [event("10.33.0.7", "10.32.0.2", 80)])
    monkeypatch.setattr(Connection, "started_at", 10.0)
    directory = SampleDirectory()
    directory.put("web", WEB)
    job = FormerPod(int(ip_address("10.33.0.7")), "shop/job", until=20.0)
    (flow,) = (await Collector(directory, SamplePolicies(), lambda: {job.address: [job]}).flows()).flows
    assert (flow.source_name, flow.destination_name) == ("shop/job", "shop/web")


@pytest.mark.parametrize(
    ("selection", "count"),
    [
        (Selection(pod=Called("10.32.0.9")), 20),
        (Selection(pod=Called("alias", {"10.32.0.9": None})), 20),
        (Selection(to=Called("198.51.100.9")), 20),
        (Selection(to=Called("Example.com.")), 1),
        (Selection(dropped=True), 20),
    ],
)
async def test_flows_are_selected_before_the_limit_applies(monkeypatch, selection, count):
    busy = [
        *(event("10.32.0.2", "198.51.100.7", port) for port in range(100, 400)),
        event("10.32.0.2", "198.51.100.8", 443),
    ]
    monkeypatch.setattr(Connection, "is_answered", property(lambda connection: connection.port >= 100))
    quiet = [event("10.32.0.9", "198.51.100.9", port) for port in range(1, 21)]
    monkeypatch.setattr(collector, "connections", lambda _: [*busy, *quiet])
    monkeypatch.setattr(collector, "OPEN_MAX", 100)
    domains = {"198.51.100.8": "example.com"}
    monkeypatch.setattr(SampleEndpoints, "name_asked", lambda _, __, address: domains.get(str(address)))
    flows = new_collector()
    answer = await flows.flows(Selection.of_query(selection.query()))
    assert (len(answer.flows), answer.missed) == (count, 0)
    assert [flow.source for flow in (await flows.flows()).flows].count("10.32.0.9") == 20
