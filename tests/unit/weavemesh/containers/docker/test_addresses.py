"""A Docker container keeps its address as long as it should, and has an interface only once its rules are in place."""

import asyncio
import json
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, IPv6Network
from types import SimpleNamespace

import pytest

from tests.toolkit.waiting import until
from tests.unit.weavemesh.containers.docker.fake_dockerd import container_id
from tests.unit.weavemesh.sample_directory import SampleDirectory
from tests.unit.weavemesh.sample_pool import Disk, open_pool, running
from weavemesh.api.http_server import HttpRequest
from weavemesh.base.errors import UserError
from weavemesh.base.keyed_lock import KeyedLock
from weavemesh.containers.docker import plugin
from weavemesh.containers.docker.containers import Containers
from weavemesh.containers.docker.messages import MAC_OPTION
from weavemesh.containers.docker.reattachment import Reattachment
from weavemesh.containers.docker.reservations import reservation_collector
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.model import host_ifname

MAC = "02:42:00:00:00:01"
FIXED = "10.32.0.9"
WITH_FIXED = {"weavemesh": {"IPAMConfig": {"IPv4Address": FIXED}}}


class Host:
    """Real addresses, with a kernel and a policy enforcer that record what they are asked."""

    def __init__(self, pool):
        self.directory = SampleDirectory()
        self.addresses = PodAddresses(pool, self.directory, self)
        self.lock = KeyedLock()
        self.stopped = {}
        self.wiring = self
        self.interfaces = {}
        """The container's end of each veth pair, by the name of the host's end."""
        self.enforced = set()
        self.held = []
        self.refusal = None
        self.plugin = self.new_plugin()
        self.containers = Containers()
        self.collector = reservation_collector(self.containers, pods=self, directory=self.directory)

    def new_plugin(self):
        return plugin.Plugin(addresses=self.addresses, wiring=self, lock=self.lock, mtu=1420, before_start=self._hold)

    async def wait_for_pod(self, ident):
        if self.refusal:
            raise self.refusal
        assert not self.directory.own(ident).is_described, "a container without labels could match no policy"
        self.enforced.add(ident)

    async def attach_host_end(self, spec, _address):
        assert spec.ident in self.enforced
        self.interfaces[host_ifname(spec.ident)] = spec.ifname

    async def detach(self, name):
        self.interfaces.pop(name, None)

    async def _hold(self, ident, _netns):
        if self.refusal:
            raise self.refusal
        self.held.append(ident)

    async def ask(self, method, **content):
        answer = await self.plugin.answer(HttpRequest("POST", f"/{method}", "", json.dumps(content).encode()))
        return json.loads(answer.body)

    async def request(self, address=""):
        """Return the address of a starting container, or the error."""
        answer = await self.ask("IpamDriver.RequestAddress", PoolID="ipv4", Address=address, Options={MAC_OPTION: MAC})
        return answer.get("Err") or answer["Address"].removesuffix("/32")

    async def release(self, address):
        await self.ask("IpamDriver.ReleaseAddress", PoolID="ipv4", Address=address)

    def allocated(self):
        return {str(self.addresses.address_of(ident).ipv4) for ident in self.addresses.idents()}

    async def collect(self):
        self.directory.own_changed.notify()
        await self.collector.wait_attempted()


@pytest.fixture(autouse=True)
def unused_interfaces(monkeypatch):
    """The interfaces that dockerd has moved back to the host, or has not taken yet."""
    names = []
    monkeypatch.setattr(plugin, "_container_ifnames_on_host", lambda: names)
    monkeypatch.setattr(plugin, "RESTART_S", float("inf"))
    return names


@asynccontextmanager
async def docker_host():
    async with running(open_pool(Disk(), ipv6_range=IPv6Network("fd57::/96"))) as pool, asyncio.TaskGroup() as group:
        host = Host(pool)
        tasks = [group.create_task(part.run()) for part in (host.containers, host.collector)]
        await host.containers.changed.wait_until(lambda: host.containers.is_current)
        yield host
        for task in tasks:
            task.cancel()


async def announce(host, dockerd, action):
    """Let dockerd report an event of the container `db`, and wait until the agent has acted on it."""
    changed = asyncio.Event()
    host.containers.changed.watch(changed.set)
    dockerd.announce(action, "db")
    await changed.wait()
    await host.collector.wait_attempted()


