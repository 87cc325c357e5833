"""Hosts find their targets by name, although name servers are silent, or lie behind the tunnel to these targets."""

import shlex
from types import SimpleNamespace

import pytest

from tests.toolkit import office
from tests.toolkit.agent import addresses_of, file_of, share_secret, wait_until_well
from tests.toolkit.changing_dns import set_resolvers
from tests.toolkit.lab import wait_until
from tests.toolkit.name_server import dnsmasq, drop_queries
from tests.toolkit.nat import Internet
from tests.toolkit.proxy import PORT, start_proxy

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

HUB = "hub.example.org"
COUNT = "table inet wm_leaks { chain in { type filter hook prerouting priority 0; ip daddr %s counter; }; }"


@pytest.fixture
def world(lab):
    """A public hub and name server, and a laptop that the hub cannot dial."""
    internet = Internet(lab)
    hub, server, laptop = internet.public("hub"), internet.public("server"), internet.behind("laptop", "symmetric")
    hub.weavemesh("up", "--init")
    return SimpleNamespace(internet=internet, hub=hub, server=server, laptop=laptop, resolver=internet.address(server))


def record_of_hub(world):
    return f"--host-record={HUB},{world.internet.address(world.hub)}", "--local=/example.org/"


def public_dns(world):
    return dnsmasq(world.server, world.resolver, *record_of_hub(world))


def join(host, hub, *options, endpoint=f"{HUB}:6783"):
    words = shlex.split(hub.weavemesh("invite", "--endpoint", endpoint).stdout.strip().splitlines()[-1])
    host.weavemesh(*words[words.index("up") :], *options, timeout_s=180)


def wait_for_hub(world):
    address = addresses_of(world.hub)[0]
    wait_until(lambda: world.laptop.answers(address, seconds=1), what="an answer of the hub", seconds=150)
    wait_until_well(world.laptop)


def problems_of(host):
    return " ".join(f"{problem['sentence']}; {problem['remedy']}" for problem in host.status()["problems"])


@pytest.mark.parametrize("silent", [1, 2])
def test_host_joins_and_follows_its_target_although_the_first_name_servers_are_silent(world, silent):
    dead = [world.internet.public(f"dead{number}") for number in range(silent)]
    for machine in dead:
        drop_queries(machine)
    set_resolvers(world.laptop, *map(world.internet.address, dead), world.resolver)
    with public_dns(world):
        join(world.laptop, world.hub)
        wait_for_hub(world)
    world.internet.renumber(world.hub)
    with public_dns(world):
        wait_for_hub(world)


def test_host_follows_its_target_after_the_first_name_server_has_fallen_silent(world):
    first = world.internet.public("first")
    set_resolvers(world.laptop, world.internet.address(first), world.resolver)
    with public_dns(world):
        join(world.laptop, world.hub)
    drop_queries(first)
    world.internet.renumber(world.hub)
    with public_dns(world):
        wait_for_hub(world)


def test_host_whose_resolver_is_behind_its_target_follows_it(lab, world):
    laptop, hub, lan = world.laptop, world.hub, office.office_behind(lab, world.hub)

    def office_dns():
        return dnsmasq(lan, office.PRINTER, *record_of_hub(world))

    set_resolvers(laptop, world.resolver)
    with public_dns(world):
        join(laptop, hub)
        for host in (hub, laptop):
            host.weavemesh("route", "add", office.NETWORK, "--via=hub")
    world.internet.core.nft(COUNT % office.NETWORK)
    set_resolvers(laptop, office.PRINTER)
    with office_dns():
        wait_until(lambda: laptop.run("getent", "hosts", HUB, check=False).stdout, what="the office's resolver")

    # The resolver that the laptop had before knows the new address.
    laptop.weavemesh("stop")
    world.internet.renumber(hub)
    with public_dns(world), office_dns():
        laptop.weavemesh("up", timeout_s=180)
        wait_for_hub(world)

    # Now no resolver outside the office responds.
    address = world.internet.renumber(hub)
    wait_until(lambda: f"behind the route to {office.NETWORK}" in problems_of(laptop), what="the cause", seconds=150)
    assert "`weavemesh connect ADDRESS`" in problems_of(laptop)
    with office_dns():
        laptop.weavemesh("connect", address)
        wait_for_hub(world)
    assert "packets 0 " in world.internet.core.nft("list table inet wm_leaks")


def test_private_name_is_dialled_without_the_proxy(lab):
    hub, host, proxy = lab.machine("hub"), lab.machine("host"), lab.machine("proxy")
    lab.wire(host, "eth0=192.168.7.2/24", hub, "eth0=192.168.7.1/24")
    lab.wire(host, "eth1=192.0.2.2/24", proxy, "eth0=192.0.2.1/24")
    start_proxy(proxy)
    set_resolvers(host, "192.0.2.1")
    hub.weavemesh("up", "--init")
    with dnsmasq(proxy, "192.0.2.1", f"--host-record={HUB},192.168.7.1", "--local=/example.org/"):
        join(host, hub, "--proxy", f"http://192.0.2.1:{PORT}")
        wait_until_well(host, hub)
    assert HUB not in file_of(proxy, "/run/wm-proxy.log").read_text()


def test_slow_lookups_still_count_the_founders(lab):
    *hosts, dead, server = lab.lan("one", "two", "dead", "server")
    share_secret(*hosts)
    drop_queries(dead)
    records = (f"--host-record={host.name}.example.org,192.0.2.{number}" for number, host in enumerate(hosts, start=1))
    with dnsmasq(server, "192.0.2.4", *records, "--local=/example.org/"):
        for host in hosts:
            host.write_file("/etc/resolv.conf", "search example.org\nnameserver 192.0.2.3\nnameserver 192.0.2.4\n")
            host.weavemesh("up", "one", "two", check=False, timeout_s=180)
        wait_until_well(*hosts)
