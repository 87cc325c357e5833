"""Tests where our rules are inserted into iptables chains, using listings printed by `iptables -S`."""

from ipaddress import ip_network

import pytest

from weavemesh.linux.firewalls.iptables import changes

MESH = (ip_network("10.32.0.0/12"),)
OURS = [
    "-s 10.32.0.0/12 -m comment --comment weavemesh -j ACCEPT",
    "-d 10.32.0.0/12 -m mark ! --mark 0x68000000/0xff000000 -m comment --comment weavemesh -j ACCEPT",
    "-m mark --mark 0x67000000/0xff000000 -m comment --comment weavemesh -j ACCEPT",
]
DOCKER = """\
-P FORWARD DROP
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-ISOLATION-STAGE-1
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -o docker0 -j DOCKER
-A FORWARD -i docker0 ! -o docker0 -j ACCEPT
-A FORWARD -i docker0 -o docker0 -j ACCEPT
"""
UFW_THAT_REJECTS = """\
-P FORWARD DROP
-A FORWARD -j ufw-before-logging-forward
-A FORWARD -j ufw-before-forward
-A FORWARD -j ufw-after-forward
-A FORWARD -j ufw-after-logging-forward
-A FORWARD -j ufw-reject-forward
-A FORWARD -j ufw-track-forward
"""
RED_HAT = """\
-P FORWARD ACCEPT
-A FORWARD -i eth1 -j DROP
-A FORWARD -m comment --comment "all else" -j REJECT --reject-with icmp-host-prohibited
"""
KUBE_PROXY = """\
-P FORWARD ACCEPT
-A FORWARD -m conntrack --ctstate NEW -m comment --comment "kubernetes load balancer firewall" -j KUBE-PROXY-FIREWALL
-A FORWARD -m comment --comment "kubernetes forwarding rules" -j KUBE-FORWARD
"""


UFW_INPUT = """\
-P INPUT DROP
-A INPUT -j ufw-before-input
-A INPUT -j ufw-after-input
-A INPUT -j ufw-reject-input
"""


def applied(listing, lines):
    """Return the chain listing that results from applying `iptables-restore` lines to `listing`."""
    policy, *rules = listing.splitlines()
    chain = policy.split()[1]
    for line in lines:
        command, _, rest = line.split(" ", 2)
        if command == "-D":
            rules.remove(f"-A {chain} {rest}")
        else:
            number, rule = rest.split(" ", 1)
            rules.insert(int(number) - 1, f"-A {chain} {rule}")
    return "\n".join([policy, *rules, ""])


@pytest.mark.parametrize(("listing", "position"), [(DOCKER, 6), (UFW_THAT_REJECTS, 4), (RED_HAT, 1)])
def test_our_rules_come_before_the_rule_that_drops_everything(listing, position):
    with_ours = applied(listing, changes(listing, MESH))
    rules = with_ours.splitlines()[1:]
    assert rules[position : position + 3] == [f"-A FORWARD {rule}" for rule in OURS]
    assert changes(with_ours, MESH) == []
    assert applied(with_ours, changes(with_ours, ())) == listing


def test_pods_may_ask_the_dns_server_of_a_host_that_drops_what_it_gets():
    with_ours = applied(UFW_INPUT, changes(UFW_INPUT, MESH))
    assert with_ours.splitlines()[3:5] == [
        f"-A INPUT -s 10.32.0.0/12 -d 169.254.1.1/32 -p {protocol} -m {protocol} --dport 53 "
        "-m comment --comment weavemesh -j ACCEPT"
        for protocol in ("udp", "tcp")
    ]
    assert changes(with_ours, MESH) == []
    assert applied(with_ours, changes(with_ours, ())) == UFW_INPUT


def test_our_rules_are_moved_before_a_new_drop_and_get_a_new_network():
    listing = applied(DOCKER, changes(DOCKER, MESH)).replace("DROP\n", "DROP\n-A FORWARD -j DROP\n", 1)
    rules = applied(listing, changes(listing, (ip_network("10.0.0.0/8"),))).splitlines()
    assert "-s 10.0.0.0/8 " in rules[1]
    assert rules[4] == "-A FORWARD -j DROP"
    assert not any("10.32.0.0/12" in rule for rule in rules)


def test_a_chain_that_does_not_drop_everything_gets_no_rules():
    assert changes(KUBE_PROXY, MESH) == []
    with_ours = applied(DOCKER, changes(DOCKER, MESH)).replace("-P FORWARD DROP", "-P FORWARD ACCEPT")
    assert applied(with_ours, changes(with_ours, MESH)) == DOCKER.replace("-P FORWARD DROP", "-P FORWARD ACCEPT")
