"""The host forwards packets only once the rules keep it from routing between its own networks."""

import asyncio
from contextlib import asynccontextmanager
from ipaddress import ip_network
from types import SimpleNamespace

import pytest

from tests.toolkit.nft_evaluator import assert_verdicts
from tests.unit.weavemesh.fake_kernel import FakeKernel
from tests.unit.weavemesh.sample_agent import ADDRESSES
from tests.unit.weavemesh.sample_kernel import SampleKernel
from tests.unit.weavemesh.sample_pool import UNIVERSE
from weavemesh.linux import claims, original_settings, sysctl
from weavemesh.linux.firewalls.transit import TransitFilter
from weavemesh.linux.host_view import HostViewer
from weavemesh.linux.netlink.rtnetlink import RouteSocket
from weavemesh.linux.sysctl import FORWARDING

OFF = dict.fromkeys(FORWARDING.values(), "0")


class Host(SampleKernel):
    """It has two networks, and forwards nothing yet. `path` has its sysctls and its run directory."""

    def __init__(self, path, patch):
        super().__init__(patch)
        self.path = path
        self.kernel = FakeKernel()
        self.kernel.interfaces = self.links
        self.forwarding_file = None
        self.routed = set()
        """The names of the interfaces that have a route."""
        for name, kind in {"eth0": "", "eth1": "", "docker0": "bridge"}.items():
            self.add_link(name, kind)
        patch.setattr(RouteSocket, "others_routes", self._routes)
        patch.setattr(original_settings, "_forwarding_file", lambda _: self.forwarding_file)
        patch.setattr(original_settings, "Settings", lambda: sysctl.Settings(path))

    @property
    def table(self):
        return self.kernel.tables.get(claims.TRANSIT.name)

    def _routes(self):
        destination = ip_network("172.30.0.0/24")
        return [SimpleNamespace(index=self.links[name].index, destination=destination) for name in self.routed]

    @asynccontextmanager
    async def running(self, *, gateways=()):
        viewer = HostViewer("wm0", kernel=self.kernel)
        transit = TransitFilter(
            self.path,
            kernel=self.kernel,
            viewer=viewer,
            interface="wm0",
            mesh=[UNIVERSE],
            gateways=lambda: gateways,
            is_node=False,
        )
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            task = group.create_task(transit.run())
            yield transit
            task.cancel()

    def check(self, rows):
        assert_verdicts(rows, self.table, addresses=ADDRESSES)


@pytest.fixture
def host(tmp_path, monkeypatch):
    return Host(tmp_path, monkeypatch)


async def test_forwarding_is_enabled_only_after_the_kernel_has_the_rules(host):
    async with host.running() as transit:
        assert await transit.before_sysctl_change(OFF)
        host.check("""
            drop   eth0    lan > eth1 internet
            accept docker0 lan > eth0 internet
            accept wmv1    pod > eth0 internet
        """)


async def test_forwarding_stays_off_if_the_kernel_refuses_the_rules(host):
    host.kernel.rejected.add("transit")
    async with host.running() as transit:
        assert not await transit.before_sysctl_change(OFF)


async def test_a_later_bridge_with_a_network_card_is_one_of_the_hosts_own_networks(host):
    async with host.running() as transit:
        await transit.before_sysctl_change(OFF)
        host.add_link("br0", "bridge")
        host.add_link("usb0", "", master=host.links["br0"].index)
        host.add_link("br1", "bridge")
        host.kernel.notify()
        await transit._reconciler.passes.wait_until(lambda: "usb0" in transit.rules.families[4].closed)
        await transit._table.wait_attempted()
        host.check("""
            drop   usb0 lan > eth0 internet
            drop   br0  lan > eth0 internet
            accept br1  lan > eth0 internet
        """)


@pytest.mark.parametrize(("gateways", "verdict"), [([UNIVERSE[1].packed], "accept"), ([], "drop")])
async def test_a_cni_bridge_is_known_by_its_stored_gateway_address(host, gateways, verdict):
    """The tunnel device lacks that address after `weavemesh down`, or once the host has another."""
    host.add_link("cni0", "bridge")
    host.kernel.add_address("cni0", f"{UNIVERSE[1]}/25")
    async with host.running(gateways=gateways) as transit:
        await transit.before_sysctl_change(OFF)
        host.check(f"{verdict} cni0 pod > eth0 internet")


async def test_an_interface_that_forwarded_before_keeps_doing_so(host):
    async with host.running() as transit:
        await transit.before_sysctl_change(OFF | {"net/ipv4/conf/eth1/forwarding": "1"})
        host.check("accept eth1 192.168.1.7 > eth0 198.51.100.7 \n drop eth0 198.51.100.7 > eth1 192.168.1.7")


@pytest.mark.parametrize("router_by", ["file", "docker"])
async def test_a_host_that_would_be_a_router_without_the_agent_is_one(host, router_by):
    async with host.running() as transit:
        await transit.before_sysctl_change(OFF)
        if router_by == "file":
            host.forwarding_file = host.path / "router.conf"
        else:
            original_settings.record_takeover(host.path, {4: original_settings.DOCKER, 6: original_settings.DOCKER})
        await transit.ready()
        assert host.table is None


@pytest.mark.parametrize(
    ("later", "forwarding", "is_in_doubt"),
    [(None, "0", False), ("podman0 bridge", "1", False), ("br0 bridge", "1", True), ("tun0 tun", "1", True)],
)
def test_forwarding_is_turned_off_again_unless_a_later_interface_may_need_it(host, later, forwarding, is_in_doubt):
    switch = host.path / FORWARDING[4]
    switch.parent.mkdir(parents=True)
    original_settings.record(host.path, {FORWARDING[4]: "0"})
    switch.write_text("1")
    # A later agent finds the value that the first one has set.
    original_settings.record(host.path, {FORWARDING[4]: "1", sysctl.DEFAULT_ACCEPT_RA: "1"})
    if later:
        name, kind = later.split()
        host.add_link(name, kind)
        host.routed.add(name)
    original_settings.restore(host.path, reserved_ports=range(0))
    assert switch.read_text() == forwarding
    assert original_settings.left_on_in_doubt(host.path) == is_in_doubt
