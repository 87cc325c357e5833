"""Egress rules hold for what Docker containers send over Docker's own bridges."""

import json
import socket
import sys
from contextlib import contextmanager

import pytest

from tests.toolkit.agent import resolve, share_secret, wait_until_well
from tests.toolkit.docker import IMAGE, dockerd
from tests.toolkit.lab import PROJECT, running, wait_until
from tests.toolkit.remedies import follow_remedy

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

HOST, OUTSIDE, EXAMPLE_COM = "192.0.2.1", "192.0.2.2", "192.0.2.80"
POLICIES = f"""
policies:
  shut: {{for: app=shut, in: none, out: none}}
  narrow: {{for: app=narrow, out: [{{to: {OUTSIDE}/32, ports: [tcp/81]}}]}}
  named: {{for: app=named, out: [to: domain:example.com]}}
"""
FETCH = r"printf 'GET / HTTP/1.0\r\n\r\n' | busybox nc -w20 {} {}"


@pytest.fixture(scope="module")
def machines(module_lab):
    host, outside = module_lab.lan("host", "outside")
    share_secret(host)
    outside.ip("address", "add", f"{EXAMPLE_COM}/24", "dev", "eth0")
    host.write_file("/etc/resolv.conf", f"nameserver {OUTSIDE}\n", mode=0o644)
    host.write_file("/run/policies.yaml", POLICIES)
    upstream = outside.start(sys.executable, str(PROJECT / "tests/toolkit/dns_upstream.py"), OUTSIDE)
    with running(upstream), dockerd(host) as docker:
        host.weavemesh("up")
        docker.wait_for_network()
        host.weavemesh("policy", "apply", "/run/policies.yaml")
        docker("network", "create", "--subnet=172.30.0.0/24", "--ipv6", "--subnet=fd30::/64", "project")
        yield host, outside, docker


def start(docker, name, app, *options, networks=()):
    """Returns its network namespace when the agent knows its labels."""
    named = (f"--name={name}", f"--label=app={app}", "--stop-timeout=0")
    # Without `--dns`, Docker 28 sends the container's queries from the host, which `status` reports.
    dns = () if any(option.startswith("--dns=") for option in options) else (f"--dns={OUTSIDE}",)
    docker("create", *named, "--network=weavemesh", *dns, *options, IMAGE, "httpd", "-f", "-h", "/www")
    for network in networks:
        docker("network", "connect", network, name)
    docker("start", name)
    wait_until(lambda: resolve(docker.machine, name), what=f"the name {name}")
    wait_until(lambda: "!= @known" not in docker.machine.nft("list ruleset bridge"), what="the end of the hold")
    return docker.namespace(name)


def flows(host):
    listed = json.loads(host.weavemesh("flows", "--json").stdout)
    return {(flow["source_name"], flow["destination"], flow["port"], flow["verdict"]) for flow in listed}


@contextmanager
def nothing_arrives(machine, port):
    chain = f"chain in {{ type filter hook input priority 0; tcp dport {port} counter; }}"
    machine.nft(f"table inet wm_count {{ {chain}; }}")
    try:
        yield
        assert "packets 0 " in machine.nft("list table inet wm_count")
    finally:
        machine.nft("delete table inet wm_count")


def test_rules_hold_towards_the_outside_and_the_host_also_without_the_agent(machines):
    host, _, docker = machines
    narrow, free = start(docker, "narrow", "narrow"), start(docker, "free", "free")
    for command in ("stop", "up", "status"):
        assert narrow.reaches(OUTSIDE, 81) and free.reaches(OUTSIDE, 82) and free.reaches(HOST, 82)
        assert not narrow.reaches(OUTSIDE, 82, seconds=0.5) and not narrow.reaches(HOST, 81, seconds=0.5)
        host.weavemesh(command)
    assert narrow.reaches(OUTSIDE, 81) and free.reaches(OUTSIDE, 82, protocol="udp")
    wait_until(
        lambda: {("free", OUTSIDE, 82, "allowed"), ("narrow", OUTSIDE, 82, "denied")} <= flows(host), what="flows"
    )
    explained = host.weavemesh("why", docker.id("narrow")[:12], OUTSIDE, "tcp/82").stdout
    assert "egress is denied" in explained and "\nbut " not in explained
    assert docker.id("narrow")[:12] in host.weavemesh("ps", docker.id("narrow")).stdout


