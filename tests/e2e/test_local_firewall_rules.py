"""When a rule on a host keeps the mesh from working, `status` and `why` name it instead of blaming the network."""

import pytest

from tests.toolkit.agent import addresses_of, start_mesh, wait_for_code, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.remedies import follow_remedy

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

# As in wg-quick(8). Here, eth0 stands for the VPN's interface, through which the other host is reached.
KILL_SWITCH = "-I OUTPUT ! -o eth0 -m mark ! --mark 0xca6c -m addrtype ! --dst-type LOCAL -j REJECT"
NATIVE = "nft 'table inet wm_vpn {{ chain base {{ type filter hook {} priority 0; {}; }}; }}'"


def wait_for_remedy(machine, code, words):
    def remedies():
        return " ".join(problem["remedy"] for problem in machine.status()["problems"] if problem["code"] == code)

    wait_until(lambda: words in remedies(), what=f"{words!r} in the remedy of {code} on {machine.name}")


@pytest.mark.parametrize(
    ("command", "chain"),
    [
        (f"iptables-nft {KILL_SWITCH}", "ip filter OUTPUT"),
        (NATIVE.format("output", "oifname != eth0 meta mark != 0xca6c fib daddr type != local reject"), "wm_vpn base"),
        (NATIVE.format("input", "ip saddr 10.0.0.0/8 drop"), "wm_vpn base"),
        ("iptables-nft -A INPUT -s 10.0.0.0/8 -j REJECT", "ip filter INPUT"),
    ],
)
def test_a_rule_that_drops_the_probes_is_named_on_both_hosts(pair, command, chain):
    one, other = pair
    start_mesh(one, other)
    one.run("sh", "-c", command)
    wait_for_remedy(one, "no-tunnel", f"{chain} on this host")
    wait_for_remedy(other, "no-tunnel", "a firewall on that host")
    explanation = one.weavemesh("why", "other").stdout
    assert f"{chain} on this host" in explanation and "WireGuard's packets are dropped" not in explanation
    follow_remedy(one, "firewall-drops")
    wait_until_well(one, other)
    assert "INPUT" in chain or "input" in command or one.answers(addresses_of(other)[0])


@pytest.mark.parametrize(
    ("command", "culprit"),
    [
        (f"iptables-legacy {KILL_SWITCH}", "iptables-legacy"),
        (NATIVE.format("output", "oifname wm0 meta skuid 0 drop"), "wm_vpn base"),
    ],
)
def test_a_rule_that_cannot_be_evaluated_is_found_by_trying(pair, command, culprit):
    one, other = pair
    start_mesh(one, other)
    one.run("sh", "-c", command)
    wait_for_remedy(one, "no-tunnel", f"{culprit} on this host")


def test_rules_for_the_ports_of_the_mesh_are_named(pair):
    one, other = pair
    other.weavemesh("up")
    one.run("iptables-nft", "-A", "OUTPUT", "-d", "192.0.2.0/24", "-j", "REJECT")
    one.weavemesh("up", "192.0.2.2", "--wait=0")
    wait_for_remedy(one, "firewall-drops", "allow TCP port 6783")
    one.run("iptables-nft", "-I", "OUTPUT", "-p", "tcp", "--dport", "6783", "-j", "ACCEPT")
    assert "ip filter OUTPUT on this host" in wait_for_code(one, "udp-blocked")["remedy"]
    assert "ip filter OUTPUT on this host" in one.weavemesh("why", "other").stdout
    one.run("iptables-nft", "-D", "OUTPUT", "1")
    wait_for_remedy(one, "peer-unreachable", "allow TCP port 6783")
