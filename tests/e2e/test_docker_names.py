"""What the resolvers of musl and glibc find in Docker containers."""

import json
import socket
import sys

import pytest

from tests.toolkit.agent import SECRET_FILE, file_of, notes_of, start_mesh
from tests.toolkit.docker import IMAGE, dockerd
from tests.toolkit.lab import PROJECT, running, wait_until
from tests.toolkit.resolvers import CLIENTS, build_clients

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def mesh(module_lab, tmp_path_factory):
    """Docker on one host, and another host. `client` has all options of `dns-args`, `plain` only the server."""
    clients = build_clients(tmp_path_factory.mktemp("wm-clients"))
    one, other = module_lab.lan("one", "other")
    secret = one.weavemesh("secret").stdout
    for machine in (one, other):
        machine.write_file(SECRET_FILE, secret)
        machine.write_file("/etc/resolv.conf", "nameserver 192.0.2.2\n", mode=0o644)
    upstream = other.start(sys.executable, str(PROJECT / "tests" / "toolkit" / "dns_upstream.py"), "192.0.2.2")
    with running(upstream), dockerd(one) as docker:
        start_mesh(one, other)
        docker.wait_for_network()
        docker.start("client", clients, *one.weavemesh("dns-args").stdout.split())
        docker.start("plain", clients, "--dns=169.254.1.1")
        yield docker, other


def finds(docker, name, *addresses, container="client"):
    """Wait until both resolvers find exactly these addresses."""
    expected = set(map(str, addresses))
    wait_until(
        lambda: all(set(docker("exec", container, client, name).stdout.split()) == expected for client in CLIENTS),
        what=f"{name} at {expected}",
    )


def test_short_names_lead_to_the_mesh_and_never_to_the_internet(mesh):
    docker, other = mesh
    for container in ("client", "plain"):
        finds(docker, "example.com", "192.0.2.80", container=container)
        finds(docker, "ai", container=container)
    pod = other.add_pod("ai")
    for name in ("ai", "ai.other", "ai.other.mesh.internal"):
        finds(docker, name, pod.ipv4, pod.ipv6)
    finds(docker, "ai", pod.ipv4, pod.ipv6, container="plain")


def test_status_and_why_name_a_container_without_the_dns_options(mesh):
    docker, _ = mesh
    docker.start("forgetful")
    wait_until(lambda: "forgetful does not use the mesh's DNS server" in notes_of(docker.machine), what="the note")
    assert "dns-args" in docker.machine.weavemesh("why", "forgetful", "other").stdout
    assert "dns-args" not in docker.machine.weavemesh("why", "plain", "other").stdout
    docker("rm", "-f", "forgetful")
    wait_until(lambda: "dns-args" not in notes_of(docker.machine), what="the end of the note")


def test_localhost_is_ipv4_first_and_ipv6_still_works(mesh):
    docker, _ = mesh
    wait_until(
        lambda: all(docker("exec", "client", client, "localhost").stdout.startswith("127.0.0.1") for client in CLIENTS),
        what="IPv4 as the first address",
    )
    docker("exec", "client", "httpd", "-p", "[::1]:81", "-h", "/www")
    assert "hello" in docker("exec", "client", "sh", "-c", r"printf 'GET / HTTP/1.0\r\n\r\n' | nc ::1 81").stdout


def test_names_have_only_the_addresses_of_their_containers(mesh):
    docker, _ = mesh
    docker("network", "create", "-d=weavemesh", "--ipam-driver=weavemesh", "--subnet=10.32.0.0/12", "--internal", "v4")
    docker.start("inner", network="v4")
    docker.start("disabled", "--sysctl=net.ipv6.conf.all.disable_ipv6=1")
    finds(docker, "inner", docker.endpoint("inner", network="v4")["IPAddress"])
    finds(docker, "disabled", docker.address("disabled"))


def test_containers_with_one_mac_address_have_their_own_names(mesh):
    docker, other = mesh
    # Through the API, as Portainer does: new clients refuse --mac-address for old daemons.
    mac = {"MacAddress": "02:42:AC:11:00:07"}
    network = {"HostConfig": {"NetworkMode": "weavemesh"}, "NetworkingConfig": {"EndpointsConfig": {"weavemesh": mac}}}
    body = json.dumps({"Image": IMAGE, "Cmd": ["sleep", "1000"], **mac, **network})
    head = f"HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    for name in ("original", "copy"):
        with socket.socket(socket.AF_UNIX) as api:
            api.connect(str(file_of(docker.machine, "/run/docker.sock")))
            api.sendall(f"POST /containers/create?name={name} {head}\r\n\r\n{body}".encode())
            assert b" 201 " in api.recv(4096)
        docker("start", name)
        assert "02:42:ac:11:00:07" in docker("exec", name, "ip", "link").stdout
    for name in ("original", "copy"):
        addresses = docker.address(name), docker.endpoint(name)["GlobalIPv6Address"]
        finds(docker, name, *addresses)
        assert all(other.answers(address) for address in addresses)
        docker("rm", "-f", name)


def test_a_container_publishes_port_53_beside_the_agent(mesh):
    docker, other = mesh
    docker.start("pihole", "-p", "53:53/udp", "-p", "53:53/tcp", network="bridge")
    docker("exec", "pihole", "httpd", "-p", "53", "-h", "/www")
    assert "hello" in other.run("sh", "-c", r"printf 'GET / HTTP/1.0\r\n\r\n' | busybox nc 192.0.2.1 53").stdout
    finds(docker, "plain.one", docker.address("plain"), docker.endpoint("plain")["GlobalIPv6Address"])
    on_host = docker.machine.run("busybox", "nslookup", "plain.mesh.internal", "169.254.1.1")
    assert docker.address("plain") in on_host.stdout
