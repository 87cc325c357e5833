"""Routes to the network behind two gateways: who may use them, failover, and that they cut nobody off."""

import json
import re
import socket
import time
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from tests.toolkit import office
from tests.toolkit.agent import codes_of, leftovers, path_of, share_secret, wait_for_code, wait_until_well
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import BIN, wait_until
from tests.toolkit.leaks import COUNTING, leaves, no_leak
from tests.toolkit.office import NETWORK, NETWORK6, PRINTER, PRINTER6, route_of, wait_for_answer, wait_for_route
from tests.toolkit.pings import every_ping_answered
from tests.toolkit.remedies import run_remedy
from weavemesh.base.host_port import PROBE_PORT

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

OPTION = f"--route={NETWORK6}=two,three"
LEAKS = "table inet wm_leaks { chain in { type filter hook prerouting priority 0; ip daddr %s counter; }; }"
PUSHED = {
    "more specific": ("172.20.0.0/25 via 192.0.2.4", "fd20::/65 via fe80::4 dev eth0"),
    "equal": (f"{NETWORK} via 192.0.2.4", f"{NETWORK6} via fe80::4 dev eth0"),
    "one address": (f"{PRINTER} via 192.0.2.4", f"{PRINTER6} via fe80::4 dev eth0"),
    "without a router": ("172.20.0.0/26 dev eth0", "fd20::/66 dev eth0"),
    "posing as a router": (
        f"203.0.113.0/24 via {PRINTER} dev eth0 onlink",
        f"fd21::/64 via {PRINTER6} dev eth0 onlink",
    ),
    "another table": ("172.20.0.0/27 via 192.0.2.4 table 52", "fd20::/67 via fe80::4 dev eth0 table 52"),
}
"""Routes of a DHCP client, of router advertisements or of a VPN, for IPv4 and IPv6."""


@pytest.fixture(scope="module")
def site(module_lab):
    """`one` reaches the office through `two` and `three`. All default routes lead to `internet`."""
    one, two, three, internet = module_lab.lan("one", "two", "three", "internet")
    lan = office.office_behind(module_lab, two, three)
    share_secret(one, two, three)
    for machine in (one, two, three):
        machine.ip("route", "add", "default", "via", "192.0.2.4")
        machine.write_file("/etc/resolv.conf", "nameserver 198.51.100.53\n", mode=0o644)
        machine.weavemesh("up", OPTION, *(() if machine is one else ("192.0.2.1",)))
    wait_until_well(one, two, three)
    for machine in (two, three, one):
        machine.weavemesh("route", "add", NETWORK, "--via=two,three")
    internet.nft(LEAKS % PRINTER)
    one.nft(COUNTING)
    pod, addresses = one.add_container("web")
    yield SimpleNamespace(one=one, two=two, three=three, internet=internet, lan=lan, pod=pod, address=addresses[0])
    assert "packets 0 " in internet.nft("list table inet wm_leaks")


def gateways(site):
    """The one in use and the other one, when both work."""
    wait_for_route(site.one, state="active", reason="")
    wait_for_answer(site.pod)
    return (site.two, site.three) if route_of(site.one)["gateway"] == "two" else (site.three, site.two)


@contextmanager
def pushed(machine, *kinds):
    routes = [(family, route) for kind in kinds for family, route in zip(("-4", "-6"), PUSHED[kind], strict=True)]
    machine.run("sh", "-ec", "\n".join(f"ip {family} route add {route}" for family, route in routes))
    try:
        yield
    finally:
        machine.run("sh", "-ec", "\n".join(f"ip {family} route delete {route}" for family, route in routes))


def test_pods_and_hosts_reach_the_network_and_commands_know_it(site):
    name = gateways(site)[0].name
    for place in (site.pod, site.one):
        for address in (PRINTER, PRINTER6):
            place.run("ping", "-c1", "-w60", "-s1452", address)
    assert site.pod.reaches(PRINTER, 631, protocol="udp")
    assert f"{PRINTER} via {name}" in site.one.weavemesh("flows").stdout
    for words in (("why", "web", PRINTER), ("why", "web", PRINTER, "tcp/631"), ("why", PRINTER), ("status",)):
        assert f"{NETWORK} goes through {name}" in site.one.weavemesh(*words).stdout
    lines = json.loads(site.one.weavemesh("check", "--json", check=False).stdout)["lines"]
    assert [line["ok"] for line in lines if line["destination"] == NETWORK] == [True]


def test_a_gateway_that_carries_nothing_is_probed_like_any_idle_peer(site):
    _, standby = gateways(site)
    # The fifth byte of the payload tells probes from responses.
    probes = f"iifname wm0 udp dport {PROBE_PORT} @th,96,8 0"
    standby.nft(f"table inet wm_probes {{ chain in {{ type filter hook input priority 0; {probes} counter; }}; }}")

    def counted():
        return int(re.search(r"packets (\d+)", standby.nft("list table inet wm_probes"))[1])

    def is_quiet():
        """Both other hosts probe an idle tunnel every 4 s, and one in use every second."""
        before = counted()
        time.sleep(5)
        return counted() - before <= 3

    wait_until(is_quiet, what="five seconds with at most three probes")
    standby.nft("delete table inet wm_probes")


