"""A policy for hosts lets the admins log in through the mesh, and closes the other ports to all but outsiders."""

import json
import re
import select
import socket
from contextlib import ExitStack
from functools import partial
from types import SimpleNamespace

import pytest

from tests.toolkit import leaks, login
from tests.toolkit.agent import addresses_of, kill_agent, wait_until_well
from tests.toolkit.current_firewalld import START
from tests.toolkit.device import bring_up_device
from tests.toolkit.engines import engine  # noqa: F401
from tests.toolkit.lab import BIN, running, wait_until
from tests.toolkit.mesh_file import apply, found_mesh, invite
from tests.toolkit.multicast import Member, wait_until_served
from tests.toolkit.office import NETWORK, PRINTER, office_behind, wait_for_answer
from tests.toolkit.port_servers import SILENT, Servers, ask, socket_in
from tests.toolkit.skips import require

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

SERVERS = 'policies: {servers: {for: "host:*", in: [{from: role=admin, ports: [tcp/22, udp/7]}]}}\n'
ROUTE = f"routes: {{{NETWORK}: [two]}}\n"
NOTHING = "policies: {}\n"
ADMIN = {"role": "admin"}
GATEWAY = "172.20.0.2"
OTHER_PORT = 5432
FIREWALLD_ALLOW = "firewall-cmd --permanent --add-port={}; firewall-cmd --reload"


def wait_open(client, address, port, protocol="tcp"):
    wait_until(lambda: client.reaches(address, port, protocol=protocol, seconds=1), what=f"{address}, port {port}")


def is_closed(client, address, port, protocol="tcp"):
    return not client.reaches(address, port, protocol=protocol, seconds=0.3)


def is_heard(client, host, group):
    """Whether the host receives a broadcast or multicast datagram at UDP port 7."""
    with socket_in(host, group, "udp") as server, socket_in(client, group, "udp") as sender:
        server.bind(("", 7))
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        sender.sendto(b"?", (group, 7))
        return bool(select.select([server], [], [], 0.5)[0])


def _site(lab):
    """The laptop joins through `one`. `two` is a gateway, and has the containers `admin` and `tool`."""
    one, two, laptop, outside = lab.lan("one", "two", "laptop", "outside")
    office_behind(lab, two)
    found_mesh(one, two)
    apply(one, ROUTE)
    added = json.loads(one.weavemesh("device", "add", "laptop", "--label=role=admin", "--no-dns", "--json").stdout)
    bring_up_device(laptop, added["config"])
    (admin, _), (tool, at_tool) = two.add_container("admin", ADMIN), two.add_container("tool")
    wait_for_answer(laptop, at_tool[0])
    site = SimpleNamespace(one=one, two=two, laptop=laptop, outside=outside, admin=admin, tool=tool)
    site.at_tool, site.addresses = at_tool, [*addresses_of(one), *addresses_of(two)]
    return site


@pytest.fixture(scope="module")
def shared(module_lab):
    return _site(module_lab)


@pytest.fixture
def servers():
    with Servers() as running_servers:
        yield running_servers


@pytest.fixture
def site(shared):
    apply(shared.one, SERVERS + ROUTE, "--yes")
    for address in shared.addresses:
        wait_open(shared.laptop, address, 22)
    return shared


def test_admins_reach_the_named_ports_and_nobody_the_others(site):
    for address in site.addresses:
        wait_open(site.admin, address, 22)
        assert all(is_closed(client, address, OTHER_PORT) for client in (site.admin, site.laptop))
        assert is_closed(site.tool, address, 22) and is_closed(site.tool, address, 7, "udp")
    assert all(is_closed(site.one, address, 22) for address in addresses_of(site.two))
    for address in ("192.0.2.2", GATEWAY):
        wait_open(site.admin, address, 22)
        assert is_closed(site.tool, address, 22)
    wait_open(site.laptop, GATEWAY, 22)
    assert is_closed(site.laptop, GATEWAY, OTHER_PORT) and is_closed(site.one, GATEWAY, 22)
    wait_for_answer(site.one, PRINTER)


@pytest.mark.long
def test_a_laptop_logs_in_with_ssh(site):
    login.install({site.two: "192.0.2.2", site.laptop: "192.0.2.3"})
    (name,) = site.laptop.run("dig", "+short", f"@{site.addresses[0]}", "two.mesh.internal").stdout.split()
    assert name == addresses_of(site.two)[0]
    with login.ssh_server(site.two, client=site.laptop):
        for address in addresses_of(site.two):
            login.admit(site.two, client=site.laptop, name=address)
            assert address in site.laptop.run("ssh", address, "echo $SSH_CONNECTION").stdout


