"""The addresses of domains in a real kernel, with a clock of the test's own. Nothing here speaks DNS."""

import asyncio
import socket
import struct
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from ipaddress import IPv4Address, IPv4Network

import pytest
from pyroute2.netlink import NETLINK_NETFILTER, NLM_F_REQUEST
from pyroute2.netlink.nfnetlink import NFNL_SUBSYS_CTNETLINK
from pyroute2.netlink.nfnetlink.nfctsocket import IPCTNL_MSG_CT_DELETE

from tests.toolkit.policy_exchange import MESH, PodHost
from weavemesh.base.supervision import supervise
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink import conntrack, sockets
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy.domains import learned
from weavemesh.policy.domains.learned import IDLE_S, Learned
from weavemesh.policy.domains.sets import SWEEP_S, DomainSets
from weavemesh.policy.enforce.names import address_set
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Policies

pytestmark = pytest.mark.root

SERVERS = IPv4Network("198.18.0.0/15")
API, PORT, TTL_S = "api.example.com", 443, 5


class Site:
    """A host with the pod `pay`, and a server that has all addresses of SERVERS."""

    def __init__(self, lab, folder, stack):
        host = PodHost(lab, ["pay", "outside"])
        self.machine, self._pay, self.folder, self._stack = host.machine, host.pods["pay"], folder, stack
        self.entry = Entry(host.addresses["pay"], "pay", "container")
        self.now = 0.0
        host.machine.ip("route", "add", str(SERVERS), "via", str(host.addresses["outside"]))
        host.pods["outside"].ip("route", "add", "local", str(SERVERS), "dev", "lo")
        self._server = stack.enter_context(host.pods["outside"].call(partial(socket.create_server, ("", PORT))))
        self._server.settimeout(30)
        assert self._pay.answers(str(SERVERS[1]))

    def connect(self, address, *, seconds=30):
        """Both ends of a connection. To close them leaves nothing behind. TimeoutError."""
        client = self._stack.enter_context(self._pay.call(socket.socket))
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.settimeout(seconds)
        try:
            client.connect((str(address), PORT))
        except TimeoutError:
            client.close()
            raise
        server = self._stack.enter_context(self._server.accept()[0])
        server.settimeout(30)
        return client, server

    def is_allowed(self, address, *, seconds=30):
        try:
            for end in self.connect(address, seconds=seconds):
                end.close()
        except TimeoutError:
            return False
        return True

    def is_denied(self, address):
        return not self.is_allowed(address, seconds=0.2)


class Agent:
    """What the enforcer does."""

    def __init__(self, site):
        self._site, self._rules = site, PolicyRules(is_enforced=True)
        self.sets = DomainSets(site.folder, table=claims.POLICY.name, clock=lambda: site.now)
        self.guard = NftTableGuard(claims.POLICY, kernel=HostKernel(), live=self.sets.live)
        self._rules.set_mesh((MESH,))
        self._rules.set_own({site.entry.address: site.entry})

    def follow(self, *domains):
        self.sets.follow(frozenset(domains), {self._site.entry.address: "pay"}, applied_sets=self.guard.applied_sets())

    async def allow(self, *domains):
        self.follow(*domains)
        policy = {"for": "any", "out": [{"to": [f"domain:{domain}" for domain in domains]}]}
        self._rules.set_policies(Policies(read({"policies": {"pay": policy}}, is_local=True)))
        self.guard.declare(self._rules.table())
        await self.guard.wait_applied()

    async def learn(self, *addresses, name=API):
        await self.sets.learn(self._site.entry.address.packed, name, [address.packed for address in addresses], TTL_S)

    async def pass_time(self, seconds):
        self._site.now += seconds
        await self.sets.sweep()

    async def elements(self, pattern=API):
        return set(map(IPv4Address, await self.sets.live.read(address_set(pattern, 4))))


@asynccontextmanager
async def started(site):
    """It saves nothing at its end, like one that is killed."""
    agent = Agent(site)
    async with asyncio.timeout(120), asyncio.TaskGroup() as group:
        running = group.create_task(supervise(agent.guard.run, agent.sets.run))
        await agent.sets.load()
        yield agent
        running.cancel()


@pytest.fixture
def site(lab, tmp_path):
    with ExitStack() as stack:
        yield Site(lab, tmp_path, stack)


def play(site, scenario):
    async def main():
        async with started(site) as agent:
            await scenario(agent)

    site.machine.call_async(main)


def talk(client, server):
    for sender, receiver in ((client, server), (server, client)):
        sender.sendall(b"x")
        assert receiver.recv(1) == b"x"


def test_domains_of_former_policies_are_forgotten_once_the_kernel_has_no_set_for_them(site):
    async def scenario(agent):
        await agent.allow(API)
        await agent.learn(SERVERS[1])
        for number in range(10):
            await agent.allow(f"{number}.example.org")
        assert agent.sets._patterns == {"8.example.org", "9.example.org"}
        await agent.allow(API)
        assert await agent.elements() == {SERVERS[1]}

    play(site, scenario)


def test_a_pool_lives_for_hours_on_a_ttl_of_5_s(site):
    """The name has other addresses each time, and each change of the policy has all connections judged again."""
    first, idle = [SERVERS[number] for number in range(1, 11)], SERVERS[11]

    async def scenario(agent):
        await agent.allow(API)
        await agent.learn(*first, idle)
        pool = [site.connect(address) for address in first]
        for minute in range(150):
            await agent.learn(*(SERVERS[1000 + 20 * minute + number] for number in range(20)))
            await agent.pass_time(SWEEP_S)
            # Only the kernel's table of connections tells for more than an hour that the pool is there.
            if minute in (5, 70, 149):
                await agent.allow(API, f"{minute}.example.org")
                for ends in pool:
                    talk(*ends)
        assert await agent.elements() == {*first, *(SERVERS[number] for number in range(1000 + 20 * 91, 4000))}
        assert site.is_denied(idle)

    play(site, scenario)


