"""In usual firewalls, the agent finds an accept rule exactly if the kernel accepts a real packet."""

import socket
from ipaddress import ip_address, ip_network

import pytest
from pyroute2.netlink import NETLINK_NETFILTER
from pyroute2.netlink.nfnetlink.nftsocket import NFPROTO_INET

from tests.toolkit.lab import wait_until
from weavemesh.linux.firewalls.accept_rules import Table
from weavemesh.linux.firewalls.needed_packets import Packet, Traffic
from weavemesh.linux.netlink.sockets import NetlinkSocket

pytestmark = pytest.mark.root

QUERY = Packet(ip_address("10.32.0.2"), ip_address("10.32.0.1"), (49999, 53), in_interface="wmv1")
MORE = """
    set clients { type ipv4_addr; flags interval; elements = { 10.0.0.0/8, 192.168.0.0/16 } }
    set others { type ipv4_addr; flags interval; elements = { 10.31.0.0/16, 10.33.0.0/16 } }
    counter queries {}
    chain dns { udp dport 53 accept; }
    chain closed { counter; reject; }
    chain back { udp dport 53 return; drop; }
"""
ACCEPTED = [
    "accept",
    'iifname "wm*" accept',
    'iifname != "eth0" accept',
    'iifname { "lo", "wmv1" } accept',
    "udp dport 53 counter accept",
    "udp dport 53 counter name queries accept",
    "udp dport { 22, 53 } accept",
    "udp dport 50-60 accept",
    "meta l4proto { tcp, udp } th dport 53 accept",
    "meta l4proto . th dport { tcp . 22, udp . 53 } accept",
    "ip saddr 10.32.0.0/12 accept",
    "ip saddr @clients accept",
    "ip saddr != @others accept",
    "ip saddr . udp dport { 10.0.0.0/8 . 1-100 } accept",
    "ct state vmap { invalid : drop, new : jump dns }",
    "ct state new limit rate 1000/second accept",
    "limit rate over 1000/second drop; ct state { new, established } accept",
    "jump back; accept",
    'iif "wmv1" ip saddr 10.32.0.2 ip daddr 10.32.0.1 udp sport 1024-65535 udp dport 53 log accept',
    'iif != "lo" ip protocol udp udp dport != 1-52 accept',
    "meta mark set udp dport map { 53 : 1 }; meter fast { ip saddr limit rate over 999/second } drop; accept",
    "meta length gt 1000 drop; fib saddr . iif oif missing drop; accept",
    "meta nfproto ipv6 drop; goto dns",
]
DROPPED = [
    "",
    'iif "lo" accept; ct state established,related accept; tcp dport 22 accept; ip protocol icmp accept',
    "ct state vmap { established : accept, invalid : drop }",
    'iifname "eth*" accept',
    "tcp dport 53 accept",
    "udp dport { 22, 6783 } limit rate 5/second accept",
    "udp dport 54-60 accept",
    "ip saddr @others accept",
    "ip6 saddr ::/0 accept",
    "meta mark 1 accept; ct status dnat accept; meta pkttype multicast accept",
    "ip saddr != @clients accept",
    "meta l4proto . th dport { tcp . 53, udp . 22 } accept",
    'iifname "eth0" jump dns; jump closed',
    'iifname vmap { "eth0" : jump dns, "wmv1" : goto closed }',
]


@pytest.fixture(scope="module")
def machines(module_lab):
    host, pod = module_lab.machine("host"), module_lab.machine("pod")
    module_lab.wire(host, "wmv1=10.32.0.1/24", pod, "eth0=10.32.0.2/24")
    return host, pod


@pytest.mark.parametrize("rules", [*ACCEPTED, *DROPPED])
def test_accept_rule_is_found_if_the_kernel_accepts(machines, rules):
    host, pod = machines
    ruleset = f"""flush ruleset
        table inet other {{ {MORE}
            chain input {{ type filter hook input priority 0; policy drop; {rules}
            }}
        }}
        table inet count {{
            chain before {{ type filter hook input priority -1; udp dport 53 counter; }}
            chain after {{ type filter hook input priority 1; udp dport 53 counter; }}
        }}"""
    host.run("nft", "-f", "-", stdin=ruleset)

    def send():
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.sendto(b"?", ("10.32.0.1", 53))

    def has_accept_rule():
        with NetlinkSocket(NETLINK_NETFILTER) as kernel:
            return Table(kernel, NFPROTO_INET, "other").has_accept_rule("input", QUERY)

    pod.call(send)
    wait_until(lambda: "packets 1" in host.nft("list chain inet count before"), what="the packet")
    arrived = "packets 1" in host.nft("list chain inet count after")
    assert arrived == host.call(has_accept_rule) == (rules in ACCEPTED)


@pytest.mark.parametrize(
    ("rules", "drops"),
    [
        ('log prefix "dropped" counter drop', True),
        ("tcp dport 22 accept; jump closed", True),
        ("tcp dport 22 drop; limit rate over 1000/second drop", False),
        ('iifname "eth0" jump closed', False),
        ("jump back", False),
    ],
)
def test_only_a_rule_without_conditions_is_a_final_drop(machines, rules, drops):
    host, _ = machines
    host.nft(f"flush ruleset; table inet other {{ {MORE} chain input {{ {rules}; }}; }}")

    def has_final_drop():
        with NetlinkSocket(NETLINK_NETFILTER) as kernel:
            return Table(kernel, NFPROTO_INET, "other").has_final_drop("input")

    assert host.call(has_final_drop) == drops


def test_the_firewall_of_talos_needs_only_the_rules_of_the_guide(machines):
    host, _ = machines
    host.nft("""flush ruleset
        table inet talos {
            chain ingress {
                iifname { "lo", "siderolink", "kubespan" } accept
                ct state { established, related } accept
                meta l4proto { icmp, icmpv6 } limit rate 5/second accept
                ip saddr { 10.32.0.0/12, 10.96.0.0/12 } ip daddr 169.254.116.108 th dport 53 accept
                ip saddr { 10.32.0.0/12, 10.96.0.0/12 } ip daddr { 10.32.0.0/12, 10.96.0.0/12 } accept
            }
        }""")
    traffic = Traffic(interface="wm0", mesh=(ip_network("10.32.0.0/12"),), has_dns=True, has_members=True)

    def unaccepted_ports():
        packets = [packet for need in traffic.needs("input") for packet in need.packets]
        with NetlinkSocket(NETLINK_NETFILTER) as kernel:
            table = Table(kernel, NFPROTO_INET, "talos")
            return [packet.ports[1] for packet in packets if not table.has_accept_rule("ingress", packet)]

    assert host.call(unaccepted_ports) == [53, 53]
    for protocol in ("udp", "tcp"):
        host.nft(f"add rule inet talos ingress ip saddr 10.32.0.0/12 {protocol} dport 53 accept")
    assert host.call(unaccepted_ports) == []
