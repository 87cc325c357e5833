"""`weavemesh why` says so if packets do not arrive although no policy denies them."""

import json

import pytest

from tests.toolkit.agent import share_secret
from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

LOST = "do not arrive"
BEHIND_TWO = "198.51.100.7"


@pytest.fixture(scope="module")
def mesh(module_lab):
    """Three hosts, and their containers `web`, `db` and `cache`, each with its addresses."""
    hosts = module_lab.lan("one", "two", "three")
    share_secret(*hosts)
    hosts[0].weavemesh("up")
    for host in hosts[1:]:
        host.weavemesh("up", "192.0.2.1")
    pods = {name: host.add_container(name) for host, name in zip(hosts, ("web", "db", "cache"), strict=True)}
    for name in ("db", "cache"):
        wait_until(lambda name=name: name in hosts[0].weavemesh("ps", "--all").stdout, what=name)
        wait_until(lambda name=name: pods["web"][0].answers(pods[name][1][0]), what="the tunnel")
    return hosts, pods


def why(host, *words):
    return host.weavemesh("why", *words).stdout


def test_nothing_is_said_against_packets_that_arrive(mesh):
    (one, two, _), pods = mesh
    exposed = json.loads(two.weavemesh("expose", "--json").stdout)["addresses"][0]
    for server in ("db", "two", pods["db"][1][1], two.status()["peers"][0]["addresses"][1]):
        wait_until(lambda server=server: LOST not in why(one, "web", server, "icmp"), what=server)
    assert pods["web"][0].answers(exposed)
    assert LOST not in why(two, "db", exposed)
    assert "unless the address is from `weavemesh expose`" in why(one, "web", exposed)
    two.weavemesh("hide")


def test_no_tunnel_leads_to_an_address_behind_another_host(mesh):
    (one, two, _), pods = mesh
    two.ip("address", "add", f"{BEHIND_TWO}/32", "dev", "lo")
    assert not pods["web"][0].answers(BEHIND_TWO, seconds=1)
    answer = why(one, "web", BEHIND_TWO, "icmp")
    assert "ingress is unknown" in answer and LOST in answer and "no route" in answer
    assert "routes of one" in why(two, "web", BEHIND_TWO, "icmp")

    one.ip("route", "add", BEHIND_TWO, "via", "192.0.2.2")
    assert pods["web"][0].answers(BEHIND_TWO)
    answer = why(one, "web", BEHIND_TWO, "icmp")
    assert "no tunnel" in answer and "routes of this host" in answer and LOST not in answer


def test_a_client_outside_the_mesh_is_refused(mesh):
    (one, _, _), _ = mesh
    answer = why(one, "192.0.2.77", "web", "tcp/80")
    assert "egress is unknown" in answer and LOST in answer and "weavemesh expose" in answer
    assert "is allowed" not in why(one, "192.0.2.77", "192.0.2.78", "tcp/80")


def test_an_address_that_nothing_has_any_more(mesh):
    (one, two, _), pods = mesh
    _, addresses = two.add_container("gone")
    two.weavemesh("dns", "add", "alias", addresses[0])
    two.weavemesh("detach", "gone")
    assert not pods["web"][0].answers(addresses[0], seconds=1)
    wait_until(lambda: LOST in why(one, "web", addresses[0], "icmp"), what="the news")
    assert LOST in why(one, "web", addresses[1])
    assert LOST in why(two, "db", addresses[0], "icmp")


def test_a_container_without_ipv6(mesh):
    (one, _, _), pods = mesh
    old = one.add_netns("old")
    old.run("sysctl", "-w", "net.ipv6.conf.all.disable_ipv6=1", "net.ipv6.conf.default.disable_ipv6=1")
    one.weavemesh("attach", "old")
    ipv6 = json.loads(one.weavemesh("ipam", "lookup", "old", "--json").stdout)["ipv6"]
    assert not pods["web"][0].answers(ipv6, seconds=1)
    assert LOST in why(one, "web", ipv6, "icmp")
    assert LOST in why(one, "old", pods["db"][1][1])
    assert LOST not in why(one, "web", "old", "icmp")


def test_a_stopped_container(mesh):
    (one, _, _), pods = mesh
    _, addresses = one.add_container("stopped")
    one.ip("netns", "delete", "stopped")
    wait_until(lambda: LOST in why(one, "web", addresses[0], "icmp"), what="the end of the container")
    assert not pods["web"][0].answers(addresses[0], seconds=1)


def test_a_host_that_is_cut_off(mesh):
    (one, _, three), pods = mesh
    cache = pods["cache"][1][0]
    three.ip("link", "set", "eth0", "down")
    wait_until(lambda: "packets are lost" in why(one, "web", cache, "icmp"), what="the silent tunnel")
    wait_until(lambda: LOST in why(one, "db", cache, "icmp"), what="the unreachable host")
    assert LOST in why(one, "three", cache, "icmp")