@pytest.mark.parametrize("networks", [(), ("project",)])
def test_the_first_packet_of_a_container_is_denied(machines, networks):
    host, outside, docker = machines
    script = f"nc -w2 {OUTSIDE} 83 & nc -w2 {HOST} 83; wait"
    container = docker("create", "--network=weavemesh", "--label=app=shut", IMAGE, "sh", "-c", script).stdout.strip()
    for network in networks:
        docker("network", "connect", network, container)
    with nothing_arrives(outside, 83), nothing_arrives(host, 83):
        for _ in range(2):
            assert docker("start", "-a", container).stderr.count("timed out") == 2


def test_an_allowed_first_connection_succeeds(machines):
    *_, docker = machines
    run = ("run", "--rm", "--network=weavemesh", "--label=app=narrow", IMAGE)
    assert "refused" in docker(*run, "nc", "-w60", OUTSIDE, "81", check=False).stderr


def test_a_forged_source_is_dropped(machines):
    host, outside, docker = machines
    forger = start(docker, "forger", "shut", networks=["project"])
    interface = json.loads(forger.run("ip", "-j", "route", "get", OUTSIDE).stdout)[0]["dev"]
    forger.run("ip", "address", "add", "172.30.0.99/32", "dev", interface)
    forger.run("ip", "address", "add", "fd30::99/128", "dev", interface, "nodad")

    def connect():
        for source, server in (("172.30.0.99", OUTSIDE), ("fd30::99", "fd30::1"), ("::", f"fe80::1%{interface}")):
            with pytest.raises(OSError, match=r"timed out|No route"):
                socket.create_connection((server, 84), timeout=1, source_address=(source, 0))

    with nothing_arrives(outside, 84), nothing_arrives(host, 84):
        forger.call(connect)


def test_published_ports_and_the_shared_bridge_stay_open(machines):
    host, outside, docker = machines
    client = start(docker, "client", "shut", networks=["project"])
    start(docker, "server", "shut", "-p", "8080:80", networks=["project"])
    near = docker.bridge_address("server", network="project")
    assert "hello" in outside.run("sh", "-c", FETCH.format(HOST, 8080)).stdout
    assert client.reaches(near, 81) and client.reaches(
        docker.endpoint("server", network="project")["GlobalIPv6Address"], 81
    )
    assert not any(client.reaches(gateway, 81, seconds=0.5) for gateway in ("172.30.0.1", "fd30::1"))
    explained = host.weavemesh("why", "client", "server", "tcp/80").stdout
    assert near in explained and "published ports" in explained
    assert "egress is allowed" in host.weavemesh("why", "client", near, "tcp/80").stdout


def test_a_reused_bridge_address_has_the_rules_and_flows_of_its_new_container(machines):
    host, _, docker = machines
    addresses = set()
    for name, app in (("first", "free"), ("second", "shut"), ("third", "free")):
        container = start(docker, name, app)
        addresses.add(docker.bridge_address(name))
        assert (name, OUTSIDE, 85, "allowed") not in flows(host)
        assert container.reaches(OUTSIDE, 85, protocol="udp", seconds=1 if app == "shut" else 30) == (app == "free")
        docker("rm", "-f", name)
    assert len(addresses) == 1


@pytest.mark.parametrize("resolver", [OUTSIDE, "169.254.1.1"])
def test_a_domain_is_allowed_after_its_lookup(machines, resolver):
    *_, docker = machines
    name = f"named{len(resolver)}"
    container = start(docker, name, "named", f"--dns={resolver}")
    assert "refused" in docker("exec", name, "nc", "-w30", "example.com", "443", check=False).stderr
    assert not container.reaches(OUTSIDE, 443, seconds=0.5)


def test_a_container_that_is_attached_by_hand_is_covered(machines):
    host, _, docker = machines
    docker.start("attached", "--label=app=shut", network="bridge")
    container = docker.namespace("attached")
    assert container.reaches(OUTSIDE, 81)
    host.weavemesh("attach", "attached")
    wait_until(lambda: not container.reaches(OUTSIDE, 81, seconds=1), what="its rules")