def test_the_uplink_loopback_replies_and_the_agents_traffic_are_untouched(site):
    wait_open(site.outside, "192.0.2.2", OTHER_PORT)
    for address in (*addresses_of(site.two), "127.0.0.1"):
        wait_open(site.two, address, OTHER_PORT)
    for host in (site.one, site.two):
        for address in site.at_tool:
            wait_open(host, address, 80)
            wait_open(host, address, 80, "udp")
    assert all(map(site.one.answers, addresses_of(site.two)))
    for transport in ("+notcp", "+tcp"):
        assert site.tool.run("dig", "+short", transport, "@169.254.1.1", "one.mesh.internal").stdout
    with Member(site.tool, "239.1.1.1") as member, Member(site.tool, "ff05::1234") as member_6:
        wait_until_served(site.one.add_container("feed")[0], member, member_6)
    wait_until_well(site.one, site.two)


def test_open_connections_end_in_both_directions_when_they_become_denied(site):
    with ExitStack() as stack:
        flows = []
        for place in (site.laptop, site.admin):
            for address in addresses_of(site.two):
                client, server = (stack.enter_context(socket_in(end, address, "udp")) for end in (place, site.two))
                server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                server.bind((address, 7))
                server.settimeout(30)
                client.settimeout(30)
                client.sendto(b"?", (address, 7))
                server.connect(server.recvfrom(1)[1])
                server.send(b"!")
                assert client.recv(1) == b"!"
                flows.append((client, server, address))
        apply(site.one, SERVERS.replace(", udp/7", "") + ROUTE, "--yes")
        for client, server, address in flows:
            client.sendto(b"?", (address, 7))
            with pytest.raises(PermissionError):
                server.send(b"!")
        assert not select.select([server for _, server, _ in flows], [], [], 0.5)[0]


@pytest.mark.long
def test_a_policy_for_one_host_leaves_the_other_open_to_the_mesh_and_closed_to_devices(site):
    apply(site.one, SERVERS.replace("host:*", "host:two") + ROUTE, "--yes")
    for of_one, of_two in zip(addresses_of(site.one), addresses_of(site.two), strict=True):
        wait_open(site.tool, of_one, OTHER_PORT)
        wait_open(site.laptop, of_two, 22)
        wait_until(partial(is_closed, site.laptop, of_one, 22), what="the end of the laptop's access")
        assert is_closed(site.tool, of_two, 22)
    assert " proto " not in site.one.ip("xfrm", "policy"), "the gate has only the entries of the laptop"
    assert "weavemesh-policy" not in site.one.nft("list tables")
    shown = site.one.weavemesh("apply", "--show").stdout
    assert "# host:two is " in shown and "policy/servers unchanged" in apply(site.one, shown).stdout


def test_a_flush_does_not_open_the_host_although_no_agent_runs(site):
    two, own = site.two, addresses_of(site.two)
    kill_agent(two)
    try:
        wait_open(site.laptop, own[0], 22)
        assert is_closed(site.tool, own[0], 22)
        assert site.tool.run("dig", "+short", "+tries=10", "@169.254.1.1", "one.mesh.internal").stdout
        two.nft("flush ruleset")
        for address in (*own, GATEWAY):
            assert all(is_closed(client, address, OTHER_PORT) for client in (site.one, site.tool))
            assert is_closed(site.tool, address, OTHER_PORT, "udp")
            wait_open(two, address, OTHER_PORT)
        assert is_closed(site.tool, "192.0.2.2", OTHER_PORT)
        wait_open(site.outside, "192.0.2.2", OTHER_PORT)
        assert all(map(site.one.answers, own))
    finally:
        two.weavemesh("up")
    for address in own:
        wait_open(site.laptop, address, 22)
        assert is_closed(site.tool, address, 22)
    apply(site.one, NOTHING + ROUTE, "--yes")
    assert not two.ip("xfrm", "policy")
    wait_open(site.tool, own[0], 22)


@pytest.mark.long
def test_observing_and_a_lost_revision_open_the_host_to_the_mesh_but_not_to_devices(lab):
    site = _site(lab)
    apply(site.one, SERVERS + ROUTE, "--yes")
    address = addresses_of(site.two)[0]
    site.two.restart_agent("--policy=observe")
    wait_open(site.tool, address, OTHER_PORT)
    wait_open(site.laptop, address, 22)
    assert is_closed(site.laptop, address, OTHER_PORT) and not site.two.ip("xfrm", "policy")

    site.two.weavemesh("stop")
    site.one.weavemesh("stop")
    site.one.run("sh", "-ec", "rm /var/lib/weavemesh/revision*")
    own = site.addresses[0]
    with running(site.one.start(str(BIN / "weavemesh"), "up")):
        wait_open(site.two, own, OTHER_PORT)
        wait_until(partial(is_closed, site.laptop, own, 22), what="the end of the laptop's access")


