"""Interfaces and routes of pods in a real namespace: the details that a container runtime does not see.

`test_pods.py` tests what a runtime sees.
"""

import asyncio
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

import pytest

from tests.toolkit.lab import Pod
from weavemesh.containers.pods import wiring as pods_wiring
from weavemesh.containers.pods.model import DEFAULT_ROUTES, AttachmentSpec, PodAddress, PodLink, host_ifname, pod_mac
from weavemesh.linux.host_kernel import HostKernel

pytestmark = pytest.mark.root

MESH = (IPv4Network("10.32.0.0/12"), IPv6Network("fd57::a20:0/108"))
FIRST = PodAddress(IPv4Address("10.32.0.5"), IPv6Address("fd57::a20:5"))
NAME = host_ifname("net/c1/eth0")


@pytest.fixture
def container(machine):
    """A network namespace on a host that forwards, without any agent."""
    machine.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
    machine.ip("netns", "add", "pod")
    return Pod(machine, "pod")


def attach(container, **changes):
    known = {"ifname": "eth0", "mtu": 1380, "mesh": MESH, **changes}
    with container.netns.open() as netns:
        order = AttachmentSpec("net/c1/eth0", netns.fileno(), **known)  # the test's own keywords
        return container.machine.call(lambda: pods_wiring.attach(order, FIRST))


def check(container):
    with container.netns.open() as netns:
        return container.machine.call(lambda: pods_wiring.check("net/c1/eth0", netns.fileno(), "eth0", FIRST))


def ip(container, *words):
    return container.run("ip", *words).stdout


def test_a_pod_without_a_default_route_gets_one(container):
    wired = attach(container)
    assert wired.routes == DEFAULT_ROUTES
    assert "default via 169.254.1.1" in ip(container, "route")
    assert "10.32.0.0/12" not in ip(container, "route")


def test_an_existing_default_route_is_kept_and_the_mesh_gets_a_route(container):
    ip(container, "link", "add", "other", "type", "veth", "peer", "name", "far")
    ip(container, "link", "set", "other", "up")
    ip(container, "route", "add", "default", "dev", "other")
    wired = attach(container)
    assert wired.routes == (MESH[0], DEFAULT_ROUTES[1])
    routes = ip(container, "route")
    assert "default dev other" in routes and "10.32.0.0/12 via 169.254.1.1 dev eth0" in routes
    assert "default via fe80::1" in ip(container, "-6", "route")


def test_a_pod_can_have_only_a_route_to_the_mesh_and_its_own_mac(container):
    wired = attach(container, is_default=False, mac="02:00:00:00:00:07", ifname="mesh0")
    assert (wired.routes, wired.mac) == (MESH, "02:00:00:00:00:07")
    assert "02:00:00:00:00:07" in ip(container, "link", "show", "mesh0")
    assert "lladdr 02:00:00:00:00:07" in container.machine.ip("neigh", "show", "nud", "permanent")
    assert "default" not in ip(container, "route")


def test_detaching_removes_the_interface_and_its_routes(container):
    attach(container)
    assert check(container) == ()
    assert container.machine.call(lambda: pods_wiring.detach(NAME)) is True
    assert "10.32.0.5" not in container.machine.ip("route")
    assert "fd57::a20:5" not in container.machine.ip("-6", "route")
    assert check(container) == (f"the host's interface {NAME} is missing",)
    assert container.machine.call(lambda: pods_wiring.detach(NAME)) is False
    assert container.machine.call(lambda: pods_wiring.list_pod_links(HostKernel(), {})) == {}


def test_the_interfaces_get_no_other_address(container):
    attach(container)
    assert "inet" not in container.machine.ip("address", "show", NAME)
    assert "fe80" not in ip(container, "address", "show", "eth0")


def test_links_are_found_with_their_idents_and_labels(container):
    attach(container, label="shop/web")
    container.machine.ip("link", "add", "wmv0123456789", "type", "veth", "peer", "name", "wmvother")
    wiring = pods_wiring.PodWiring(HostKernel())
    found = container.machine.call_async(wiring.list_pod_links)
    asyncio.run(wiring.close())
    mac = pod_mac("net/c1/eth0")
    assert set(found) == {
        PodLink(NAME, "net/c1/eth0", "shop/web", ipv4=FIRST.ipv4, mac=mac),
        PodLink("wmv0123456789", None, "", is_complete=False),
    }