@pytest.mark.parametrize("end", ["destroy", "disconnect"])
async def test_a_fixed_address_is_reserved_until_its_container_gives_it_up(dockerd, end):
    dockerd.add_container("db", networks=WITH_FIXED)
    dockerd.add_container("other", is_running=False, networks={"weavemesh": {"IPAMConfig": {"IPv4Address": "1.2.3.4"}}})
    async with docker_host() as host:
        await host.request(FIXED)
        await host.release(FIXED)
        await host.collect()
        assert host.allocated() == {FIXED}, "dockerd has not reported the container's end yet"
        dockerd.add_container("db", is_running=False, networks=WITH_FIXED)
        await announce(host, dockerd, "die")
        assert host.allocated() == {FIXED}
        assert list(host.stopped.values()) == ["db"]
        assert not host.containers.running
        assert await host.request() != FIXED
        if end == "destroy":
            del dockerd.containers[container_id("db")]
        else:
            dockerd.add_container("db", is_running=False)
        await announce(host, dockerd, end)
        assert FIXED not in host.allocated()
        assert len(host.allocated()) == 1
        assert not host.stopped


async def test_a_container_that_stopped_before_the_agent_started_keeps_its_fixed_address(dockerd):
    dockerd.add_container("db", is_running=False, networks=WITH_FIXED)
    async with docker_host() as host:
        await host.request(FIXED)
        await host.release(FIXED)
        await host.collect()
        assert host.allocated() == {FIXED}
        assert await host.request(FIXED) == FIXED


@pytest.mark.usefixtures("dockerd")
async def test_a_fixed_address_that_is_released_after_its_container_was_removed_is_not_reserved():
    async with docker_host() as host:
        await host.request(FIXED)
        await host.release(FIXED)
        await host.collect()
        assert not host.allocated()


async def test_no_reservation_ends_while_dockerd_does_not_answer(dockerd, monkeypatch):
    monkeypatch.setattr("weavemesh.containers.docker.containers.RETRY_S", 1e9)
    async with docker_host() as host:
        await host.request(FIXED)
        dockerd.hang_up()
        await until(lambda: not host.containers.is_current)
        await host.release(FIXED)
        await host.collect()
        assert host.allocated() == {FIXED}


@pytest.mark.usefixtures("dockerd")
async def test_a_reservation_that_is_used_while_it_is_examined_stays():
    async with docker_host() as host:
        await host.request(FIXED)
        (ident,) = host.addresses.idents()
        await host.collect()
        async with host.lock.take(host_ifname(ident)):
            await host.addresses.release(ident)
            host.directory.own_changed.notify()
            # Let the collector run until it waits for the lock.
            for _ in range(10):
                await asyncio.sleep(0)
            host.addresses.publish(ident, "db", {})
        await host.collector.wait_attempted()
        assert host.allocated() == {FIXED}


@pytest.mark.usefixtures("dockerd")
async def test_another_address_is_released_with_its_interface_and_offered_again_for_a_restart():
    async with docker_host() as host:
        first = await host.request()
        second = await host.request()
        assert first != second, "both have the same MAC address"
        await host.release(second)
        assert host.allocated() == {first}
        assert len(host.interfaces) == 1
        assert await host.request() == second


@pytest.mark.usefixtures("dockerd")
async def test_dockerd_cannot_release_the_address_of_another_runtime():
    async with docker_host() as host:
        await host.addresses.allocate("podman/0123/eth0", [IPv4Address(FIXED)], deadline_s=60)
        await host.release(FIXED)
        assert await host.request(FIXED) != FIXED
        assert host.addresses.idents() == ("podman/0123/eth0",)


@pytest.mark.usefixtures("dockerd")
async def test_a_fixed_address_is_taken_only_from_a_container_that_has_ended(unused_interfaces):
    async with docker_host() as host:
        await host.request(FIXED)
        unused_interfaces += host.interfaces.values()
        assert "choose another --ip" in await host.request(FIXED), "the first one is starting"
        host.plugin = host.new_plugin()
        assert await host.request(FIXED) == FIXED, "the first one has ended while no agent ran"
        unused_interfaces.clear()
        host.plugin = host.new_plugin()
        assert "choose another --ip" in await host.request(FIXED), "the second one runs"


@pytest.mark.usefixtures("dockerd")
async def test_an_address_whose_interface_stays_unused_is_released(unused_interfaces, monkeypatch):
    monkeypatch.setattr(plugin, "UNUSED_S", 1e9)
    async with docker_host() as host:
        await host.request()
        unused_interfaces += host.interfaces.values()
        in_use = await host.request()
        await host.plugin.collect()
        assert len(host.allocated()) == 2
        monkeypatch.setattr(plugin, "UNUSED_S", -1.0)
        await host.plugin.collect()
        assert host.allocated() == {in_use}


