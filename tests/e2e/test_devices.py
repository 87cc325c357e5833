"""A laptop joins with wg-quick: what it reaches, what it survives, and its removal."""

import json
import re
import select
import socket
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from ipaddress import ip_address, ip_network
from types import SimpleNamespace

import pytest

from tests.toolkit.agent import SECRET_FILE, addresses_of, leftovers, resolve, share_secret, start_mesh, wait_until_well
from tests.toolkit.device import FILE, bring_up_device
from tests.toolkit.lab import PROJECT, running, wait_until
from tests.toolkit.office import NETWORK, PRINTER, office_behind, wait_for_answer
from tests.toolkit.pings import every_ping_answered
from tests.toolkit.slow_agent import agent_pid, paused

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]


def is_port_open(host):
    return bool(host.run("ss", "-Hlun", "sport = :6787").stdout)


def devices(host):
    return json.loads(host.weavemesh("device", "list", "--json").stdout)


def _site(lab):
    """The laptop joins through `one`. `web` and the office are behind `two`."""
    one, two, laptop, outside = lab.lan("one", "two", "laptop", "outside")
    office_behind(lab, two)
    share_secret(one, two)
    one.write_file("/etc/resolv.conf", "nameserver 192.0.2.4\n", mode=0o644)
    with running(outside.start(sys.executable, str(PROJECT / "tests/toolkit/dns_upstream.py"), "192.0.2.4")):
        start_mesh(one, two)
        for host in (two, one):
            host.weavemesh("route", "add", NETWORK, "--via=two")
        assert not is_port_open(one)
        added = json.loads(one.weavemesh("device", "add", "laptop", "--label=role=admin", "--no-dns", "--json").stdout)
        bring_up_device(laptop, added["config"])
        web, far = two.add_container("web")
        wait_for_answer(laptop, far[0])
        yield SimpleNamespace(one=one, two=two, laptop=laptop, web=web, far=far, **added)


site = pytest.fixture(_site, name="site")


@pytest.fixture(scope="module")
def shared(module_lab):
    """The same for tests that leave the laptop's access as it is."""
    yield from _site(module_lab)


def test_it_reaches_containers_and_routes_and_is_shown_as_a_device(shared):
    for address in (*shared.far, *shared.one.add_container("near")[1], PRINTER):
        wait_for_answer(shared.laptop, address)
    assert all(map(shared.web.answers, shared.addresses)) and resolve(shared.two, "laptop") == shared.addresses[:1]
    for transport in ("+notcp", "+tcp"):
        assert shared.laptop.run("dig", "+short", transport, "@10.32.0.1", "web").stdout.split() == shared.far[:1]
    assert shared.laptop.reaches(shared.far[0], 9, protocol="udp")
    for words in (("flows",), ("ps",), ("ps", "--all"), ("why", "laptop", "web")):
        assert re.search(r"laptop.*[ (]device\b", shared.one.weavemesh(*words).stdout), words
    listed = devices(shared.one)[0]
    assert listed["endpoint"].startswith("192.0.2.3:") and listed["last_seen_s"] is not None
    wait_until_well(shared.one, shared.two)


def said(host, *words):
    result = host.weavemesh(*words)
    return " ".join((result.stdout + result.stderr).split())


def test_commands_say_where_it_is_and_what_keeps_its_packets_from_arriving(shared):
    one, two = shared.one, shared.two
    assert f"laptop {shared.addresses[0]} one role=admin never" in said(two, "device", "list")
    assert "last handshake" in (answer := said(one, "why", "laptop", "web")) and "do not arrive" not in answer
    added = said(two, "device", "add", "phone", "--internet", "--no-ipv6", "--no-dns")
    try:
        assert "IPv6 traffic bypasses" in added and "DNS queries" in added
        for ends in (("phone", "web"), ("web", "phone"), ("phone", PRINTER), ("phone", "198.51.100.7", "tcp/80")):
            assert "phone has not connected" in said(two, "why", *ends), ends
        assert "belongs to the device's host" in said(two, "why", "phone", "192.0.2.2", "tcp/443")
        assert "ingress is denied: two is a host" in said(two, "why", "phone", "two", "tcp/443")
        assert said(two, "why", "phone", "172.31.0.9", "tcp/443").startswith("egress is denied: 172.31.0.9 is not a")
        assert "add a port" in two.weavemesh("why", "phone", "192.0.2.2", check=False).stderr
        assert "IPv6 traffic bypasses" in said(two, "why", "phone", "2001:db8::7", "tcp/443")
    finally:
        two.weavemesh("device", "remove", "phone")


