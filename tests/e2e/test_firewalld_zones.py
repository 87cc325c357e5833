"""What the mesh reaches on a host with firewalld, by default and after the guides' recipes."""

import re
import select
import socket
from functools import partial
from itertools import product

import pytest

from tests.toolkit.agent import addresses_of, bring_up, wait_until_connected, wait_until_well
from tests.toolkit.current_firewalld import START, install_firewalld
from tests.toolkit.lab import wait_until
from tests.toolkit.multicast import Member, wait_until_served
from tests.toolkit.pages import blocks
from tests.toolkit.skips import require

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

ZONE = "docs/guides/nat-and-firewalls.md", "A firewalld zone for the mesh"
POLICY = "docs/guides/routes.md", "A gateway with firewalld"
TIMEOUT_S = 5
TCP = (socket.SOCK_STREAM,)
TABLE = "weavemesh-host-ports"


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


def arrives(client, server, address, kind=socket.SOCK_STREAM, port=0):
    """Whether a connection or datagram reaches a listener. Without one, a rejection would look like a refusal."""
    new_socket = partial(socket.socket, socket.AF_INET6 if ":" in str(address) else socket.AF_INET, kind)
    with server.call(new_socket) as listener, client.call(new_socket) as sender:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("", port))
        if kind == socket.SOCK_STREAM:
            listener.listen()
        sender.settimeout(TIMEOUT_S)
        try:
            sender.connect((str(address), listener.getsockname()[1]))
            sender.send(b"?")
        except OSError:
            return False
        return listener in select.select([listener, sender], [], [], TIMEOUT_S)[0]


def open_ports(host, *clients, port=0, kinds=(socket.SOCK_STREAM, socket.SOCK_DGRAM)):
    """Whether each client reaches a port, by default one that firewalld has not opened, in both address families."""
    ipv4, ipv6 = addresses_of(host)
    cases = product(clients, (ipv4, ipv6), kinds)
    return {arrives(client, host, address, kind, port) for client, address, kind in cases}


def assert_only_the_mesh_works(host, mine, theirs):
    wait_until_connected(mine, theirs)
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


def test_the_mesh_reaches_only_ssh_and_what_the_default_zone_opens(host, pair):
    host.run("firewall-cmd", "--remove-service=ssh")
    host.run("firewall-cmd", "--add-port=7000-7010/tcp", "--add-port=7000-7010/udp")
    host.run("firewall-cmd", "--add-rich-rule=rule family=ipv4 source address=203.0.113.9 drop")
    host.run("firewall-cmd", "--add-rich-rule=rule port port=7005 protocol=tcp reject")
    mine, theirs = bring_up(*pair)
    clients = mine, theirs, theirs.machine
    assert_only_the_mesh_works(host, mine, theirs)
    assert open_ports(host, *clients, port=22, kinds=TCP) == open_ports(host, *clients, port=7010) == {True}
    assert open_ports(host, *clients, port=7011) == open_ports(host, *clients, port=7005, kinds=TCP) == {False}

    def why(port):
        return " ".join(host.weavemesh("why", str(theirs.ipv4), addresses_of(host)[0], port).stdout.split())

    assert "firewalld" not in why("tcp/7000") + why("tcp/22")
    (remedy,) = re.findall("`(firewall-cmd .*?)`", why("tcp/5432"))
    host.run("sh", "-ec", remedy)
    wait_until(lambda: arrives(theirs, host, addresses_of(host)[0], port=5432), what="the remedy")
    assert not arrives(theirs.machine, host, "192.0.2.1", port=5432)

    host.run("firewall-cmd", "--reload")
    wait_until(lambda: open_ports(host, theirs, port=7010) == {False}, what="the end of the runtime rules")
    addresses = addresses_of(host)
    host.weavemesh("stop")
    host.run("firewall-cmd", "--reload")
    assert not any(arrives(client, host, address) for client, address in product(clients, addresses))
    assert arrives(theirs, host, addresses[0], port=5432)
    host.weavemesh("down")
    assert TABLE not in host.nft("list tables")


def test_a_zone_of_its_own_decides_by_itself(host, pair):
    mine, theirs = bring_up(*pair)
    wait_until_connected(mine, theirs)
    follow(host, ZONE)
    wait_until(lambda: TABLE not in host.nft("list tables"), what="the removal of the table")
    assert open_ports(host, theirs.machine, port=22, kinds=TCP) == {True}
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