@pytest.mark.usefixtures("dockerd")
async def test_no_container_starts_without_its_rules():
    async with docker_host() as host:
        address = await host.request()
        for refusal in (None, UserError("no rules", remedy="wait")):
            host.refusal = refusal
            await host.ask("NetworkDriver.CreateEndpoint", EndpointID="e", Interface={"Address": f"{address}/32"})
            joined = await host.ask("NetworkDriver.Join", EndpointID="e", SandboxKey="/netns")
            assert ("Err" in joined) == bool(refusal)
        assert host.held == list(host.addresses.idents())
        assert "no rules" in await host.request()
        assert host.allocated() == {address}


@pytest.mark.usefixtures("dockerd")
async def test_a_network_must_have_the_whole_range_and_the_addresses_of_the_mesh():
    async with docker_host() as host:
        whole = str(host.addresses.mesh()[0])
        assert (await host.ask("IpamDriver.RequestPool", Pool=whole))["Pool"] == whole
        for pool in ({}, {"Pool": "10.32.0.0/28"}, {"Pool": whole, "SubPool": "10.32.0.0/28"}):
            assert "Err" in await host.ask("IpamDriver.RequestPool", **pool)
        for spaces, is_accepted in ((["weavemesh"], True), (["LocalDefault"], False), ([], False)):
            answer = await host.ask("NetworkDriver.CreateNetwork", IPv4Data=[{"AddressSpace": name} for name in spaces])
            assert ("Err" not in answer) == is_accepted


@pytest.mark.parametrize(
    ("state", "calls", "stopped"),
    [("removed", ["DEL"], []), ("stopped", [], ["db"]), ("restarted", ["ADD"], []), ("intact", [], [])],
)
async def test_an_attached_container_keeps_its_address_until_it_is_removed(dockerd, state, calls, stopped):
    ident = f"attached/{container_id('db')}/eth1"
    performed = []

    async def perform(call):
        performed.append(call)

    async def check(*_, **__):
        return ["the interface is gone"] if state == "restarted" else []

    if state != "removed":
        dockerd.add_container("db", is_running=state != "stopped", labels={"app": "db"})
    async with docker_host() as host:
        host.wiring = SimpleNamespace(check=check)
        await host.addresses.allocate(ident, [], deadline_s=60)
        host.addresses.publish(ident, "db", None)
        await host.addresses.allocate("podman/0123/eth0", [], deadline_s=60)
        reattachment = Reattachment(host, perform)
        await reattachment._follow(container_id("other"))
        assert not performed
        await reattachment._follow(None)
        assert [call.environment["CNI_COMMAND"] for call in performed] == calls
        assert list(host.stopped.values()) == stopped
        assert ident in host.addresses.idents()
        assert (host.directory.own(ident) is None) == (state == "stopped")
        if state == "restarted":
            assert json.loads(performed[0].stdin)["args"]["cni"]["labels"] == [{"key": "app", "value": "db"}]


@pytest.mark.usefixtures("dockerd")
async def test_a_container_gets_no_ipv6_address_but_that_of_its_ipv4_address():
    async with docker_host() as host:
        request = {"PoolID": "ipv6", "Options": {MAC_OPTION: MAC}}
        assert "no IPv4 address" in (await host.ask("IpamDriver.RequestAddress", **request))["Err"]
        await host.request(FIXED)
        assert (await host.ask("IpamDriver.RequestAddress", **request))["Address"] == "fd57::a20:9/128"
        assert "Err" in await host.ask("IpamDriver.RequestAddress", **request, Address="fd57::a20:8")


@pytest.mark.usefixtures("dockerd")
@pytest.mark.parametrize("ipv6", ["", "fd57::a20:9/128"])
async def test_a_container_routes_the_mesh_through_its_own_interface(ipv6):
    async with docker_host() as host:
        await host.request(FIXED)
        interface = {"Address": f"{FIXED}/32", "AddressIPv6": ipv6}
        await host.ask("NetworkDriver.CreateEndpoint", EndpointID="e", Interface=interface)
        routes = (await host.ask("NetworkDriver.Join", EndpointID="e"))["StaticRoutes"]
        ranges = [str(network) for network in host.addresses.mesh()]
        assert [route["Destination"] for route in routes if "NextHop" in route] == (ranges if ipv6 else ranges[:1])


@pytest.mark.usefixtures("dockerd")
async def test_a_deeply_nested_request_is_refused_and_not_taken_for_a_bug():
    # Since Python 3.14, only the size of the stack limits the decoder's depth.
    body = b'{"Unknown": ' + b"[" * 1_000_000 + b"]" * 1_000_000 + b"}"
    async with docker_host() as host:
        answer = await host.plugin.answer(HttpRequest("POST", "/IpamDriver.RequestAddress", "", body))
        assert answer.status == 400 and "while deserializing" in json.loads(answer.body)["Err"]
        assert not host.allocated()