@pytest.mark.long
def test_no_remedy_names_an_option_that_does_not_apply_to_devices(lab):
    (host,) = lab.lan("one")
    host.weavemesh("up", "--init")
    host.weavemesh("device", "add", "phone")
    host.weavemesh("down")
    host.ip("link", "add", "wmdevices", "type", "bridge")

    def wait_for_remedy(text):
        wait_until(lambda: any(text in problem["remedy"] for problem in host.status()["problems"]), what=text)
        assert not re.search("--port|--interface", str(host.status()["problems"]))

    with host.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as holder:
        holder.bind(("", 6787))
        host.weavemesh("up")
        wait_for_remedy("wmdevices")
        host.ip("link", "delete", "wmdevices")
        wait_for_remedy("port for devices")
    wait_until_well(host)


def widen_tunnel(laptop):
    """Allow all addresses in the laptop's tunnel, as its owner could, and route the outside host through it."""
    (key,) = laptop.run("wg", "show", "wmlaptop", "peers").stdout.split()
    laptop.run("wg", "set", "wmlaptop", "peer", key, "allowed-ips", "0.0.0.0/0,::/0")
    laptop.ip("route", "add", "192.0.2.4", "dev", "wmlaptop")


def test_it_reaches_nothing_else_whatever_its_file_says(site):
    widen_tunnel(site.laptop)
    for address in ("192.0.2.4", *addresses_of(site.one), *addresses_of(site.two)):
        assert not site.laptop.reaches(address, 22, seconds=0.5), address
    assert "ingress is denied: two is a host" in site.one.weavemesh("why", "laptop", "two", "tcp/22").stdout
    site.one.weavemesh("route", "add", "192.0.2.4", "--via=one")
    wait_for_answer(site.laptop, "192.0.2.4")
    assert devices(site.one)[0]["missing_networks"] == ["192.0.2.4/32"]


