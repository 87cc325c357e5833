"""Enabling forwarding for pods does not make the host a router, and takes nothing from other software."""

import re
from contextlib import ExitStack, contextmanager

import pytest

from tests.toolkit.agent import kill_agent, notes_of, wait_until_well
from tests.toolkit.lab import running, wait_until
from tests.toolkit.two_lans import BEHIND, HOST, NEIGHBOUR, add_nat_bridge, two_lans, use_router

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

TABLE = "weavemesh-transit"


def routes(neighbour):
    """Return whether the neighbour reaches the second LAN, by IPv4 and by IPv6."""
    return [neighbour.answers(address, seconds=1) for address in BEHIND]


def arrivals(machine, ipv4, ipv6):
    """Return a function that counts the packets which have reached the machine from these addresses."""
    rules = f"ip saddr {ipv4} counter; ip6 saddr {ipv6} counter;"
    machine.nft(f"table inet wm_count {{ chain in {{ type filter hook prerouting priority 0; {rules} }}; }}")
    return lambda: sum(map(int, re.findall(r"packets (\d+)", machine.nft("list table inet wm_count"))))


@contextmanager
def nothing_passes(lab, neighbour):
    """The neighbour floods the second LAN during the block, and no packet arrives."""
    (behind,) = (machine for machine in lab.machines if machine.name == "behind")
    arrived = arrivals(behind, NEIGHBOUR, "fd01::2")
    with ExitStack() as stack:
        for address in BEHIND:
            stack.enter_context(running(neighbour.start("ping", "-f", "-i0.002", address)))
        yield
    assert arrived() == 0


def test_no_packet_of_a_neighbour_passes_from_up_to_down(lab):
    host, neighbour = two_lans(lab)
    with nothing_passes(lab, neighbour):
        host.weavemesh("up")
        assert all(map(host.add_pod("pod").answers, BEHIND))
        wait_until_well(host)
        host.weavemesh("stop")
        assert routes(neighbour) == [False, False]
        host.weavemesh("up")
        assert TABLE in host.weavemesh("why", NEIGHBOUR, BEHIND[0]).stdout
        assert "net.ipv6.conf.all.forwarding=1" in host.weavemesh("why", "fd01::2", BEHIND[1], "tcp/22").stdout
        wait_until(lambda: "/etc/sysctl.d" in notes_of(host), what="the note")
        kill_agent(host)
        host.weavemesh("down")
    assert TABLE not in host.nft("list tables")


@pytest.mark.long
def test_a_sysctl_file_makes_the_host_a_router_for_its_address_family(lab):
    host, neighbour = two_lans(lab)
    host.weavemesh("up")
    host.write_file("/etc/sysctl.d/wm-router.conf", "net.ipv4.ip_forward = 1\n")
    wait_until(lambda: routes(neighbour) == [True, False], what="IPv4")
    host.run("rm", "/etc/sysctl.d/wm-router.conf")
    wait_until(lambda: routes(neighbour) == [False, False], what="the drop")


def test_the_host_stays_closed_when_its_rules_and_interfaces_change(lab):
    host, neighbour = two_lans(lab)
    host.weavemesh("up")

    def assert_closed(name):
        wait_until(lambda: f'"{name}"' in host.nft("list ruleset"), what=f"the rules for {name}")
        assert all(map(host.answers, BEHIND)) and routes(neighbour) == [False, False]

    def set_up(name):
        host.ip("link", "set", name, "up")
        for address in ("198.51.100.1/24", "fd02::1/64 nodad"):
            host.ip("address", "replace", *address.split(), "dev", name)

    host.nft("flush ruleset")
    assert_closed("eth2")
    host.ip("link", "set", "eth2", "down")
    host.ip("link", "set", "eth2", "name", "lan0")
    set_up("lan0")
    assert_closed("lan0")
    host.ip("address", "flush", "lan0")
    host.ip("link", "add", "br0", "type", "bridge")
    host.ip("link", "set", "lan0", "master", "br0")
    set_up("br0")
    assert_closed("br0")
    host.weavemesh("stop")
    listed = host.nft("list table inet", TABLE)
    host.nft("flush ruleset")
    host.nft(listed)
    assert routes(neighbour) == [False, False], "a saved ruleset can be loaded"


