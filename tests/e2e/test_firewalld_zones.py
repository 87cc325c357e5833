"""What firewalld's zone `trusted` opens, and the guides' recipes that open less."""

import select
import socket
from functools import partial
from itertools import product

import pytest

from tests.toolkit.agent import addresses_of, bring_up, notes_of, wait_until_connected, wait_until_well
from tests.toolkit.current_firewalld import START, install_firewalld
from tests.toolkit.lab import wait_until
from tests.toolkit.multicast import Member, wait_until_served
from tests.toolkit.pages import blocks
from tests.toolkit.skips import require

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

ZONE = "docs/guides/nat-and-firewalls.md", "A firewalld zone for the mesh"
POLICY = "docs/guides/routes.md", "A gateway with firewalld"
TIMEOUT_S = 5


@pytest.fixture(params=["installed", "current"])
def host(request, pair):
    """The first host of the pair, with firewalld running and only the mesh's port open."""
    require("firewalld", "dbus-daemon")
    one, _ = pair
    if request.param == "current":
        install_firewalld(one)
    one.run("sh", "-ec", START, timeout_s=300)
    one.run("firewall-cmd", "--permanent", "--add-port=6783/tcp", "--add-port=6783/udp")
    one.run("firewall-cmd", "--reload")
    return one


def follow(host, recipe):
    (block,) = blocks(*recipe)
    host.run("sh", "-ec", block.text, timeout_s=300)


def arrives(client, server, address, kind=socket.SOCK_STREAM):
    """Whether a connection or datagram reaches a listener. Without one, a rejection would look like a refusal."""
    new_socket = partial(socket.socket, socket.AF_INET6 if ":" in str(address) else socket.AF_INET, kind)
    with server.call(new_socket) as listener, client.call(new_socket) as sender:
        listener.bind(("", 0))
        if kind == socket.SOCK_STREAM:
            listener.listen()
        sender.settimeout(TIMEOUT_S)
        try:
            sender.connect((str(address), listener.getsockname()[1]))
            sender.send(b"?")
        except OSError:
            return False
        return listener in select.select([listener, sender], [], [], TIMEOUT_S)[0]


def open_ports(host, *clients):
    """Whether each client reaches a port that firewalld has not opened, by TCP and UDP in both address families."""
    ipv4, ipv6 = addresses_of(host)
    cases = product(clients, (ipv4, ipv6), (socket.SOCK_STREAM, socket.SOCK_DGRAM))
    return {arrives(client, host, address, kind) for client, address, kind in cases}


def assert_only_the_mesh_works(host, mine, theirs):
    wait_until_connected(mine, theirs)
    wait_until(lambda: "trusted zone" not in notes_of(host), what="the end of the note")
    assert open_ports(host, mine, theirs, theirs.machine) == {False}
    assert not arrives(mine, host, "192.0.2.1")
    assert arrives(mine, theirs.machine, "192.0.2.2")
    for client, server in ((mine, theirs), (theirs, mine)):
        assert arrives(client, server, server.ipv4) and arrives(client, server, server.ipv6)
        with Member(server, "239.1.1.1") as ipv4, Member(server, "ff05::1234") as ipv6:
            wait_until_served(client, ipv4, ipv6)
    for transport in ("+notcp", "+tcp"):
        answer = mine.run("dig", "+short", transport, "@169.254.1.1", "other.mesh.internal").stdout
        assert answer.split() == addresses_of(theirs.machine)[:1]
    wait_until_well(host, theirs.machine)


def test_a_zone_of_its_own_closes_the_ports_that_trusted_has_opened(host, pair):
    mine, theirs = bring_up(*pair)
    wait_until_connected(mine, theirs)
    assert not arrives(theirs.machine, host, "192.0.2.1")
    assert open_ports(host, mine, theirs, theirs.machine) == {True}
    wait_until(lambda: "trusted zone" in notes_of(host), what="the note")

    follow(host, ZONE)
    assert_only_the_mesh_works(host, mine, theirs)
    host.run("firewall-cmd", "--reload")
    assert_only_the_mesh_works(host, mine, theirs)

    host.weavemesh("down")
    assert host.run("firewall-cmd", "--get-zone-of-interface=wm+").stdout.strip() == "weavemesh"
    host.weavemesh("up")
    assert_only_the_mesh_works(host, mine, theirs)


def test_the_agent_leaves_an_earlier_zone_alone(host, pair):
    follow(host, ZONE)
    assert_only_the_mesh_works(host, *bring_up(*pair))


def test_a_policy_lets_a_network_into_the_mesh_but_not_into_the_gateway(host, pair, lab):
    office = lab.machine("office")
    lab.wire(host, "eth1=172.20.0.2/24", office, "eth0=172.20.0.9/24")
    office.ip("route", "add", "10.32.0.0/12", "via", "172.20.0.2")
    mine, theirs = bring_up(*pair)
    wait_until_connected(mine, theirs)
    host.weavemesh("expose")
    assert not arrives(office, theirs, theirs.ipv4)

    follow(host, POLICY)
    wait_until(
        lambda: arrives(office, mine, mine.ipv4) and arrives(office, theirs, theirs.ipv4), what="the policy to apply"
    )
    assert not arrives(office, host, "172.20.0.2") and not arrives(office, host, addresses_of(host)[0])