def test_a_program_that_never_asks_again_keeps_its_address_while_it_reconnects(site):
    address = SERVERS[1]

    async def scenario(agent):
        await agent.allow(API)
        await agent.learn(address)
        for _ in range(5):
            assert site.is_allowed(address)
            site.machine.call(forget_connections)
            await agent.pass_time(SWEEP_S)
            await agent.pass_time(IDLE_S - 1)
        await agent.pass_time(1)
        assert site.is_denied(address)

    play(site, scenario)


def forget_connections():
    """As the kernel does 10 s after a reset."""
    with sockets.open_socket(NETLINK_NETFILTER) as kernel:
        kernel.send(sockets.pack_message(NFNL_SUBSYS_CTNETLINK << 8 | IPCTNL_MSG_CT_DELETE, NLM_F_REQUEST, 0, bytes(4)))
    assert not conntrack.connections(lambda connection: connection.port == PORT)


def test_a_connection_that_begins_during_a_sweep_keeps_its_address(site, monkeypatch):
    address, forget = SERVERS[1], Learned.forget

    def connect_and_forget(*arguments, **keywords):
        site.connect(address)
        return forget(*arguments, **keywords)

    async def scenario(agent):
        await agent.allow(API)
        await agent.learn(address)
        monkeypatch.setattr(Learned, "forget", connect_and_forget)
        await agent.pass_time(IDLE_S)
        assert await agent.elements() == {address}

    play(site, scenario)


def test_no_address_is_lost_while_sets_and_tables_are_replaced(site):
    asked = []

    async def ask(agent, replacing):
        while not replacing.done():
            asked.append(SERVERS[len(asked) + 1])
            await agent.learn(asked[-1])

    async def replace(agent):
        for pattern in 5 * ("*.example.com", API):
            await agent.allow(pattern)
            before = set(asked[:-1])
            assert await agent.elements(pattern) >= before
            replaced = asyncio.Event()
            agent.guard.replaced.watch(replaced.set)
            await asyncio.to_thread(site.machine.nft, "flush ruleset")
            await replaced.wait()

    async def scenario(agent):
        await agent.allow(API)
        async with asyncio.TaskGroup() as group:
            group.create_task(ask(agent, group.create_task(replace(agent))))
        assert await agent.elements() == set(asked)
        assert site.is_allowed(asked[0]) and site.is_denied(SERVERS[0])
        assert [*agent.sets.problems()] == []

    play(site, scenario)


def test_each_of_several_answers_with_one_address_waits_for_the_kernel(site):
    async def ask(agent, address):
        await agent.learn(address)
        assert str(address) in site.machine.nft("list ruleset")

    async def scenario(agent):
        await agent.allow(API)
        await asyncio.gather(*(ask(agent, SERVERS[77]) for _ in range(3)))

    play(site, scenario)


def test_the_next_agent_has_all_addresses_and_adds_to_the_rules_of_the_last_one(site):
    forgotten, known, meanwhile = SERVERS[1], SERVERS[2], SERVERS[3]

    async def first(agent):
        await agent.allow(API)
        await agent.learn(forgotten)
        await agent.pass_time(IDLE_S)
        await agent.learn(known)

    async def second(agent):
        agent.follow(API)
        await agent.learn(meanwhile)
        assert await agent.elements() == {known, meanwhile}
        await agent.allow(API)
        assert await agent.elements() == {known, meanwhile}

    play(site, first)
    play(site, second)
    site.machine.nft("flush ruleset")

    async def third(agent):
        await agent.allow("*.example.com")
        assert site.is_allowed(known) and site.is_allowed(meanwhile) and site.is_denied(forgotten)

    play(site, third)


def test_a_pod_at_its_limit_is_a_problem_until_it_has_room_again(site):
    limit = learned.POD_ADDRESSES_MAX

    async def scenario(agent):
        await agent.allow(API)
        for start in range(0, limit + 1, 512):
            await agent.learn(*(SERVERS[number] for number in range(start, start + 512)))
        (problem,) = agent.sets.problems()
        assert (problem.code, problem.subject) == ("domain-addresses-full", "pay")
        ends = site.connect(SERVERS[limit - 1])
        assert site.is_denied(SERVERS[limit])
        await agent.pass_time(3 * learned.NEAR_LIMIT_IDLE_S)
        assert await agent.elements() == {SERVERS[limit - 1]}
        assert [*agent.sets.problems()] == []
        await agent.learn(SERVERS[limit])
        assert site.is_allowed(SERVERS[limit])
        talk(*ends)

    play(site, scenario)


def test_nft_lists_rules_that_it_can_read_again(site):
    async def scenario(agent):
        await agent.allow(API, "*.example.org", f"{'.'.join(4 * [60 * 'a'])}.com")
        await agent.learn(SERVERS[1])
        assert site.is_allowed(SERVERS[1])

    play(site, scenario)
    listed = site.machine.nft("list ruleset")
    assert "ct reply ip saddr @domain/4/below/example.org goto allowed-domain" in listed
    site.machine.run("nft", "--check", "--file", "-", stdin=listed)
