"""The kernel allows an address for a domain from the DNS response until nothing needs it, or another pod has it."""

import asyncio
from collections import defaultdict
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, IPv4Network, IPv6Network
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from weavemesh.linux.netlink import conntrack
from weavemesh.linux.nftables.ruleset import NftablesError
from weavemesh.mesh.directory.model import Entry, UsersChange
from weavemesh.policy.domains import learned, sets
from weavemesh.policy.domains.reuse import AddressReuse
from weavemesh.policy.domains.set_names import USED_SETS, domain_set
from weavemesh.policy.domains.sets import DomainSets

POD = IPv4Address("10.32.0.2")
SERVER = IPv4Address("198.51.100.7").packed
IN_MESH = IPv4Address("10.32.0.200").packed
ULA = IPv6Network("fd57::/96")
PATTERN = "*.example.com"
TTL_S = 60


class Kernel:
    """The sets of the policy table, the tracked connections, and the clock."""

    def __init__(self, patch):
        self.sets = defaultdict(set)
        self.connections = []
        self.now = 0.0
        self.is_rejecting = False
        patch.setattr(sets, "LiveSets", lambda *_: self)
        patch.setattr(sets, "WAIT_S", 60)
        patch.setattr("os.fsync", id)
        patch.setattr(conntrack, "connections", lambda selects: list(filter(selects, self.connections)))

    @property
    def allowed(self):
        return self.sets[domain_set(PATTERN, 4)]

    async def change(self, *, added, removed):
        await asyncio.sleep(0)
        if self.is_rejecting:
            raise NftablesError("rejected", remedy="try again")
        for name, keys in added.items():
            self.sets[name] |= keys
        for name, keys in removed.items():
            self.sets[name] -= keys

    async def read(self, name):
        return set(self.sets[name])

    def close(self):
        pass


@pytest.fixture
def kernel(monkeypatch):
    return Kernel(monkeypatch)


@asynccontextmanager
async def running(path, kernel):
    domains = DomainSets(path, table="policy", clock=lambda: kernel.now)
    await domains.load()
    domains.follow(frozenset([PATTERN]), {POD: "web"})
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        task = group.create_task(domains.run())
        yield domains
        task.cancel()


async def resolve(domains, name="api.example.com", address=SERVER):
    await domains.learn(POD.packed, name, [address], TTL_S)


async def for_new_table(domains):
    """Return the addresses with which the set of PATTERN is filled when the table is written as a whole."""
    name = domain_set(PATTERN, 4)
    return set((await domains._keys([name]))[name])


async def test_an_address_is_allowed_before_the_pod_gets_it_and_only_for_a_matching_name(tmp_path, kernel):
    async with running(tmp_path, kernel) as domains:
        await resolve(domains, "example.org")
        assert not any(kernel.sets.values())
        await resolve(domains)
        assert kernel.allowed == {SERVER}


async def test_a_restart_keeps_the_allowed_addresses_but_brings_no_revoked_one_back(tmp_path, kernel):
    async with running(tmp_path, kernel) as domains:
        await resolve(domains)
        await resolve(domains, address=IN_MESH)
        domains.revoke(IN_MESH)
    async with running(tmp_path, kernel) as domains:
        assert await for_new_table(domains) == {SERVER}


async def test_a_revocation_that_the_kernel_has_rejected_is_repeated(tmp_path, kernel):
    async with running(tmp_path, kernel) as domains:
        await resolve(domains)
        kernel.is_rejecting = True
        domains.revoke(SERVER)
        assert await domains._reconciler.wait_attempted()
        kernel.is_rejecting = False
        assert not await domains._write()
        assert not kernel.allowed


@pytest.mark.parametrize("use", ["open connection", "ended connection", "unknown", "other client", None])
async def test_an_expired_address_stays_only_if_a_pod_may_be_using_it(tmp_path, kernel, monkeypatch, use):
    async with running(tmp_path, kernel) as domains:
        await resolve(domains)
        kernel.now += TTL_S + learned.IDLE_S
        if use == "open connection":
            kernel.connections = [SimpleNamespace(client=POD.packed, server=SERVER)]
        elif use == "ended connection":
            kernel.sets[USED_SETS[4]] = {SERVER}
        elif use == "unknown":
            monkeypatch.setattr(conntrack, "connections", Mock(side_effect=OSError))
        elif use == "other client":
            kernel.connections = [SimpleNamespace(client=IN_MESH, server=SERVER)]
        await domains.sweep()
        wanted = set() if use in ("other client", None) else {SERVER}
        assert kernel.allowed == wanted
        assert not kernel.sets[USED_SETS[4]], "one connection would keep the address for ever"
    async with running(tmp_path, kernel) as domains:
        assert await for_new_table(domains) == wanted


@pytest.mark.parametrize(
    ("holders", "is_allowed"),
    [(["db", None, "db"], True), ([None, "db"], True), (["db", None, "other"], False), ([None, "db", "other"], False)],
)
@pytest.mark.parametrize("change", [None, UsersChange((Entry(IPv4Address(IN_MESH), "x", "container"),), ())])
@pytest.mark.parametrize("address", [IN_MESH, ULA[0].packed[:-4] + IN_MESH], ids=["IPv4", "IPv6"])
async def test_the_address_of_a_pod_is_no_longer_allowed_once_another_pod_has_it(
    tmp_path, kernel, holders, is_allowed, change, address
):
    def give_address_to(holder):
        directory.user.return_value = holder and ("host", SimpleNamespace(display_name=holder))

    directory = Mock(owner=lambda _: "host")
    async with running(tmp_path, kernel) as domains:
        AddressReuse(directory, Mock(networks=lambda: [IPv4Network("10.32.0.0/24"), ULA], ula=ULA), domains)
        (on_users_changed,) = directory.users_changed.watch.call_args.args
        give_address_to(holders[0])
        await resolve(domains, address=address)
        for holder in holders[1:]:
            give_address_to(holder)
            on_users_changed("host", change)
        await domains._reconciler.wait_attempted()
        assert any(address in keys for keys in kernel.sets.values()) == is_allowed