def test_a_late_reply_does_not_keep_a_flow_open_that_began_during_a_firewall_reload(site):
    """Only a host without the gate, such as a node, lets such a flow begin."""
    wait_for_answer(site.laptop, site.far[0])
    widen_tunnel(site.laptop)
    site.one.ip("address", "add", "172.21.0.1/24", "dev", "eth0")
    site.laptop.ip("route", "add", "172.21.0.1", "dev", "wmlaptop")
    targets = [(host, address) for host in (site.one, site.two) for address in addresses_of(host)]
    with ExitStack() as sockets:
        flows = []
        with paused(agent_pid(site.one)):
            site.one.ip("xfrm", "policy", "flush")
            site.one.reload_firewall()
            for host, address in (*targets, (site.one, "172.21.0.1")):
                new = partial(socket.socket, socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
                client, server = (sockets.enter_context(place.call(new)) for place in (site.laptop, host))
                client.settimeout(30)
                server.settimeout(30)
                server.bind((address, 7000))
                client.sendto(b"request", (address, 7000))
                flows.append((client, server, server.recvfrom(100)[1]))
        tables = {"weavemesh-devices", "weavemesh-pods"}
        wait_until(lambda: tables <= set(site.one.nft("list tables").split()), what="the restored tables")
        # The agent deletes stale conntrack entries just after it has restored a table.
        time.sleep(1)
        for client, server, source in flows:
            server.sendto(b"late reply", source)
            client.sendto(b"next request", client.recvfrom(100)[1])
        time.sleep(1)
        reached = select.select([server for _, server, _ in flows], [], [], 0)[0]
        assert [server.getsockname()[0] for server in reached] == []


def test_the_host_has_no_private_key_and_refuses_bad_requests(shared):
    private_key = re.search(r"PrivateKey = (\S+)", shared.config)[1]
    assert not shared.one.run("grep", "-rlF", private_key, "/var/lib/weavemesh", "/run/weavemesh", check=False).stdout
    used = devices(shared.one)[0]["public_key"]
    for words in (
        ["laptop"],
        ["web"],
        ["a b"],
        *(["new", f"--public-key={key}"] for key in (used, "x", 43 * "A" + "=")),
    ):
        refused = shared.one.weavemesh("device", "add", *words, check=False)
        assert refused.returncode and not refused.stdout, words
    assert sum(device["is_local"] for device in devices(shared.one)) == 1


def test_its_file_can_leave_out_ipv6_and_networks_and_always_leaves_out_its_endpoint(shared):
    def allowed(*options):
        added = shared.two.weavemesh("device", "add", "tablet", "--no-dns", *options)
        (listed,) = (device for device in devices(shared.two) if device["is_local"])
        shared.two.weavemesh("device", "remove", "tablet")
        assert not listed["missing_networks"]
        return added, [ip_network(text) for text in re.search(r"AllowedIPs = (.*)", added.stdout)[1].split(", ")]

    added, networks = allowed("--no-ipv6", f"--exclude={NETWORK}")
    assert networks == [ip_network("10.32.0.0/12")] and "::" not in added.stdout
    added, networks = allowed("--endpoint=172.20.0.2")
    assert [any(ip_address(text) in network for network in networks) for text in (PRINTER, "172.20.0.2")] == [
        True,
        False,
    ]
    assert "leaves 172.20.0.2 out" in " ".join(added.stderr.split())


@pytest.mark.long
def test_it_reaches_the_published_ports_of_its_gateway(site):
    widen_tunnel(site.laptop)
    site.one.ip("address", "add", "172.21.0.1/24", "dev", "eth0")
    site.one.weavemesh("route", "add", "172.21.0.0/24", "--via=one")
    site.laptop.ip("route", "add", "172.21.0.0/24", "dev", "wmlaptop")
    published = "ip daddr 172.21.0.1 tcp dport 8080 dnat to 192.0.2.4:81"
    site.one.nft(f"table ip wm_ports {{ chain in {{ type nat hook prerouting priority -100; {published}; }}; }}")
    wait_for_answer(site.laptop, "172.21.0.1")
    assert site.laptop.reaches("172.21.0.1", 8080) and not site.laptop.reaches("192.0.2.4", 81, seconds=0.5)


@contextmanager
def open_flows(site, port):
    """Open a UDP flow from the laptop to `web` in each family. Yield a function that returns which directions pass."""

    def passing(seconds):
        for client, server, source in flows:
            with suppress(OSError):
                client.send(b"up")
            server.sendto(b"down", source)
        passed, deadline = [], time.monotonic() + seconds
        waiting = [end for *ends, _ in flows for end in ends]
        while waiting and (ready := select.select(waiting, [], [], max(0, deadline - time.monotonic()))[0]):
            for end in ready:
                waiting.remove(end)
                with suppress(OSError):
                    passed.append(end.recv(100))
        return sorted(passed)

    with ExitStack() as sockets:
        flows = []
        for address in site.far:
            new = partial(socket.socket, socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
            client, server = (sockets.enter_context(place.call(new)) for place in (site.laptop, site.web))
            server.settimeout(30)
            server.bind((address, port))
            client.connect((address, port))
            client.send(b"first")
            flows.append((client, server, server.recvfrom(100)[1]))
        assert passing(30) == [b"down", b"down", b"up", b"up"]
        yield passing


def test_it_expires_without_its_agent_and_is_renewed_with_the_same_file(shared):
    one, two = shared.one, shared.two
    try:
        with open_flows(shared, 7001) as passing:
            one.weavemesh("device", "set", "laptop", "--expires=3s")
            ends_at = time.time() + 4
            with paused(agent_pid(one)):
                wait_until(lambda: time.time() > ends_at, what="the expiry")
                assert passing(0.5) == []
        wait_until(lambda: not resolve(two, "laptop"), what="the end of its name")
        assert not one.run("wg", "show", "wmdevices", "peers").stdout.strip()
        assert f"laptop {shared.addresses[0]} one role=admin expired" in said(two, "device", "list")
        for host, ends in ((one, ("laptop", "web")), (two, ("web", shared.addresses[1], "tcp/80"))):
            assert said(host, "why", *ends).startswith("the device laptop has expired")
        refused = two.weavemesh("device", "set", "laptop", "--expires=30d", check=False)
        assert "`weavemesh --on one device set laptop --expires 30d`" in " ".join(refused.stderr.split())
    finally:
        one.weavemesh("device", "set", "laptop", "--expires=never")
        # A client repeats its handshake only after 15 s of silence.
        shared.laptop.run("wg-quick", "down", FILE)
        bring_up_device(shared.laptop, shared.config)
    for address in shared.far:
        wait_for_answer(shared.laptop, address)


def test_removing_a_name_says_which_other_host_has_it(shared):
    one, two = shared.one, shared.two
    two.weavemesh("device", "add", "laptop")
    assert "one also has a device laptop" in (answer := said(two, "device", "remove", "laptop"))
    assert "`weavemesh --on one device remove laptop`" in answer
    one.apply_policy("policies: {unused: {for: app=none, in: none}}")
    one.weavemesh("dns", "add", "printer", PRINTER)
    wait_until(lambda: resolve(two, "printer"), what="the name")
    for words in (("device", "remove", "laptop"), ("dns", "remove", "printer"), ("policy", "delete", "unused")):
        refused = two.weavemesh(*words, check=False)
        assert refused.returncode == 1 and f"`weavemesh --on one {' '.join(words)}`" in " ".join(refused.stderr.split())
    for words in (("dns", "remove", "printer"), ("policy", "delete", "unused")):
        assert not one.weavemesh(*words).stderr
    assert "--on two mirror web --stop" in " ".join(
        one.weavemesh("mirror", "web", "--stop", check=False).stderr.split()
    )


def test_policies_select_it_in_both_directions_by_its_present_labels(site):
    policies = {
        site.two: "{for: app=web, in: [{from: role=admin, ports: [tcp/80, tcp/81, udp/80]}]}",
        site.one: "{for: role=admin, in: none, out: [{to: app=web, ports: [tcp/80, tcp/82, udp/80]}]}",
    }
    for host, policy in policies.items():
        host.apply_policy(f"policies: {{test: {policy}}}")
    assert site.laptop.reaches(site.far[0], 80)
    assert not any(site.laptop.reaches(site.far[0], port, seconds=0.5) for port in (81, 82))
    assert not site.web.reaches(site.addresses[0], 80, seconds=0.5)
    with open_flows(site, 80) as passing:
        site.one.weavemesh("device", "set", "laptop", "--label=role-")
        wait_until(lambda: b"up" not in passing(0.5), what="the end of the flows that the label allowed")
    assert not site.laptop.reaches(site.far[0], 80, seconds=0.5)


@pytest.mark.long
def test_a_connection_survives_a_restart_a_new_key_and_a_new_secret(shared):
    with (
        shared.web.call(lambda: socket.create_server(("", 8000))) as server,
        shared.laptop.call(lambda: socket.create_connection((shared.far[0], 8000), timeout=60)) as client,
        server.accept()[0] as accepted,
    ):
        with every_ping_answered(shared.laptop, *shared.far):
            shared.one.weavemesh("stop")
            assert "192.0.2.80" in shared.laptop.run("dig", "+short", "@10.32.0.1", "example.com").stdout
            shared.one.weavemesh("up")
        wait_until_well(shared.one, shared.two)
        shared.one.weavemesh("rotate-key")
        secret = shared.one.weavemesh("secret").stdout
        for host in (shared.one, shared.two):
            host.weavemesh("stop")
            host.write_file(SECRET_FILE, secret)
        for host in (shared.one, shared.two):
            host.weavemesh("up")
        accepted.sendall(b"!")
        assert client.recv(1) == b"!"


@pytest.mark.long
def test_it_returns_from_a_backup(shared):
    shared.one.weavemesh("down")
    assert not is_port_open(shared.one) and "wmdevices" not in str(leftovers(shared.one))
    shared.one.run("sh", "-ec", "cd /var/lib; tar -cf /run/backup weavemesh; rm -r weavemesh; tar -xf /run/backup")
    shared.one.weavemesh("up", "192.0.2.2")
    shared.laptop.run("wg-quick", "down", FILE)
    bring_up_device(shared.laptop, shared.config)
    wait_for_answer(shared.laptop, shared.far[0])


def test_removal_cuts_it_off_and_the_last_one_closes_the_port(site):
    key = site.laptop.run("sh", "-c", "wg genkey | wg pubkey").stdout
    config = site.one.weavemesh("device", "add", "phone", f"--public-key={key}", "--endpoint=192.0.2.9:443").stdout
    assert "PrivateKey =" not in config and "Endpoint = 192.0.2.9:443" in config
    assert site.laptop.answers(site.far[0])
    site.one.weavemesh("device", "remove", "laptop")
    assert not site.laptop.answers(site.far[0], seconds=1) and is_port_open(site.one)
    site.one.weavemesh("device", "remove", "phone")
    assert not is_port_open(site.one) and "weavemesh-devices" not in site.one.nft("list tables")
    assert "device" not in site.one.weavemesh("ps").stdout
