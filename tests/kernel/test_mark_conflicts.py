"""A routing rule is reported exactly if a firewall can give it packets with the bits of our policies."""

import pytest

from weavemesh.linux.firewalls import marks

pytestmark = pytest.mark.root

RESTORE = "iptables-nft -t mangle -A PREROUTING -j CONNMARK --restore-mark"


def in_nftables(statement):
    return f"nft 'table inet uplinks {{ chain replies {{ {statement}; }}; }}'"


@pytest.mark.parametrize(
    ("firewall", "rule", "is_reported"),
    [
        (RESTORE, "fwmark 2", True),
        (in_nftables("ct direction reply meta mark set ct mark"), "fwmark 2", True),
        (RESTORE, "fwmark 2/0xff", False),
        (RESTORE, "not fwmark 51820", False),
        (RESTORE, "from 192.0.2.9", False),
        (f"{RESTORE} --mask 0xffffff", "fwmark 2", False),
        (RESTORE.replace("restore", "save"), "fwmark 2", False),
        (in_nftables("meta mark set ct mark and 0xff"), "fwmark 2", False),
        (in_nftables("ct mark set meta mark"), "fwmark 2", False),
        (in_nftables("tcp dport 80 meta mark set 2"), "fwmark 2", False),
    ],
)
def test_a_rule_is_reported(machine, firewall, rule, is_reported):
    if "CONNMARK" in firewall and machine.run("sh", "-c", f"{RESTORE} && nft flush ruleset", check=False).returncode:
        pytest.skip("needs a kernel with xt_CONNMARK")
    machine.run("sh", "-ec", f"{firewall}; ip rule add priority 200 {rule} lookup 102")
    problems = machine.call(lambda: list(marks.conflicts()))
    assert [problem.subject for problem in problems] == ["IPv4 rule 200"] * is_reported
    assert all("`fwmark 0x2/0xffffff`" in problem.remedy for problem in problems)
