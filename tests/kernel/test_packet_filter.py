"""The table for pods has the intended rules, as nft(8) shows them."""

from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

import pytest
from msgspec.structs import replace

from weavemesh.containers.pods.model import PodAddress
from weavemesh.containers.pods.packet_filter import PodFilter, Sources
from weavemesh.linux.nftables import ruleset as nftables

pytestmark = pytest.mark.root

IPV4, IPV6 = IPv4Network("10.32.0.0/12"), IPv6Network("fd57::a20:0/108")


def test_rules_of_a_host(machine):
    wanted = PodFilter(mesh=(IPV4,), interface="wm0", bridges=("cni0",), control_port=6783)
    machine.call_async(lambda: nftables.apply(wanted.table()))
    machine.assert_nft_shows(
        """
        table inet weavemesh-pods {
        set own4 { type ipv4_addr; }
        set own6 { type ipv6_addr; }
        chain sources {
            type filter hook prerouting priority raw;
            iifname "wmv*" goto from_pod
            iifname "wm0" goto from_tunnel
            iifname "cni0" goto from_delegated
            ip saddr 10.32.0.0/12 iifname != "lo" goto from_elsewhere
        }
        chain from_pod { fib saddr . iif oif missing drop; }
        chain from_tunnel { ip daddr != 10.32.0.0/12 drop; }
        chain from_elsewhere {
            ip daddr @own4 jump to_host
            ip6 daddr @own6 jump to_host
            jump outsiders
        }
        chain to_host {
            icmp type destination-unreachable accept
            icmp type time-exceeded accept
        }
        chain outsiders {
            ip daddr 255.255.255.255 udp sport 67 udp dport 68 return
            ip saddr 10.32.0.0/12 drop
        }
        chain input {
            type filter hook input priority filter;
            tcp dport 6783 jump control_link
            ip saddr 10.32.0.0/12 udp dport 6783 drop
            ip saddr != 10.32.0.0/12 ip daddr 10.32.0.0/12 iifname != "lo" jump inwards
        }
        chain control_link {
            meta l4proto tcp ip saddr 10.32.0.0/12 reject with tcp reset
            meta l4proto tcp ip daddr 10.32.0.0/12 ip daddr != @own4 reject with tcp reset
        }
        chain output {
            type filter hook output priority filter;
            ip daddr 10.32.0.0/12 udp sport 6783 drop
        }
        chain forward {
            type filter hook forward priority mangle;
            ct status dnat iifname != "wm0" iifname != "wmv*" iifname != "cni0" iifname != "lo" jump outsiders
            ip saddr != 10.32.0.0/12 ip daddr 10.32.0.0/12 jump inwards
            ct state invalid oifname != "wm0" jump invalid
            tcp flags & (syn | rst) == syn goto clamp
        }
        chain clamp {
            oifname "wm0" tcp option maxseg size set rt mtu
            iifname "wm0" tcp option maxseg size set rt mtu
            iifname "wmv*" tcp option maxseg size set rt mtu
            iifname "cni0" tcp option maxseg size set rt mtu
        }
        chain inwards {
            ct state invalid,untracked drop
            ct state related ct original ip saddr 10.32.0.0/12 ct reply ip saddr 10.32.0.0/12 drop
            ct state established,new ct direction original ct status & dnat == 0 reject with icmpx admin-prohibited
        }
        chain from_delegated { ip saddr 10.32.0.0/12 fib saddr . iif oif missing drop; }
        chain invalid {
            ip daddr 10.32.0.0/12 return
            ip daddr 224.0.0.0/4 return
            iifname "wm0" drop
            iifname "wmv*" drop
            iifname "cni0" drop
        }
        chain into_tunnel {
            type nat hook postrouting priority -199;
            oifname != "wm0" accept
            meta skuid != 4294967295 accept
            ip saddr 10.32.0.0/12 ct status & dnat == 0 snat ip to ip saddr
        }
        chain postrouting {
            type nat hook postrouting priority srcnat + 10;
            oifname "lo" udp dport 53 accept
            ip saddr 10.32.0.0/12 ip daddr != 10.32.0.0/12 ip daddr != 224.0.0.0/4 oifname != "wm0" \
                goto outwards
        }
        chain outwards {
            udp dport 53 masquerade fully-random
            udp sport 6783 masquerade fully-random
            udp sport 6787 masquerade fully-random
            udp sport 26783-26910 masquerade fully-random
            meta l4proto udp masquerade
            masquerade fully-random
        }
        }
        """
    )