@pytest.mark.long
def test_a_backup_gateway_whose_tunnel_breaks_is_noticed_although_its_control_link_lives(site):
    active, standby = gateways(site)
    standby.nft("table inet wm_broken { chain in { type filter hook prerouting priority -500; iifname wm0 drop; }; }")
    wait_until(lambda: f"{standby.name} does not answer" in route_of(site.one)["reason"], what="the report")
    standby.nft("delete table inet wm_broken")
    assert gateways(site)[0] is active


def test_policies_decide_which_pods_use_it(site):
    site.one.apply_policy(f"policies: {{web: {{for: app=web, out: [{{to: {NETWORK}, ports: tcp/631}}]}}}}")
    assert site.pod.reaches(PRINTER, 631) and not site.pod.reaches(PRINTER, 22, seconds=1)
    site.one.weavemesh("policy", "delete", "web")


@pytest.mark.long
def test_restarts_of_agents_lose_no_packet_and_are_no_failover(site):
    active, _ = gateways(site)
    with every_ping_answered(site.pod, PRINTER, PRINTER6):
        active.weavemesh("stop")
        wait_until(lambda: any(peer["agent_is_stopped"] for peer in site.one.status()["peers"]), what="the silence")
        active.weavemesh("up", OPTION)
        site.one.restart_agent(OPTION)
    assert route_of(site.one)["gateway"] == active.name


def test_a_dead_gateway_is_replaced_and_its_return_changes_nothing(site):
    active, standby = gateways(site)
    office.cut(active)
    wait_for_route(site.one, gateway=standby.name)
    wait_for_answer(site.pod)
    office.restore(active)
    assert gateways(site)[0] is standby


def test_gateways_withdraw_without_their_link_or_route_and_then_packets_are_dropped(site):
    active, standby = gateways(site)
    site.lan.ip("link", "set", f"to-{active.name}", "down")
    wait_for_route(site.one, gateway=standby.name)
    wait_for_answer(site.pod)
    standby.ip("route", "delete", NETWORK)
    wait_for_route(site.one, state="no-gateway")
    assert not site.pod.answers(PRINTER, seconds=1) and not site.one.answers(PRINTER, seconds=1)
    for machine, code in ((site.one, "no-gateway"), (standby, "gateway-withdrawn")):
        assert code in codes_of(machine)
    standby.ip("route", "add", NETWORK, "dev", "lan0")
    site.lan.ip("link", "set", f"to-{active.name}", "up")
    gateways(site)


def test_a_flush_lets_nothing_out_for_a_network_without_a_gateway(pair):
    one, _ = pair
    networks = {"198.51.100.0/24": "198.51.100.9", "2001:db8:9::/64": "2001:db8:9::9"}
    one.ip("address", "add", "2001:db8:1::1/64", "dev", "eth0", "nodad")
    for router in ("192.0.2.2", "2001:db8:1::2"):
        one.ip("route", "add", "default", "via", router)
    one.weavemesh("up", *(f"--route={network}=absent" for network in networks))
    one.weavemesh("stop")
    one.nft(f"flush ruleset; {COUNTING}")
    assert [address for address in networks.values() if leaves(one, address)] == []


def test_a_gateway_serves_only_its_own_routes_and_opens_no_connections(site):
    active, _ = gateways(site)
    added = site.one.weavemesh("route", "add", "203.0.113.7", f"--via={active.name}").stdout
    assert f"run `weavemesh route add 203.0.113.7/32 --via {active.name}` there" in " ".join(added.split())
    assert route_of(site.one, "203.0.113.7/32")["state"] == "no-gateway" and route_of(active, "203.0.113.7/32") is None
    site.one.weavemesh("route", "remove", "203.0.113.7")
    site.one.weavemesh("expose")
    source = "172.20.0.2" if active is site.two else "172.20.0.3"
    with pytest.raises(TimeoutError):
        active.call(lambda: socket.create_connection((site.address, 80), timeout=1, source_address=(source, 0)))
    site.one.weavemesh("hide")