@pytest.mark.long
@pytest.mark.parametrize(
    ("program", "start", "allow"),
    [
        ("ufw", "ufw --force enable", "ufw allow {}"),
        ("firewalld", START, FIREWALLD_ALLOW),
    ],
    ids=["ufw", "firewalld"],
)
def test_the_hosts_own_firewall_still_has_its_say(lab, servers, program, start, allow):
    """The port is not 22, which firewalld always opens to the mesh."""
    require(program)
    site = _site(lab)
    servers.listen(site.two, 2222, OTHER_PORT, protocols=["tcp"])
    apply(site.one, SERVERS.replace("tcp/22", "tcp/2222"), "--yes")
    for script in (start, allow.format("6783/tcp"), allow.format("6783/udp")):
        site.two.run("sh", "-ec", script, timeout_s=300)
    wait_until_well(site.two)
    for address in addresses_of(site.two):
        wait_until(lambda at=address: ask(site.laptop, at, 2222, seconds=1).server != "two:2222", what="the firewall")
    for port in (2222, OTHER_PORT):
        site.two.run("sh", "-ec", allow.format(f"{port}/tcp"), timeout_s=300)
    for address in addresses_of(site.two):
        wait_until(lambda at=address: ask(site.laptop, at, 2222, seconds=1).server == "two:2222", what="the open port")
        for client, port in ((site.tool, 2222), (site.admin, OTHER_PORT)):
            assert ask(client, address, port, seconds=0.3).server == SILENT


@pytest.mark.long
def test_no_packet_arrives_while_the_host_goes_down_and_starts_with_an_empty_kernel(pair):
    one, other = pair
    found_mesh(one, other)
    apply(one, SERVERS)
    one.nft(leaks.COUNTING)
    (tool, _), (admin, _), own = one.add_container("tool"), one.add_container("admin", ADMIN), addresses_of(other)
    with socket_in(other, "::", "udp") as server, leaks.no_leak(one, [tool], *own):
        server.bind(("::", leaks.PORT))
        for _ in range(2):
            other.weavemesh("down")
            assert not other.ip("xfrm", "policy")
            other.weavemesh("up")
            for address in own:
                wait_open(admin, address, 22)
        assert not select.select([server], [], [], 0)[0]


@pytest.mark.long
def test_a_new_host_is_protected_from_its_start_and_checks_and_mirrors_still_work(lab):
    one, new = lab.lan("one", "new")
    found_mesh(one)
    apply(one, SERVERS)
    (tool, _), (admin, _) = one.add_container("tool"), one.add_container("admin", ADMIN)
    new.weavemesh(*invite(one, "--ephemeral"))
    new.weavemesh("expose")
    (exposed,) = re.findall(r"local (10\.[\d.]+) .*proto 87", new.ip("route", "show", "table", "local"))
    for address in (*addresses_of(new), exposed):
        wait_open(admin, address, 22)
        assert is_closed(tool, address, 22)
    wait_until_well(one, new)
    one.weavemesh("check", timeout_s=300)
    with socket_in(new, "0.0.0.0", "udp") as collector:
        collector.bind(("", 4789))
        one.weavemesh("mirror", "tool", "--to", "new")
        wait_until(
            lambda: not tool.answers(exposed, seconds=0.3) and select.select([collector], [], [], 0)[0], what="a copy"
        )

    kill_agent(new)
    new.nft("flush ruleset")
    assert is_closed(tool, exposed, 22)


@pytest.mark.long
def test_containers_of_an_engine_are_judged_at_every_address_and_published_ports_stay_open(pair, engine, servers):  # noqa: F811
    host, other = pair
    with engine(host) as on_host:
        found_mesh(host, other)
        on_host.wait_for_network()
        apply(host, SERVERS)
        on_host.start("admin", "--label=role=admin", *on_host.dns)
        on_host.start("client", *on_host.dns)
        on_host.start("web", "--publish=8080:81")
        admin, client, web = map(on_host.namespace, ("admin", "client", "web"))
        servers.listen(web, 81, protocols=["tcp"])
        assert on_host.address("web") in on_host("exec", "client", "busybox", "nslookup", "web.mesh.internal").stdout
        (default,) = json.loads(client.run("ip", "-j", "route", "show", "default").stdout)
        own = addresses_of(host)
        addresses = [*own, "192.0.2.1"]
        if on_host.name == "docker":
            on_host.start("plain", "--publish=8081:80", "--publish=127.0.0.1:8082:80", network="bridge")
            servers.listen(on_host.namespace("plain"), 80, protocols=["tcp"])
            addresses += [default["gateway"], "169.254.1.1"]
            for place, address in ((client, "192.0.2.1"), (other, own[1])):
                wait_until(lambda: ask(place, address, 8081, seconds=1).server == "plain:80", what="the port")  # noqa: B023
                assert ask(place, address, 8082, seconds=0.3).server == SILENT
        for address in addresses:
            wait_open(admin, address, 22)
            assert is_closed(client, address, 22) and is_closed(admin, address, OTHER_PORT)
        for group in ("255.255.255.255", "224.0.0.1"):
            wait_until(partial(is_heard, admin, host, group), what=f"a datagram for {group}")
            assert not is_heard(client, host, group)
        for place, address in ((client, "192.0.2.1"), (other, "192.0.2.1"), (other, own[0]), (host, "127.0.0.1")):
            assert ask(place, address, 8080).server == "web:81"
        for address in addresses:
            first = on_host.run("--rm", on_host.image, "busybox", "nc", "-w2", address, "22", check=False)
            assert "timed out" in first.stderr, first

        kill_agent(host)
        host.nft("flush ruleset")
        assert all(is_closed(client, address, OTHER_PORT) for address in addresses)