def test_rules_of_an_exposed_host(machine):
    exposed = PodAddress(IPv4Address("10.32.0.9"), IPv6Address("fd57::a20:9"))
    wanted = PodFilter(mesh=(IPV6,), interface="wm0", control_port=6783, exposed=exposed)
    machine.call_async(lambda: nftables.apply(wanted.table()))
    machine.assert_nft_shows(
        """
        table inet weavemesh-pods {
        set own4 { type ipv4_addr; }
        set own6 { type ipv6_addr; }
        chain sources {
            type filter hook prerouting priority raw;
            iifname "wmv*" goto from_pod
            iifname "wm0" goto from_tunnel
            ip6 saddr fd57::a20:0/108 iifname != "lo" goto from_elsewhere
        }
        chain from_pod { fib saddr . iif oif missing drop; }
        chain from_tunnel { ip6 daddr != fd57::a20:0/108 drop; }
        chain from_elsewhere {
            ip daddr @own4 jump to_host
            ip6 daddr @own6 jump to_host
            jump outsiders
        }
        chain to_host {
            icmp type destination-unreachable accept
            icmp type time-exceeded accept
        }
        chain outsiders {
            ip daddr 255.255.255.255 udp sport 67 udp dport 68 return
            ip6 saddr fd57::a20:0/108 drop
        }
        chain input {
            type filter hook input priority filter;
            tcp dport 6783 jump control_link
            ip6 saddr fd57::a20:0/108 udp dport 6783 drop
        }
        chain control_link {
            meta l4proto tcp ip6 saddr fd57::a20:0/108 reject with tcp reset
            meta l4proto tcp ip6 daddr fd57::a20:0/108 ip6 daddr != @own6 reject with tcp reset
        }
        chain output {
            type filter hook output priority filter;
            ip6 daddr fd57::a20:0/108 udp sport 6783 drop
        }
        chain forward {
            type filter hook forward priority mangle;
            ct status dnat iifname != "wm0" iifname != "wmv*" iifname != "lo" jump outsiders
            ct state invalid oifname != "wm0" jump invalid
            tcp flags & (syn | rst) == syn goto clamp
        }
        chain clamp {
            oifname "wm0" tcp option maxseg size set rt mtu
            iifname "wm0" tcp option maxseg size set rt mtu
            iifname "wmv*" tcp option maxseg size set rt mtu
        }
        chain invalid {
            ip6 daddr fd57::a20:0/108 return
            ip6 daddr ff00::/8 return
            iifname "wm0" drop
            iifname "wmv*" drop
        }
        chain into_tunnel {
            type nat hook postrouting priority -199;
            oifname != "wm0" accept
            meta skuid != 4294967295 accept
            ip6 saddr fd57::a20:0/108 ct status & dnat == 0 snat ip6 to ip6 saddr
            ip6 saddr != fd57::a20:0/108 ip6 daddr fd57::a20:0/108 snat ip6 to fd57::a20:9
        }
        chain postrouting {
            type nat hook postrouting priority srcnat + 10;
            oifname "lo" udp dport 53 accept
            ip6 saddr fd57::a20:0/108 ip6 daddr != fd57::a20:0/108 ip6 daddr != ff00::/8 oifname != "wm0" \
                goto outwards
            ip6 saddr != fd57::a20:0/108 ip6 daddr fd57::a20:0/108 oifname "wm0" snat ip6 to fd57::a20:9
        }
        chain outwards {
            udp dport 53 masquerade fully-random
            udp sport 6783 masquerade fully-random
            udp sport 6787 masquerade fully-random
            udp sport 26783-26910 masquerade fully-random
            meta l4proto udp masquerade
            masquerade fully-random
        }
        }
        """
    )


def test_without_masquerading_only_the_packets_into_the_tunnel_are_translated():
    exposed = PodAddress(IPv4Address("10.32.0.9"), None)
    wanted = PodFilter(mesh=(IPV4,), interface="wm0", control_port=6783, exposed=exposed, masquerade=False)
    assert [chain.name for chain in wanted.table().chains if chain.type == "nat"] == ["into_tunnel"]
    assert {chain.type for chain in replace(wanted, has_nat=False).table().chains} == {"filter"}


def test_nft_can_load_the_rules_for_a_kernel_without_fib(machine):
    own, delegated = (PodAddress(IPv4Address(f"10.32.0.{n}"), IPv6Address(f"fd57::a20:{n}")) for n in (8, 9))
    sources = Sources(by_interface={"wmv0123456789": own}, delegated=(delegated,))
    wanted = PodFilter(mesh=(IPV4, IPV6), interface="wm0", bridges=("cni0",), control_port=6783, sources=sources)
    machine.call_async(lambda: nftables.apply(wanted.table()))
    shown = machine.nft("list ruleset")
    assert '"wmv0123456789" . 10.32.0.8' in shown and '"wmv0123456789" . fd57::a20:8' in shown
    assert "ip saddr 10.32.0.0/12 ip saddr != @delegated4 drop" in shown
    machine.assert_nft_shows(shown)