def test_a_route_that_would_cut_the_host_off_is_refused_or_skipped(site):
    add = (str(BIN / "weavemesh"), "route", "add", "--via=two")
    login = {"SSH_CONNECTION": "203.0.113.5 50000 192.0.2.1 22"}
    like_sudo = ("sh", "-c", 'env -u SSH_CONNECTION "$@"; exit $?', "sh")
    for words, cause in (
        ((*add, "198.51.100.0/24"), "198.51.100.53"),
        ((*add, "203.0.113.0/24"), "203.0.113.5"),
        ((*like_sudo, *add, "203.0.113.0/24"), "203.0.113.5"),
        ((*add, "10.0.0.0/8"), "10.32.0.0/12"),
        ((*add, "--via=nobody", "10.8.0.0/16"), "nobody"),
        ((*add, "--via=thre", "10.8.0.0/16"), "did you mean three?"),
        ((*add[:2], "remove", NETWORK6), "--route"),
    ):
        result = site.one.run(*words, env=login, check=False)
        assert result.returncode and cause in result.stderr
    assert len(site.one.status()["routes"]) == 2
    site.one.run(*add, "192.0.0.0/16")
    assert route_of(site.one, "192.0.0.0/16")["exceptions"] == ["192.0.2.0/24"]
    assert site.one.answers("192.0.2.4") and site.pod.answers("192.0.2.4") and site.internet.answers("192.0.2.1")
    site.one.weavemesh("route", "remove", "192.0.0.0/16")
    site.one.ip("address", "add", "172.20.0.77/24", "dev", "eth0")
    wait_for_route(site.one, state="skipped")
    # A next hop behind the tunnel is no router of this host's own.
    site.one.ip("route", "add", "203.0.113.0/24", "via", "172.20.0.9", "dev", "wm0", "onlink")
    site.one.ip("address", "delete", "172.20.0.77/24", "dev", "eth0")
    wait_for_route(site.one, state="active", exceptions=[])
    site.one.ip("route", "delete", "203.0.113.0/24")


@pytest.mark.kernel_smoke
def test_the_routes_of_other_programs_take_no_packet_out_of_the_tunnel(site):
    one, senders = site.one, (site.one, site.pod)

    def all_arrive():
        return all(place.answers(address) for place in senders for address in (PRINTER, PRINTER6))

    gateways(site)
    one.run("sh", "-ec", "ip rule add pref 5270 lookup 52; ip -6 rule add pref 5270 lookup 52")
    with no_leak(one, senders, PRINTER, PRINTER6):
        with pushed(one, *PUSHED):
            for network in (NETWORK, NETWORK6):
                wait_until(lambda: "more" in route_of(one, network)["reason"], what="the report")  # noqa: B023
                wait_for_route(one, network, state="active", exceptions=[])
            assert all_arrive() and not codes_of(one)
            assert "overrides this host's routes to 172.20.0." in one.weavemesh("why", "web", PRINTER).stdout
            one.restart_agent(OPTION)
            assert all_arrive()
        one.weavemesh("stop")
        with pushed(one, *PUSHED):
            assert all_arrive()
            # Without a priority, these rules come before ours.
            one.run("sh", "-ec", "ip rule add lookup 52; ip -6 rule add lookup 52")
            assert not site.pod.answers(PRINTER, seconds=0.5)
            one.run("sh", "-ec", "ip rule delete lookup 52; ip -6 rule delete lookup 52")
            one.nft("delete table inet weavemesh-guard")
            assert all_arrive()
    one.weavemesh("up", OPTION)
    one.run("sh", "-ec", "ip rule delete pref 5270; ip -6 rule delete pref 5270")


def test_a_rule_that_stays_ahead_of_ours_is_reported(site):
    gateways(site)
    with no_leak(site.one, [site.pod], PRINTER), pushed(site.one, "another table"):
        site.one.ip("rule", "add", "pref", "1", "lookup", "52")
        problem = wait_for_code(site.one, "route-overridden")
        assert "may drop the packets" in site.one.weavemesh("why", "web", PRINTER).stdout
        run_remedy(site.one, problem)
        assert site.pod.answers(PRINTER) and "route-overridden" not in codes_of(site.one)
    site.one.run("sh", "-ec", f"ip rule delete pref 1 lookup 52; ip rule delete to {NETWORK} lookup 6786")


def test_the_tunnel_to_a_gateway_is_relayed_and_does_not_move_into_the_route(site):
    site.one.weavemesh("route", "add", NETWORK, "--via=two")
    site.three.nft("table ip wm_cut { chain in { type filter hook input priority 0; ip saddr 192.0.2.1 drop; }; }")
    wait_until(lambda: path_of(site.one, site.three) == ("two", "live"), what="the relay")
    site.one.weavemesh("route", "add", NETWORK, "--via=three")
    wait_for_answer(site.pod)
    assert not [link for link in site.one.run("ss", "-Htn").stdout.splitlines() if "172.20.0." in link]
    site.three.nft("delete table ip wm_cut")


def test_routes_go_with_down_and_return_with_up(site):
    site.one.weavemesh("down")
    assert not [left for left in leftovers(site.one) if not left.startswith("wmv")]
    site.one.weavemesh("up", OPTION)
    wait_for_answer(site.pod)


def test_docker_containers_reach_the_network(site):
    with dockerd(site.one) as docker:
        docker.wait_for_network()
        docker.start("box")
        box = docker.namespace("box")
        for address in (PRINTER, PRINTER6):
            wait_for_answer(box, address)
        with no_leak(site.one, [box], PRINTER, PRINTER6), pushed(site.one, *PUSHED):
            wait_until(lambda: route_of(site.one)["reason"], what="the report")
            assert box.answers(PRINTER) and box.answers(PRINTER6)
