"""What the agent concludes from other programs' firewalls agrees with what the kernel does."""

import socket
from ipaddress import ip_address, ip_network

import pytest

from tests.toolkit.remedies import run_remedy
from weavemesh.linux.firewalls import checks
from weavemesh.linux.firewalls.needed_packets import Packet, Traffic

pytestmark = pytest.mark.root

SYN = Packet(ip_address("192.0.2.2"), ip_address("192.0.2.1"), (49999, 80), socket.IPPROTO_TCP, in_interface="eth0")
CERTAIN, POSSIBLE, NEVER = [True], [False], []
TABLE = (
    "table inet wm_test {{ chain sub {{ {sub}\n}}\n chain base {{ type filter hook {hook} priority 0; {rules}\n}}\n}}"
)


def load(machine, rules, *, sub="", hook="input"):
    machine.nft("flush ruleset\n" + TABLE.format(rules=rules, sub=sub, hook=hook))


def assert_concluded(one, other, wanted, rules):
    assert one.call(lambda: [is_certain for _, is_certain in checks.dropping(SYN)]) == wanted, rules
    if wanted != POSSIBLE:
        assert other.reaches("192.0.2.1", 80, seconds=0.2 if wanted else 10) == (not wanted), rules


def test_nftables_rules_are_evaluated_in_order(pair):
    one, other = pair
    for rules, sub, wanted in (
        ("policy drop;", "", CERTAIN),
        ("tcp dport 80 drop; accept", "", CERTAIN),
        ("policy drop; tcp dport { 22, 80 } accept; drop", "", NEVER),
        ("policy drop; ct state established accept; tcp dport 1-79 accept", "", CERTAIN),
        ("policy drop; jump sub; accept", "ip saddr 192.0.2.0/24 return; drop", NEVER),
        ("policy drop; goto sub; accept", "return", CERTAIN),
        ('policy drop; iifname vmap { "eth0" : jump sub }', "meta l4proto tcp accept", NEVER),
        ("meta mark 7 drop", "", POSSIBLE),
        ("meta mark 7 udp dport 80 drop", "", NEVER),
        ("policy drop; limit rate 1/second accept", "", POSSIBLE),
    ):
        load(one, rules, sub=sub)
        assert_concluded(one, other, wanted, rules)


def test_connection_states_of_iptables_are_understood(pair):
    one, other = pair
    for rule, wanted in (
        ("-m conntrack --ctstate INVALID -j DROP", NEVER),
        ("-m conntrack ! --ctstate RELATED,ESTABLISHED -j DROP", CERTAIN),
        ("-m conntrack --ctstate NEW --ctorigdstport 81 -j DROP", POSSIBLE),
    ):
        one.run("sh", "-ec", f"iptables-nft -F; iptables-nft -A INPUT {rule}")
        assert_concluded(one, other, wanted, rule)


def test_a_closed_port_for_devices_is_found_and_its_remedy_opens_it(pair):
    one, other = pair
    traffic = Traffic(interface="wm0", mesh=(ip_network("10.32.0.0/12"),), devices_port=6787)

    def closed():
        problems = one.call(lambda: checks.find(traffic)).problems
        return [problem for problem in problems if problem.subject == "udp/6787"]

    for rules in ("ip saddr 198.51.100.0/24 udp dport 6787 accept", "ip saddr 192.0.2.0/24 accept"):
        load(one, f"policy drop; {rules}")
        assert not closed(), rules
    for command in (
        "nft 'add table inet wm_test; add chain inet wm_test in { type filter hook input priority 0; policy drop; }'",
        "iptables-nft -P INPUT DROP; iptables-nft -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT",
    ):
        one.run("sh", "-ec", f"nft flush ruleset; {command}")
        (problem,) = closed()
        run_remedy(one, problem)
        assert not closed() and other.reaches("192.0.2.1", 6787, protocol="udp")


def test_a_gateway_is_blocked_only_if_nothing_can_pass(pair):
    one, _ = pair
    office = ip_network("172.20.0.0/24")
    traffic = Traffic(interface="wm0", mesh=(ip_network("10.32.0.0/12"),), routes={office: ("eth0",)})
    for rules, is_blocked in (
        ("policy drop;", True),
        ('policy drop; iifname "wm*" oifname "wm*" accept', True),
        ('oifname "eth0" drop', True),
        ("policy drop; ip daddr 172.20.0.9 tcp dport 631 accept", False),
        ('policy drop; iifname "wm*" accept', False),
    ):
        load(one, rules, hook="forward")
        findings = one.call(lambda: checks.find(traffic))
        assert findings.blocked == ({office} if is_blocked else set()), rules
        assert findings.problems or not is_blocked


def test_the_mark_and_address_type_of_the_hosts_own_packets_are_understood(pair):
    one, other = pair
    packet = Packet(SYN.destination, SYN.source, SYN.ports, SYN.protocol, out_interface="eth0")
    for rule, wanted in (
        ("! -o wg0 -m mark ! --mark 0xca6c -m addrtype ! --dst-type LOCAL -j DROP", CERTAIN),
        ("-m mark --mark 0xca6c -j DROP", NEVER),
        ("-m addrtype --dst-type MULTICAST,BROADCAST -j DROP", NEVER),
        ("-m addrtype --src-type BLACKHOLE -j DROP", POSSIBLE),
    ):
        one.run("sh", "-ec", f"iptables-nft -F; iptables-nft -A OUTPUT {rule}")
        assert one.call(lambda: [is_certain for _, is_certain in checks.dropping(packet)]) == wanted, rule
        assert other.reaches("192.0.2.1", 80, seconds=0.2 if wanted == CERTAIN else 10) == (wanted != CERTAIN), rule
