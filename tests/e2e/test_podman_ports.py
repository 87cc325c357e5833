"""Podman's published ports behave in the mesh as they do in Podman's own network, and end with their container."""

import json
import re
from types import SimpleNamespace

import pytest

from tests.toolkit.agent import addresses_of, kill_agent, share_secret, start_mesh, wait_until_well
from tests.toolkit.current_firewalld import start_firewalld
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import wait_until
from tests.toolkit.podman import IMAGE, podman_on
from tests.toolkit.port_servers import REFUSED, SILENT, Servers, ask, exchange, socket_in
from tests.toolkit.skips import require
from weavemesh.operations.status.why import explain

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

HOST, HOST6, OUTSIDE = "192.0.2.1", "2001:db8::1", "192.0.2.3"
OWN, MESH = 9000, 8000
"""The first port of the host for the container in Podman's own network, and for the one in the mesh."""
PLUGIN = "/usr/local/libexec/netavark/weavemesh"
START_UFW = "sed -i s/^ENABLED=.*/ENABLED=yes/ /etc/ufw/ufw.conf; ufw --force enable; ufw allow 6783"


@pytest.fixture
def site(lab):
    host, other, outside = lab.lan("host", "other", "outside")
    for number, machine in ((1, host), (3, outside)):
        machine.ip("address", "add", f"2001:db8::{number}/64", "dev", "eth0", "nodad")
    share_secret(host, other)
    with podman_on(host) as podman, Servers() as servers:
        start_mesh(host, other)

        def start(name, *options, network="weavemesh"):
            podman.start(name, *options, network=network)
            servers.listen(container := podman.namespace(name), 90, 91)
            return container

        yield SimpleNamespace(host=host, other=other, outside=outside, podman=podman, servers=servers, start=start)


def start_both(site):
    """Start a container in each network, and return the first port, the container and a neighbour for each."""
    both = []
    for first, network in ((OWN, "podman"), (MESH, "weavemesh")):
        ports = f"{first}-{first + 1}:90-91", f"{first}-{first + 1}:90-91/udp", f"127.0.0.1:{first + 2}:90"
        options = (f"--publish={port}" for port in (*ports, f"{HOST}:{first + 3}:90"))
        web = site.start(f"web-{network}", *options, network=network)
        both.append((first, web, site.start(f"near-{network}", network=network)))
    return both


def outcomes(site, first, web, near, *, closed=()):
    """Return where each client gets. The clients in `closed` wait only briefly, because no answer is expected."""
    attempts = {
        "outsider": (site.outside, HOST, 1, "tcp"),
        "outsider, UDP": (site.outside, HOST, 1, "udp"),
        "outsider, given address": (site.outside, HOST, 3, "tcp"),
        "outsider, port of localhost": (site.outside, HOST, 2, "tcp"),
        "outsider, IPv6": (site.outside, HOST6, 0, "tcp"),
        "host": (site.host, HOST, 0, "tcp"),
        "localhost": (site.host, "127.0.0.1", 0, "tcp"),
        "localhost, UDP": (site.host, "127.0.0.1", 1, "udp"),
        "localhost, given address": (site.host, "127.0.0.1", 2, "tcp"),
        "localhost, port of another address": (site.host, "127.0.0.1", 3, "tcp"),
        "localhost, IPv6": (site.host, "::1", 0, "tcp"),
        "neighbour": (near, HOST, 0, "tcp"),
    }
    found = {}
    for name, (client, address, offset, protocol) in attempts.items():
        answer = ask(client, address, first + offset, protocol, seconds=0.5 if name.startswith(closed) else 20)
        found[name] = answer.server.removeprefix(web.name) + (" from outside" if answer.client == OUTSIDE else "")
    return found


def same_in_both(site, both, **options):
    own, mesh = (outcomes(site, *each, **options) for each in both)
    assert mesh == own
    # This is not compared, because it fails in Podman's own network if the kernel has br_netfilter.
    assert ask(both[1][1], HOST, MESH).server == "web-weavemesh:90"
    return mesh


def test_each_client_gets_what_it_gets_in_podmans_own_network(site):
    both = start_both(site)
    found = same_in_both(site, both)
    assert found["outsider"] == found["outsider, UDP"] == ":91 from outside"
    assert found["localhost"] == found["neighbour"] == ":90"
    assert found["localhost, IPv6"] == found["outsider, IPv6"] == found["outsider, port of localhost"] == REFUSED

    far, (far_address, _) = site.other.add_container("far")
    assert ask(far, HOST, MESH) == ("web-weavemesh:90", "192.0.2.2")
    assert ask(far, addresses_of(site.host)[0], MESH) == ("web-weavemesh:90", far_address)
    site.host.weavemesh("expose")
    assert outcomes(site, *both[1]) == found

    site.start("six", "--publish=[::]:8100:90", "--publish=[::1]:8101:90")
    assert ask(site.outside, HOST6, 8100) == ("six:90", "2001:db8::3")
    assert [ask(site.host, "::1", port).server for port in (8100, 8101)] == ["six:90", "six:90"]
    assert ask(site.outside, HOST, 8100).server == ask(site.outside, HOST6, 8101).server == REFUSED

    site.start("all", "--expose=90", "--publish-all")
    assert ask(site.outside, HOST, int(site.podman("port", "all", "90").stdout.split(":")[1])).server == "all:90"
    taken = site.podman.run("--rm", f"--publish={MESH}:90", IMAGE, "ip", "link", check=False)
    assert "address already in use" in taken.stderr and ask(site.outside, HOST, MESH).server == "web-weavemesh:90"
    wait_until_well(site.host)