def test_a_macvlan_interface_is_a_problem(machines):
    host, _, docker = machines
    if host.run("sh", "-c", "ip link add wmtry link eth0 type macvlan && ip link del wmtry", check=False).returncode:
        pytest.skip("needs a kernel with macvlan")
    docker("network", "create", "-d=macvlan", "-o=parent=eth0", "--subnet=198.51.100.0/24", "lan")
    start(docker, "direct", "shut", networks=["lan"])
    (problem,) = host.status()["own_problems"]
    assert problem["code"] == "egress-bypassed"
    follow_remedy(host, problem)
    wait_until_well(host)


@pytest.mark.parametrize("resolver", [OUTSIDE, "127.0.0.53"])
def test_status_reports_exactly_the_queries_that_dockerd_takes_past_the_rules(machines, resolver):
    host, _, docker = machines

    def start_asker(*options):
        docker.start("asker", "--label=app=shut", *options)
        wait_until(lambda: resolve(host, "asker"), what="its labels")

    def is_answered(name):
        query = "busybox", "timeout", "3", "busybox", "nslookup", "-type=a", "example.com."
        return EXAMPLE_COM in docker("exec", name, *query, check=False).stdout

    def reported():
        return [problem["code"] for problem in host.status()["own_problems"] if problem["subject"] == "asker"]

    with running(host.start(sys.executable, str(PROJECT / "tests/toolkit/dns_upstream.py"), "127.0.0.53")):
        host.write_file("/etc/resolv.conf", f"nameserver {resolver}\n", mode=0o644)
        try:
            docker.start("control")
            wait_until(lambda: is_answered("control"), what="the resolver")
            start_asker()
            assert reported() == ["egress-bypassed"] * is_answered("asker")
            assert reported() or resolver == OUTSIDE
            docker("rm", "-f", "asker")
            wait_until(lambda: not resolve(host, "asker"), what="the end of the name")
            start_asker(*host.weavemesh("dns-args").stdout.split())
            assert not is_answered("asker") and not reported()
        finally:
            docker("rm", "-f", "asker", "control", check=False)
            host.write_file("/etc/resolv.conf", f"nameserver {OUTSIDE}\n", mode=0o644)


def test_an_exposed_host_lets_its_lan_reach_its_containers_and_its_dns_server(machines):
    host, outside, docker = machines
    outside.ip("route", "add", "10.32.0.0/12", "via", HOST)
    host.weavemesh("expose")
    start(docker, "shown", "free")
    assert outside.run("dig", "+short", "@10.32.0.1", "shown.mesh.internal").stdout.split() == [docker.address("shown")]
    assert "hello" in outside.run("sh", "-c", FETCH.format(docker.address("shown"), 80)).stdout
    host.weavemesh("hide")
    assert outside.run("dig", "+tries=1", "+time=1", "@10.32.0.1", "shown.mesh.internal", check=False).returncode


@pytest.mark.long
def test_the_first_query_passes_if_all_policies_allow_it_and_other_drops_blame_none(lab):
    (host,) = lab.lan("fresh")
    share_secret(host)
    with dockerd(host) as docker:
        host.weavemesh("up")
        docker.wait_for_network()
        host.apply_policy(
            """
            policies:
              shop: {for: project=shop, in: none}
              shop.back.internal:
                for: project=shop,back,internal
                out: [{to: "project=shop,back"}, {to: 169.254.1.1, ports: [udp/53, tcp/53]}]
            """
        )
        docker.start("web")
        # Each container races with the agent, which can read its labels only after it has started.
        for _ in range(8):
            script = "busybox nslookup -type=a web 169.254.1.1 & ping -c1 -W1 10.32.0.1; wait"
            docker("run", "--rm", "--network=weavemesh", "--entrypoint=sh", IMAGE, "-c", script)
        listed = json.loads(host.weavemesh("flows", "--json").stdout)
        for flow in (flow for flow in listed if flow["verdict"] != "allowed"):
            assert (flow["protocol"], flow["policies"], flow["labels_unknown"]) == ("icmp", [], True)
