"""What the resolvers of musl and glibc find in the containers of each engine."""

import json
import sys

import pytest

from tests.toolkit import dns_upstream
from tests.toolkit.agent import notes_of, resolve
from tests.toolkit.changing_dns import set_resolvers
from tests.toolkit.engines import finds, first_lookup, mesh_with
from tests.toolkit.lab import running, wait_until
from tests.toolkit.resolvers import CLIENTS, build_clients

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def clients(tmp_path_factory):
    return build_clients(tmp_path_factory.mktemp("wm-clients"))


@pytest.fixture(scope="module")
def engines(module_lab, engine, clients):
    """`client` has the DNS options that the guide gives for its engine, and `plain` only the server."""
    hosts = module_lab.lan("one", "host1")
    set_resolvers(hosts[0], "192.0.2.2")
    upstream = hosts[1].start(sys.executable, dns_upstream.__file__, "192.0.2.2")
    with running(upstream), mesh_with(engine, *hosts) as (one, other):
        one.start("client", clients, *one.dns)
        one.start("plain", clients, "--dns=169.254.1.1")
        other.start("db")
        finds(one, "db", *other.addresses("db"))
        yield one, other


def test_short_names_lead_to_the_mesh_and_never_to_the_internet(engines):
    one, other = engines
    for container in ("client", "plain"):
        finds(one, "example.com", "192.0.2.80", container=container)
        finds(one, "ai", container=container)
    pod = other.machine.add_pod("ai")
    for name in ("ai", "ai.host1", "ai.host1.mesh.internal"):
        finds(one, name, pod.ipv4, pod.ipv6)
    finds(one, "ai", pod.ipv4, pod.ipv6, container="plain")


@pytest.mark.parametrize("client", CLIENTS)
def test_the_first_lookup_of_a_container_succeeds(engines, clients, client):
    one, other = engines
    for name in ("db", "db.host1"):
        assert first_lookup(one, client, name, clients) == set(other.addresses("db")), name
    assert first_lookup(one, client, "example.com", clients) == {"192.0.2.80"}


def test_a_policy_stops_the_first_lookup_only_of_the_containers_that_it_selects(engines, clients):
    one, other = engines
    one.machine.apply_policy("policies: {shut: {for: app=shut, out: none}}")
    try:
        # Each container races with the agent, which learns its labels only after it has started.
        for client in CLIENTS * 3:
            assert first_lookup(one, client, "db", clients) == set(other.addresses("db"))
        shut = "--rm", "--label=app=shut", clients, *one.dns, one.image
        assert one.run(*shut, "sh", "-c", f"busybox timeout 6 {CLIENTS[0]} example.com; echo end").stdout == "end\n"
    finally:
        one.machine.weavemesh("policy", "delete", "shut")


def test_a_renamed_container_has_its_new_name_and_keeps_its_aliases(engines):
    one, other = engines
    other.start("blue", "--network-alias=shop", "--hostname=inside")
    addresses = other.addresses("blue")
    finds(one, "blue", *addresses)
    other("rename", "blue", "green")
    for name in ("green", "green.host1", "shop", "inside"):
        finds(one, name, *addresses)
    finds(one, "blue")
    assert "green" in one.machine.weavemesh("ps", "--all").stdout
    other.machine.restart_agent()
    assert resolve(other.machine, "green") == [addresses[0]] and not resolve(other.machine, "blue")
    other.start("blue")
    finds(one, "blue", *other.addresses("blue"))


def test_only_dockers_containers_need_dns_options_and_status_names_one_without(engines, clients):
    one, other = engines
    host = one.machine
    one.start("forgetful", clients)
    if one.name == "docker":
        assert tuple(host.weavemesh("dns-args").stdout.split()) == one.dns
        wait_until(lambda: "forgetful does not use the mesh's DNS server" in notes_of(host), what="the note")
    else:
        finds(one, "db", *other.addresses("db"), container="forgetful")
    assert ("dns-args" in host.weavemesh("why", "forgetful", "host1").stdout) == (one.name == "docker")
    assert "dns-args" not in host.weavemesh("why", "plain", "host1").stdout
    one("rm", "-f", "forgetful")
    wait_until(lambda: "dns-args" not in notes_of(host), what="the end of the note")


def test_localhost_is_ipv4_first_and_ipv6_still_works(engines):
    one, _ = engines
    wait_until(
        lambda: all(one("exec", "client", client, "localhost").stdout.startswith("127.0.0.1") for client in CLIENTS),
        what="IPv4 as the first address",
    )
    one("exec", "client", "httpd", "-p", "[::1]:81", "-h", "/www")
    assert "hello" in one("exec", "client", "sh", "-c", r"printf 'GET / HTTP/1.0\r\n\r\n' | nc ::1 81").stdout


def test_names_have_only_the_addresses_of_their_containers(engines):
    one, _ = engines
    one.start("disabled", "--sysctl=net.ipv6.conf.all.disable_ipv6=1")
    finds(one, "disabled", one.address("disabled"))
    if one.name == "docker":
        one("network", "create", "-d=weavemesh", "--ipam-driver=weavemesh", "--subnet=10.32.0.0/12", "--internal", "v4")
        one.start("inner", network="v4")
        finds(one, "inner", one.endpoint("inner", network="v4")["IPAddress"])
    else:
        one("network", "create", "-d=weavemesh", "--internal", "v4")
        assert "without --internal" in one.run("--rm", one.image, "ip", "link", network="v4", check=False).stderr


def test_containers_with_one_mac_address_have_their_own_names(engines):
    one, other = engines
    # Through the API, as Portainer does: new clients refuse --mac-address for old daemons.
    mac = {"MacAddress": "02:42:AC:11:00:07"}
    network = {"HostConfig": {"NetworkMode": "weavemesh"}, "NetworkingConfig": {"EndpointsConfig": {"weavemesh": mac}}}
    body = json.dumps({"Image": one.image, "Cmd": ["sleep", "1000"], "StopTimeout": 0, **mac, **network})
    with one.api() as api:
        for name in ("original", "copy"):
            one.machine.run("curl", "-fs", "--unix-socket", api, "--json", body, f"api/containers/create?name={name}")
            one("start", name)
            assert "02:42:ac:11:00:07" in one("exec", name, "ip", "link").stdout
    for name in ("original", "copy"):
        finds(one, name, *one.addresses(name))
        assert all(other.machine.answers(address) for address in one.addresses(name))
        one("rm", "-f", name)


def test_a_container_publishes_port_53_beside_the_agent(engines):
    one, other = engines
    one.start("pihole", "-p", "53:53/udp", "-p", "53:53/tcp", network=one.default_network)
    one("exec", "pihole", "httpd", "-p", "53", "-h", "/www")
    assert "hello" in other.machine.run("curl", "-s", "192.0.2.1:53").stdout
    finds(one, "plain.one", *one.addresses("plain"))
    assert one.address("plain") in one.machine.run("busybox", "nslookup", "plain.mesh.internal", "169.254.1.1").stdout
