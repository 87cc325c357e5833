"""The table of published ports leads each client to the right container, and no container to the host's loopback."""

import socket
import struct
from ipaddress import ip_address
from types import SimpleNamespace

import pytest

from tests.toolkit.port_servers import REFUSED, SILENT, Servers, ask, exchange, socket_in
from weavemesh.containers.pods import wiring
from weavemesh.containers.pods.model import AttachmentSpec, PodAddress
from weavemesh.containers.pods.port_table import Ports, Publisher
from weavemesh.linux.netlink import conntrack
from weavemesh.linux.nftables import ruleset
from weavemesh.mesh.directory.model import PublishedPort

pytestmark = pytest.mark.root

HOST, WEB, NEAR = (PodAddress(ip_address(f"10.32.0.{n}"), ip_address(f"fd57::a20:{n}")) for n in (1, 2, 3))
FAMILIES = {
    4: SimpleNamespace(any="0.0.0.0", localhost="127.0.0.1", host="192.0.2.1", outside="192.0.2.2", index=0),
    6: SimpleNamespace(any="::", localhost="::1", host="2001:db8::1", outside="2001:db8::2", index=1),
}
each_family = pytest.mark.parametrize("family", FAMILIES.values(), ids=["IPv4", "IPv6"])


@pytest.fixture(scope="module")
def site(module_lab):
    host, outside = module_lab.machine("host"), module_lab.machine("outside")
    module_lab.wire(host, "eth0=192.0.2.1/24", outside, "eth0=192.0.2.2/24")
    for number, machine in enumerate((host, outside), 1):
        machine.ip("address", "add", f"2001:db8::{number}/64", "dev", "eth0", "nodad")
    for address in HOST.all():
        host.ip("address", "add", str(address), "dev", "lo")
    host.run("sysctl", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
    with Servers() as servers:
        web, near = attach(host, "web", WEB), attach(host, "near", NEAR)
        for pod in (web, near):
            servers.listen(pod, 80, 81)
        servers.listen(host, 5432, address="127.0.0.1")
        yield SimpleNamespace(host=host, outside=outside, web=web, near=near)


def attach(host, name, address):
    pod = host.add_netns(name)
    with pod.netns.open() as netns:
        host.call(lambda: wiring.attach(AttachmentSpec(f"wm/{name}/eth0", netns.fileno(), "eth0", 1380), address))
    return pod


def publish(site, *ports, more=()):
    wanted = Ports(HOST, (Publisher("web", WEB, ports), *more))
    site.host.call_async(lambda: ruleset.apply(wanted.table()))
    return wanted


@each_family
@pytest.mark.parametrize("protocol", ["tcp", "udp"])
def test_only_localhost_and_the_container_itself_lose_their_address(site, family, protocol):
    publish(site, PublishedPort(protocol, family.any, 8080, 80, 2))
    host, near = (str(address.all()[family.index]) for address in (HOST, NEAR))
    for client, address, seen_as in (
        (site.outside, family.host, family.outside),
        (site.near, family.host, near),
        (site.web, family.host, host),
        (site.host, family.localhost, host),
        (site.host, host, host),
    ):
        assert ask(client, address, 8081, protocol) == ("web:81", seen_as), (client.name, address)


def sctp_init(port):
    """Return the first packet of an association (RFC 9260), because few kernels have sockets for SCTP."""
    packet = struct.pack("!HHIIBBHIIHHI", 40000, port, 0, 0, 1, 0, 20, 7, 1500, 1, 1, 1)
    crc = 0xFFFFFFFF
    for byte in packet:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return packet[:8] + (crc ^ 0xFFFFFFFF).to_bytes(4, "little") + packet[12:]


@each_family
def test_sctp_is_translated(site, family):
    publish(site, PublishedPort("sctp", family.any, 8080, 80, 2))
    for place, address in ((site.outside, family.host), (site.host, family.localhost)):
        with socket_in(site.web, address, "sctp") as server, socket_in(place, address, "sctp") as client:
            server.settimeout(20)
            client.sendto(sctp_init(8081), (address, 0))
            assert server.recv(100).endswith(sctp_init(81))


@each_family
def test_what_is_not_published_is_refused(site, family):
    (other,) = (each for each in FAMILIES.values() if each is not family)
    publish(site, PublishedPort("tcp", family.any, 8080, 80), PublishedPort("udp", family.any, 8090, 90))
    for address, port, protocol in (
        (other.localhost, 8080, "tcp"),
        (other.host, 8080, "tcp"),
        (family.outside, 8080, "tcp"),
        (family.localhost, 8080, "udp"),
        (family.localhost, 8090, "udp"),
    ):
        assert ask(site.host, address, port, protocol).server == REFUSED, (address, port, protocol)
    assert ask(site.host, "127.0.0.1", 5432) == ("host:5432", "127.0.0.1")


@each_family
def test_a_given_address_wins_and_opens_no_other(site, family):
    bound = tuple(PublishedPort("tcp", family.localhost, port, 80) for port in (8080, 8081))
    publish(site, *bound, more=[Publisher("near", NEAR, (PublishedPort("tcp", family.any, 8081, 80),))])
    assert [ask(site.host, family.localhost, port).server for port in (8080, 8081)] == ["web:80", "web:80"]
    assert [ask(site.outside, family.host, port).server for port in (8080, 8081)] == [REFUSED, "near:80"]


def test_a_local_client_may_have_a_published_port_as_its_own(site):
    publish(site, PublishedPort("tcp", "0.0.0.0", 40000, 80))
    with socket_in(site.host, "127.0.0.1", "tcp") as client:
        client.bind(("127.0.0.1", 40000))
        client.settimeout(20)
        assert exchange(client, ("127.0.0.1", 5432)).server == "host:5432"


@pytest.mark.parametrize(("name", "router"), [("outside", "192.0.2.1"), ("near", "169.254.1.1")])
def test_nobody_else_reaches_the_loopback_even_without_the_table(site, name, router):
    publish(site, PublishedPort("udp", "127.0.0.1", 8080, 80))
    client = getattr(site, name)
    client.run("sh", "-ec", f"""
        sysctl net.ipv4.conf.all.route_localnet=1
        ip address delete 127.0.0.1/8 dev lo
        ip route add 127.0.0.1 via {router} dev eth0""")  # fmt: skip
    assert ask(site.host, "127.0.0.1", 8080, "udp").server == "web:80"
    for _ in range(2):
        assert {ask(client, "127.0.0.1", port, "udp", seconds=0.2).server for port in (8080, 5432)} == {SILENT}
        site.host.nft("flush ruleset")


@pytest.mark.parametrize(
    ("passes_firewall", "hook", "is_marked"),
    [(False, "forward", True), (True, "forward", False), (False, "postrouting", False)],
)
def test_only_a_firewall_sees_the_mark(site, passes_firewall, hook, is_marked):
    publish(site, PublishedPort("udp", "0.0.0.0", 8080, 80, passes_firewall=passes_firewall))
    site.host.nft(f"table ip wm {{ chain a {{ type filter hook {hook} priority 0; meta mark != 0 counter; }}; }}")
    assert ask(site.outside, "192.0.2.1", 8080, "udp").server == "web:80"
    assert f"packets {int(is_marked)} " in site.host.nft("list table ip wm")
    site.host.nft("delete table ip wm")


def test_a_udp_flow_follows_its_port(site):
    port = PublishedPort("udp", "0.0.0.0", 5353, 80)
    before = publish(site, PublishedPort("tcp", "0.0.0.0", 8080, 80))
    with socket_in(site.outside, "0.0.0.0", "udp") as client:
        client.settimeout(20)
        assert exchange(client, ("192.0.2.1", 5353)).server == REFUSED
        for ports, more, server in (
            ([port], [], "web:80"),
            ([port], [Publisher("near", NEAR, (port,))], "near:80"),
            ([PublishedPort("udp", "0.0.0.0", 5354, 80)], [], REFUSED),
        ):
            after = publish(site, *ports, more=more)
            ended, own = before.forwardings.items() - after.forwardings.items(), {socket.inet_aton("192.0.2.1")}
            site.host.call(lambda: conntrack.delete(lambda flow: after.is_stale(flow, ended=ended, own=own)))  # noqa: B023
            assert exchange(client, ("192.0.2.1", 5353)).server == server
            before = after


def test_a_removal_spares_a_port_that_another_container_has_taken(site):
    taken = PublishedPort("tcp", "0.0.0.0", 8081, 80)
    ports = publish(site, PublishedPort("tcp", "0.0.0.0", 8080, 80, 2), more=[Publisher("near", NEAR, (taken,))])
    with site.host.call(ruleset.open_socket) as kernel:
        kernel.send(ports.removal(ports.publishers[0]))
    assert [ask(site.outside, "192.0.2.1", port).server for port in (8080, 8081)] == [REFUSED, "near:80"]


@each_family
def test_the_address_of_a_service_on_the_host_keeps_its_port(site, family):
    web = Publisher("web", WEB, (PublishedPort("tcp", family.any, 8080, 80),))
    wanted = Ports(HOST, (web,), spared=frozenset([ip_address(family.host)]))
    site.host.call_async(lambda: ruleset.apply(wanted.table()))
    assert ask(site.outside, family.host, 8080).server == REFUSED
    assert ask(site.host, family.localhost, 8080).server == "web:80"
