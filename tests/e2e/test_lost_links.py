"""When a host loses a routed network's link or route, its connections there do not follow the default route."""

import socket
from contextlib import ExitStack, contextmanager

import pytest

from tests.toolkit import office
from tests.toolkit.lab import wait_until
from tests.toolkit.leaks import PORT, leaked
from tests.toolkit.office import NETWORK, NETWORK6, wait_for_route

pytestmark = pytest.mark.root

WIDE = "172.20.0.0/16", "fd20::/48"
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
def connections(host, lan):
    """Connect the office to the host in both address families, and yield the host's sockets."""
    with ExitStack() as stack:
        server = host.call(lambda: socket.create_server(("", PORT), family=socket.AF_INET6, dualstack_ipv6=True))
        stack.enter_context(server)
        for address in ("172.20.0.2", "fd20::2"):
            stack.enter_context(lan.call(lambda: socket.create_connection((address, PORT), timeout=30)))  # noqa: B023
        yield [stack.enter_context(server.accept()[0]) for _ in range(2)]


def leaks(host, sockets):
    """Return how many packets leave through the default route when the host writes to each socket."""
    for connection in sockets:
        connection.send(b"secret")
    return leaked(host)


@pytest.mark.parametrize(("gateway", "lost"), [("one", "link"), ("one", "routes"), ("absent", "link")])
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
