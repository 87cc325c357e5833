"""When a host loses a routed network's link or route, its connections there do not follow the default route."""

import socket
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from tests.toolkit import office
from tests.toolkit.lab import wait_until
from tests.toolkit.leaks import PORT, leaked
from tests.toolkit.office import NETWORK, NETWORK6, PRINTER, PRINTER6, wait_for_route

pytestmark = pytest.mark.root

WIDE = "172.20.0.0/16", "fd20::/48"
FAR_CLIENTS = "172.20.9.9", "fd20:0:0:9::9"
LOSSES = {"link": "ip link set lan0 down", "routes": f"ip route delete {NETWORK}; ip route delete {NETWORK6}"}
COUNTING = (
    "table inet wm_leaks { chain out { type filter hook postrouting priority 500; "
    f'oifname "eth0" tcp sport {PORT} counter; }}; }}'
)


@pytest.fixture
def site(lab, pair):
    """A host with a link into the office, and the office."""
    host, _ = pair
    lan = office.office_behind(lab, host)
    host.run("sysctl", "-w", "net.ipv6.conf.lan0.keep_addr_on_down=1")
    host.ip("address", "add", "2001:db8:1::1/64", "dev", "eth0", "nodad")
    for router in ("192.0.2.2", "2001:db8:1::2"):
        host.ip("route", "add", "default", "via", router)
    host.nft(COUNTING)
    return host, lan


@contextmanager
def connections(host, lan, *, sources=("0.0.0.0", "::")):
    """Connect the office to the host in both address families, and yield the host's sockets."""
    with ExitStack() as stack:
        server = host.call(lambda: socket.create_server(("", PORT), family=socket.AF_INET6, dualstack_ipv6=True))
        stack.enter_context(server)
        for address, source in zip(("172.20.0.2", "fd20::2"), sources, strict=True):
            stack.enter_context(lan.call(partial(socket.create_connection, (address, PORT), 30, (source, 0))))
        yield [stack.enter_context(server.accept()[0]) for _ in range(2)]


def routes_to(host, network):
    return host.ip("-6" if ":" in network else "-4", "route", "show", "table", "all", "exact", network)


def leaks(host, sockets):
    """Return how many packets leave through the default route when the host writes to each socket."""
    for connection in sockets:
        connection.send(b"secret")
    return leaked(host)


@pytest.mark.parametrize("lost", LOSSES)
@pytest.mark.parametrize("gateway", ["one", "absent"])
def test_a_host_inside_the_network_becomes_a_client_without_a_leak(site, gateway, lost):
    host, lan = site
    host.weavemesh("up", *(f"--route={network}={gateway}" for network in (NETWORK, NETWORK6)))
    with connections(host, lan) as sockets:
        host.run("sh", "-ec", LOSSES[lost])
        for network, family in ((NETWORK, "-4"), (NETWORK6, "-6")):
            wait_for_route(host, network, state="no-gateway")
            wait_until(lambda: f"to {network}" in host.ip(family, "rule"), what="the rule for replies")  # noqa: B023
        assert leaks(host, sockets) == 0


def test_a_host_in_a_subnet_of_the_network_needs_no_agent_to_prevent_a_leak(site):
    host, lan = site
    host.weavemesh("up", *(f"--route={network}=absent" for network in WIDE))
    host.weavemesh("stop")
    with connections(host, lan) as sockets:
        host.ip("link", "set", "lan0", "down")
        assert leaks(host, sockets) == 0


def test_a_host_in_a_subnet_of_the_network_answers_the_other_subnets_only_through_that_link(site):
    host, lan = site
    for network, router, client in zip(WIDE, (PRINTER, PRINTER6), FAR_CLIENTS, strict=True):
        host.ip("route", "add", network, "via", router)
        lan.ip("address", "add", client, "dev", "lo")
    host.weavemesh("up", *(f"--route={network}=absent" for network in WIDE))
    with connections(host, lan, sources=FAR_CLIENTS) as sockets:
        for network in WIDE:
            host.ip("route", "delete", network, "dev", "lan0")
            wait_until(lambda: "lan0" not in routes_to(host, network), what="the end of the copy")  # noqa: B023
        assert leaks(host, sockets) == 0


def test_a_gateway_without_its_route_answers_only_ssh(lab, pair):
    host, _ = pair
    router = lab.machine("router")
    lab.wire(host, "wan0=198.51.100.1/24", router, "eth0=198.51.100.2/24")
    router.ip("address", "add", "172.20.0.9", "dev", "lo")
    router.ip("route", "add", "198.51.100.1", "dev", "eth0", "src", "172.20.0.9")
    for network in ("default", NETWORK):
        host.ip("route", "add", network, "via", "198.51.100.2")
    host.weavemesh("up", f"--route={NETWORK}=one")
    assert router.reaches("198.51.100.1", PORT)
    host.ip("route", "delete", NETWORK)
    wait_for_route(host, NETWORK, state="no-gateway")
    wait_until(lambda: router.reaches("198.51.100.1", 22, seconds=1), what="the reply from the ssh port")
    assert not router.reaches("198.51.100.1", PORT, seconds=1)