@pytest.mark.long
def test_guests_on_an_earlier_bridge_and_behind_a_later_one_keep_their_networks(lab):
    host, neighbour = two_lans(lab)
    host.run("sysctl", "-w", "net.bridge.bridge-nf-call-iptables=1")
    host.ip("link", "add", "br0", "up", "type", "bridge")
    for number in (1, 2):
        guest = lab.machine(f"guest{number}")
        lab.wire(host, f"tap{number}", guest, f"eth0=203.0.113.{number}/24")
        host.ip("link", "set", f"tap{number}", "master", "br0")
    host.weavemesh("up")
    assert guest.answers("203.0.113.1")
    later = add_nat_bridge(lab, host, "br-lab")
    assert all(map(later.answers, BEHIND)) and routes(neighbour) == [False, False]
    assert not any(neighbour.answers(address, seconds=1) for address in ("10.88.0.2", "fd88::2"))
    assert TABLE in host.weavemesh("why", NEIGHBOUR, "10.88.0.2").stdout
    assert TABLE not in host.weavemesh("why", "10.88.0.2", NEIGHBOUR, check=False).stdout
    publish = "tcp dport 8080 dnat ip to 10.88.0.2; tcp dport 8080 dnat ip6 to fd88::2;"
    host.nft(f"table inet wm_other {{ chain ports {{ type nat hook prerouting priority -100; {publish} }}; }}")
    assert neighbour.reaches(HOST, 8080) and neighbour.reaches("fd01::1", 8080)


def test_a_network_that_appears_later_is_routed_only_if_it_is_masqueraded(lab):
    host, neighbour = two_lans(lab)
    host.weavemesh("up")
    host.weavemesh("stop")
    later = lab.machine("later")
    lab.wire(host, "vpn0=203.0.113.1/24", later, "eth0=203.0.113.2/24")
    host.ip("address", "add", "fd03::1/64", "dev", "vpn0", "nodad")
    use_router(later, "203.0.113.1", "fd03::")
    # Podman, libvirt and LXD do this too.
    host.run("sysctl", "-w", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
    inwards, outwards = arrivals(later, NEIGHBOUR, "fd01::2"), arrivals(neighbour, "203.0.113.2", "fd03::2")

    def assert_closed():
        assert not any(neighbour.answers(address, seconds=0.5) for address in ("203.0.113.2", "fd03::2"))
        assert not any(later.answers(address, seconds=0.5) for address in (NEIGHBOUR, "fd01::2"))
        assert inwards() == outwards() == 0

    assert all(map(host.answers, ("203.0.113.2", "fd03::2")))
    assert_closed()
    host.weavemesh("up")
    assert "unless a rule masquerades" in host.weavemesh("why", "203.0.113.2", NEIGHBOUR).stdout
    assert "from eth1 to vpn0;" in host.weavemesh("why", NEIGHBOUR, "203.0.113.2").stdout
    rule = "iifname vpn0 oifname eth2 masquerade"
    host.nft(f"table inet wm_other {{ chain nat {{ type nat hook postrouting priority 100; {rule}; }}; }}")
    assert all(map(later.answers, BEHIND))
    assert_closed()


def test_only_the_interfaces_that_forwarded_before_still_do(lab):
    host, neighbour = two_lans(lab)
    third = lab.machine("third")
    lab.wire(host, "eth3=203.0.113.1/24", third, "eth0=203.0.113.2/24")
    third.ip("route", "add", "default", "via", "203.0.113.1")
    host.run("sysctl", "-w", "net.ipv4.conf.eth1.forwarding=1", "net.ipv4.conf.eth2.forwarding=1")
    host.weavemesh("up")
    assert routes(neighbour) == [True, False]
    assert not third.answers(BEHIND[0], seconds=1)


@pytest.mark.long
def test_down_does_not_open_a_host_on_which_it_leaves_forwarding_on_for_a_tunnel(lab):
    host, neighbour = two_lans(lab)
    host.weavemesh("up")
    host.ip("tuntap", "add", "tun0", "mode", "tun")
    host.ip("address", "add", "203.0.113.1/24", "dev", "tun0")
    host.ip("link", "set", "tun0", "up")
    assert TABLE in host.weavemesh("down").stdout
    assert routes(neighbour) == [False, False]
    host.ip("link", "del", "tun0")
    host.weavemesh("down")
    assert TABLE not in host.nft("list tables") and routes(neighbour) == [False, False]