@pytest.mark.parametrize("backend", ["nft", "legacy"])
def test_ufw_closes_them_until_it_allows_the_route(site, backend):
    require("ufw")
    for program in ("iptables", "ip6tables"):
        site.host.run("update-alternatives", "--set", program, f"/usr/sbin/{program}-{backend}")
    site.host.run("sh", "-ec", f"{START_UFW}; ufw allow {MESH}:{OWN + 3}/tcp")
    wait_until(lambda: "weavemesh" in site.host.run("ip6tables", "-S", "FORWARD").stdout, what="our rules")
    both = start_both(site)
    site.start("six", "--publish=[::]:8100:90")
    found = same_in_both(site, both, closed="outsider")
    assert (found["outsider"], found["outsider, UDP"], found["localhost"]) == (SILENT, SILENT, ":90")
    assert ask(site.outside, HOST6, 8100, seconds=0.5).server == SILENT
    wait_until_well(site.host)

    site.host.run("sh", "-ec", "ufw route allow 90/tcp; ufw route allow 91")
    for first, web, _ in both:
        assert {ask(site.outside, HOST, first + 1, kind).server for kind in ("tcp", "udp")} == {f"{web.name}:91"}
    assert ask(site.outside, HOST6, 8100).server == "six:90"


def test_firewalld_leaves_them_open(site):
    start_firewalld(site.host)
    site.host.run("firewall-cmd", "--add-port=6783/tcp", "--add-port=6783/udp")
    assert same_in_both(site, start_both(site), closed="outsider, IPv6")["outsider"] == ":91 from outside"


def test_dockers_forward_policy_closes_them_until_a_rule_accepts_them(site):
    host = site.host
    host.weavemesh("down")
    with dockerd(host):
        host.weavemesh("up")
        assert "-P FORWARD DROP" in host.run("iptables", "-S", "FORWARD").stdout
        wait_until(lambda: "weavemesh" in host.run("iptables", "-S", "FORWARD").stdout, what="our rules")
        assert same_in_both(site, start_both(site), closed="outsider")["outsider"] == SILENT
        host.run("sh", "-c", "iptables -I DOCKER-USER -p tcp --dport 90 -m conntrack --ctstate DNAT -j ACCEPT")
        assert ask(site.outside, HOST, MESH).server == "web-weavemesh:90"


def test_ingress_rules_see_the_real_client(site):
    host = site.host
    rules = "[{from: app=friend, ports: tcp/90}, {from: any, ports: tcp/91}]"
    host.apply_policy(f"policies: {{web: {{for: app=web, in: {rules}}}}}")
    site.start("web", "--label=app=web", "--publish=8000-8001:90-91")
    (friend, _), (stranger, _) = map(host.add_container, ("friend", "stranger"))
    wait_until(lambda: ask(friend, HOST, 8000, seconds=1).server == "web:90", what="the friend's connection")
    for client in (stranger, site.outside):
        assert ask(client, HOST, 8001).server == "web:91"
        assert ask(client, HOST, 8000, seconds=0.5).server in (SILENT, REFUSED)
    assert ask(host, "127.0.0.1", 8000).server == "web:90"
    flows = host.weavemesh("flows").stdout
    assert OUTSIDE in flows and "127.0.0.1" in flows
    assert "ingress is denied" in host.weavemesh("why", OUTSIDE, "web", "tcp/90", check=False).stdout

    # No policy protects the host, but `why` must not call the port open.
    far, _ = site.other.add_container("far")
    assert ask(far, addresses_of(host)[0], 8001).server == "web:91"
    assert ask(far, addresses_of(host)[0], 8000, seconds=0.5).server in (SILENT, REFUSED)
    left_to_web = "web publishes this port, so its own policies apply instead"
    assert left_to_web in host.weavemesh("why", "stranger", "host", "tcp/8000", check=False).stdout
    assert left_to_web in " ".join(explain(site.other.agent, "far", "host", ("tcp", 8000), other=host.agent))
    if_published = "may be closed, which only `why` there can show"
    assert if_published in site.other.weavemesh("why", "far", "host", "tcp/8000", check=False).stdout
    ipv6 = addresses_of(host)[1]
    site.start("six", "--label=app=web", "--publish=[::]:8100:90")
    assert ask(far, ipv6, 8100, seconds=0.5).server in (SILENT, REFUSED)
    explanation = explain(site.other.agent, "far", ipv6, ("tcp", 8100), other=host.agent)
    assert "six publishes this port" in " ".join(explanation)

    # Without the policies' table, the gate closes the container, although its ports are still translated.
    host.weavemesh("stop")
    host.nft("delete table inet", *re.findall(r"weavemesh-policy-\w", host.nft("list tables")))
    assert ask(site.outside, HOST, 8000, seconds=0.5).server in (SILENT, REFUSED)


