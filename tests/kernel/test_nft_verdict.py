"""What the agent concludes from the rules of another program is what the kernel does with a real packet."""

import socket
from ipaddress import ip_address

import pytest
from pyroute2.netlink import NETLINK_NETFILTER
from pyroute2.netlink.nfnetlink.nftsocket import NFPROTO_INET

from tests.toolkit.lab import wait_until
from weavemesh.linux.firewalls.nft_verdict import Packet, Table
from weavemesh.linux.netlink.sockets import NetlinkSocket

pytestmark = pytest.mark.root

QUESTION = Packet(
    source=ip_address("10.32.0.2"), destination=ip_address("10.32.0.1"), ports=(49999, 53), interfaces=("wmv1", "")
)
MORE = """
    set clients { type ipv4_addr; flags interval; elements = { 10.0.0.0/8, 192.168.0.0/16 } }
    set others { type ipv4_addr; flags interval; elements = { 10.31.0.0/16, 10.33.0.0/16 } }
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
    "limit rate over 1000/second drop; fib daddr type local accept",
    "jump back; accept",
    "udp dport vmap { 22 : drop, * : accept }",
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
    "udp dport 53 drop; accept",
    'iifname != "lo" drop; accept',
    "jump closed; accept",
    'iifname vmap { "wmv1" : goto closed }; accept',
    "goto back; accept",
    "return; accept",
    'log prefix "dropped" drop; accept',
]


@pytest.fixture(scope="module")
def machines(module_lab):
    host, pod = module_lab.machine("host"), module_lab.machine("pod")
    module_lab.wire(host, "wmv1=10.32.0.1/24", pod, "eth0=10.32.0.2/24")
    return host, pod


@pytest.mark.parametrize("rules", [*ACCEPTED, *DROPPED])
def test_verdict_is_that_of_the_kernel(machines, rules):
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

    def is_dropped():
        with NetlinkSocket(NETLINK_NETFILTER) as kernel:
            return Table(kernel, NFPROTO_INET, "other").drops("input", QUESTION, policy_drops=True) is not None

    pod.call(send)
    wait_until(lambda: "packets 1" in host.nft("list chain inet count before"), what="the packet")
    arrived = "packets 1" in host.nft("list chain inet count after")
    assert (arrived, host.call(is_dropped)) == (rules in ACCEPTED, rules in DROPPED)
