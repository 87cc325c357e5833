"""Finds the bridges whose ports cannot reach each other because of the policy of FORWARD. All calls block."""

import re
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from ipaddress import ip_network
from pathlib import Path

from weavemesh.base.problem import Problem
from weavemesh.base.types import IPNetwork, overlap
from weavemesh.linux import codes
from weavemesh.linux.firewalls import checks, iptables
from weavemesh.linux.netlink.rtnetlink import RouteSocket
from weavemesh.linux.sysctl import Settings


def of_docker(rules: Sequence[str]) -> set[str]:
    """Return the names of the bridges for which dockerd has added iptables rules."""
    return set(re.findall(r"^-A DOCKER(?!-USER).* -o (\S+)", "\n".join(rules), re.MULTILINE))


def has_docker_name(name: str) -> bool:
    """Return whether an interface has a name that dockerd gives to its bridges."""
    return re.fullmatch("docker.*|br-[0-9a-f]{12}", name) is not None


def networks(name: str, version: int) -> list[IPNetwork]:
    """Return the subnets of an interface's global addresses in one address family."""
    with RouteSocket() as netlink:
        entries = netlink.addresses(link.index) if (link := netlink.link(name)) else ()
    return [entry.address.network for entry in entries if entry.address.version == version and entry.scope == 0]


def blocked() -> Iterator[Problem]:
    """Yield a problem for each bridge that is cut off. Raises UserError or OSError if the rules cannot be read."""
    in_use = (ports.parent.name for ports in Path("/sys/class/net").glob("*/brif") if len([*ports.iterdir()]) > 1)
    names = {name for name in in_use if not has_docker_name(name)}
    tables = checks.iptables_rules() if names else {}
    for name in sorted(names.difference(*map(of_docker, tables.values()))):
        dropping = [table for table, rules in tables.items() if _drops(name, table[0], rules)]
        if any(version == 4 or networks(name, 6) for version, _ in dropping):
            commands = (
                f"{iptables.find_program(*table)} -A FORWARD -i {name} -o {name} -j ACCEPT" for table in dropping
            )
            yield codes.BRIDGE_BLOCKED(
                f"Docker's FORWARD policy drops the packets between the machines on the bridge {name}",
                remedy=f"run `{'; '.join(commands)}`, and add the same to the configuration of your firewall",
                subject=name,
            )


def _drops(name: str, version: int, rules: Sequence[str]) -> bool:
    """Return whether bridged packets meet the policy DROP, and no rule seems to be meant for this bridge."""
    switch = f"net/bridge/bridge-nf-call-{'iptables' if version == 4 else 'ip6tables'}"
    if "-P FORWARD DROP" not in rules or Settings().read(switch) != "1":
        return False
    accepting = "\n".join(rule for rule in rules if rule.endswith(" -j ACCEPT") and not rule.startswith("-A INPUT"))
    interfaces, subnets = re.findall(r"(?<!!) -i (\S+)", accepting), networks(name, version)
    sources = map(ip_network, re.findall(r"(?<!!) -s ([0-9a-f.:]+/\d+) ", accepting))
    return not (
        re.search(
            f"--physdev|-i {re.escape(name)} -o {re.escape(name)} |(FORWARD|DOCKER-USER) -j ACCEPT", "\n".join(rules)
        )
        or any(fnmatchcase(name, pattern.replace("+", "*")) for pattern in interfaces)
        or any(overlap(source, subnet) for source in sources for subnet in subnets)
    )