def test_they_hold_through_a_restart_and_return_after_a_flush(site):
    host = site.host
    site.start("web", "--publish=8000:90", "--publish=8000:90/udp")
    with socket_in(site.outside, HOST, "udp") as client:
        client.settimeout(0.5)

        def works():
            is_open = ask(host, "127.0.0.1", 8000, seconds=1).server == "web:90"
            return exchange(client, (HOST, 8000)).server == "web:90" and is_open

        for step in (lambda: kill_agent(host), lambda: host.weavemesh("up"), lambda: host.nft("flush ruleset")):
            step()
            wait_until(works, what="the ports")
        host.weavemesh("stop")
        host.reload_firewall()
        with socket_in(site.outside, HOST, "udp") as client:
            client.settimeout(0.5)
            assert not works()
            for step in (lambda: None, lambda: host.weavemesh("down")):
                step()
                host.weavemesh("up")
                wait_until(works, what="the ports")
    assert "route_localnet = 1" not in host.run("sysctl", "net.ipv4.conf").stdout


def lose_teardown(site):
    site.host.run("sh", "-ec", f"mount --bind /bin/true {PLUGIN}")
    site.podman("rm", "--force", "web", check=False)
    site.host.run("umount", PLUGIN)


def remove_without_agent(site):
    site.host.weavemesh("stop")
    site.podman("rm", "--force", "web")
    with Servers() as servers:
        servers.listen(site.host, 8000, protocols=["tcp"])
        assert ask(site.outside, HOST, 8000).server == ask(site.host, "127.0.0.1", 8000).server == "host:8000"
    site.host.weavemesh("up")


def reset(site):
    site.other.weavemesh("down")
    site.host.weavemesh("reset")
    site.host.weavemesh("up")


@pytest.mark.parametrize(
    "end",
    [
        pytest.param(lambda site: site.podman("rm", "--force", "web"), id="rm"),
        lose_teardown,
        remove_without_agent,
        reset,
    ],
)
def test_a_port_never_leads_to_the_next_user_of_its_address(site, end):
    # A firewall keeps conntrack's entries and NAT alive.
    site.host.nft("table ip wm_nat { chain in { type nat hook prerouting priority 0; tcp dport 1 redirect to 2; }; }")
    site.podman.start("web", "--ip=10.32.0.77", "--publish=8000:90", "--publish=8000:90/udp")
    with socket_in(site.outside, HOST, "udp") as client:
        client.settimeout(20)
        with Servers() as servers:
            servers.listen(site.podman.namespace("web"), 90)
            assert exchange(client, (HOST, 8000)).server == "web:90"
        site.host.ip("netns", "delete", "web")
        end(site)
        site.start("next", "--ip=10.32.0.77")
        client.settimeout(0.5)
        assert ask(site.outside, HOST, 8000, seconds=0.5).server in (REFUSED, SILENT)
        assert exchange(client, (HOST, 8000)).server in (REFUSED, SILENT)
        assert "weavemesh-published" not in site.host.nft("list tables")

        site.podman("rm", "--force", "--ignore", "web")
        site.start("successor", "--publish=8000:91/udp")
        wait_until(lambda: exchange(client, (HOST, 8000)).server == "successor:91", what="the flow's move")


def test_a_range_of_10000_ports(site):
    web = site.start("web", "--publish=10000-20000:30000-40000/udp")
    site.servers.listen(web, 30000, 35000, 40000)
    for port in (10000, 15000, 20000):
        assert ask(site.outside, HOST, port, "udp").server == f"web:{port + 20000}"
    site.host.weavemesh("stop")
    site.podman("rm", "--force", "web")
    assert "15000" not in site.host.nft("list table inet weavemesh-published")


def test_a_second_mesh_network_is_refused(site):
    podman = site.podman
    podman("network", "create", "--driver=weavemesh", "second")
    site.start("web", "--publish=8000:90")
    assert "already in the mesh" in podman("network", "connect", "second", "web", check=False).stderr
    both = podman.run("--rm", "--network=second", IMAGE, "ip", "link", check=False)
    assert "already in the mesh" in both.stderr
    podman("network", "reload", "web")
    podman("restart", "web")
    assert len(json.loads(site.host.weavemesh("ps", "--json").stdout)) == 1
    assert "8000" in site.host.nft("list table inet weavemesh-published")
