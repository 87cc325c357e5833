"""The routes of a BGP speaker are neither decoded nor reported, unless they bear on the networks that matter."""

import asyncio
from ipaddress import ip_network
from operator import attrgetter

import pytest

from weavemesh.linux.host_view import HostViewer
from weavemesh.linux.netlink.host_monitor import HostWatch
from weavemesh.linux.netlink.rtnetlink import RouteSocket

NETWORKS = ip_network("10.32.0.0/12"), ip_network("fd20::/64")
UNRELATED = "10.48.0.0/24 via 192.0.2.2", "10.0.0.0/11 via 192.0.2.2 table 7", "fd21::/64 via fd00::2"
RELATED = (
    "10.47.255.0/24 via 192.0.2.2",
    "10.0.0.0/8 via 192.0.2.2 table 7",
    "fd20::/16 via fd00::2",
    "172.16.0.0/24 via 10.32.0.1 dev wm-up onlink",
    "172.16.1.0/24 dev wm-up",
    "172.16.2.0/24 nexthop via 192.0.2.2 nexthop via 192.0.2.3",
    "128.0.0.0/1 via 192.0.2.2",
)


@pytest.fixture
def router(machine):
    """A host whose link causes no events of its own: it has no link-local address, and its carrier is known."""
    for line in (
        "link add wm-up type veth peer name wm-down",
        *(f"link set {end} {setting}" for setting in ("addrgenmode none", "up") for end in ("wm-up", "wm-down")),
        "address add 192.0.2.1/24 dev wm-up",
        "address add fd00::1/64 dev wm-up nodad",
        "link show wm-up",
        "link show wm-down",
    ):
        machine.ip(*line.split())
    return machine


def destinations(routes):
    return {ip_network(route.split()[0]) for route in routes}


def test_only_related_routes_are_read(router):
    for route in (*UNRELATED, *RELATED):
        router.ip("route", "add", *route.split())

    def read(networks):
        return {route.destination for route in HostViewer("wm0").read(networks).routes}

    related = router.call(lambda: read(NETWORKS))
    assert related >= destinations(RELATED)
    assert router.call(lambda: read("all")) - related == destinations(UNRELATED)


@pytest.mark.parametrize(
    ("kind", "unreported", "reported"),
    [
        (
            "routes",
            [f"{verb} {route}" for verb in ("add", "delete") for route in UNRELATED],
            [*(f"add {route}" for route in RELATED), "replace 172.16.1.0/24 via 192.0.2.2"],
        ),
        (
            "tunnel",
            ["add 10.48.0.0/24 via 192.0.2.2", "replace 10.48.0.0/24 via 192.0.2.3", "add 10.32.0.0/24 dev lo"],
            ["replace 10.32.0.0/24 via 192.0.2.3"],
        ),
    ],
)
def test_only_changes_of_related_routes_are_reported(router, kind, unreported, reported):
    async def scenario():
        watch = HostWatch.open("wm0", kind, networks=lambda: NETWORKS)
        for change in unreported:
            router.ip("route", *change.split())
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.3):
                await watch.changed(settle_s=0)
        for change in reported:
            router.ip("route", *change.split())
            async with asyncio.timeout(60):
                await watch.changed(settle_s=0)
        watch.close()

    router.call_async(scenario)


def test_a_follower_hears_only_of_its_own_networks_and_outlives_the_one_that_reads_the_socket(router):
    async def scenario():
        viewer, heard = HostViewer("wm0"), asyncio.Queue()

        def follow(name, networks):
            return group.create_task(viewer.follow(lambda: heard.put_nowait(name), networks=lambda: networks))

        async def expect(*names):
            assert [await heard.get() for _ in names] == [*names] and heard.empty()

        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            first, second = follow("first", NETWORKS), follow("second", [ip_network("10.48.0.0/16")])
            await expect("first", "second")
            router.ip("route", "add", "10.48.0.0/24", "via", "192.0.2.2")
            await expect("second")
            router.ip("route", "add", "10.47.0.0/24", "via", "192.0.2.2")
            await expect("first")
            router.ip("rule", "add", "table", "7")
            await expect("first", "second")
            first.cancel()
            await expect("second")
            router.ip("route", "add", "10.48.1.0/24", "via", "192.0.2.2")
            await expect("second")
            second.cancel()

    router.call_async(scenario)


def test_the_details_of_a_raw_link_are_those_of_a_decoded_one(router):
    router.ip("link", "add", "wm-bridge", "mtu", "1400", "type", "bridge")
    router.ip("link", "set", "wm-down", "down", "master", "wm-bridge")

    def read():
        with RouteSocket() as netlink:
            return [(raw, netlink.link(raw.name)) for raw in netlink.raw_links()]

    pairs, details = router.call(read), attrgetter("index", "kind", "mtu", "up", "master")
    assert [details(raw) for raw, _ in pairs] == [details(link) for _, link in pairs]
    carriers = {raw.name: raw.has_carrier for raw, _ in pairs}
    assert carriers.items() >= {"lo": True, "wm-up": False, "wm-down": False, "wm-bridge": False}.items()
